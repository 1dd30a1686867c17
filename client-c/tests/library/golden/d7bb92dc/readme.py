import leasehold

with leasehold.connect("127.0.0.1:7400") as client:
    with client.lock("jobs/nightly", wait=30, patient=True) as lock:
        for record in range(3):
            lock.check()  # raises LockLost if the lock is lost
            print(f"record {record}, fencing token {lock.token}")
