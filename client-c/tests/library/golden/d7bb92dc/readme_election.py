import leasehold

with leasehold.connect("127.0.0.1:7400") as client:
    with client.lead("scheduler", "10.0.0.7:8080", patient=True):
        for leader in client.observe("scheduler"):      # who leads now, and each change
            if leader is not None:
                print(f"{leader.value.decode()} leads")
                break
