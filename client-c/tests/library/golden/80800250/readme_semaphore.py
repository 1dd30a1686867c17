import leasehold

with leasehold.connect("127.0.0.1:7400") as client:
    with client.permits("downloads", of=3, patient=True):   # at most three at once, on all machines
        print("downloading")
