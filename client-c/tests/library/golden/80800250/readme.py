import leasehold

with leasehold.connect("127.0.0.1:7400") as client:
    with client.lock("jobs/nightly", wait=30, patient=True) as lock:
        print("it is mine, token", lock.token)
