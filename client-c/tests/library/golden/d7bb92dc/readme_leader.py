import time

import leasehold

jobs = ["invoices", "reminders"]
with leasehold.connect("127.0.0.1:7400") as client:
    while jobs:
        try:
            with client.lead("scheduler", "10.0.0.7:8080", patient=True) as leadership:
                while jobs:
                    leadership.check()
                    print(f"{jobs.pop()}, with fencing token {leadership.token}")
                    time.sleep(0.1)
        except leasehold.LockLost:
            print("no longer the leader")
