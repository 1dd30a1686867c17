import threading
import leasehold

def consume(partition):
    while not partition.wait(0.1):                      # True when the partition moves
        print(f"a batch of partition {partition.number}, token {partition.token}")

with leasehold.connect("127.0.0.1:7400") as client:
    group = client.group("orders", 4)
    threading.Timer(1, group.leave).start()             # a real worker leaves on SIGTERM
    group.run(consume)
