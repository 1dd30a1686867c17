"""A worker of a group in Python. See tests/library/groups.rs."""

import signal
import socket
import sys
import threading
import time

import leasehold

store = socket.create_connection(("127.0.0.1", int(sys.argv[2]))).makefile("rw")
turn = threading.Lock()


def ask(*words):
    with turn:
        print(*words, file=store, flush=True)
        answer = store.readline().strip()
    return int(answer) if answer.isdigit() else None


def work(partition):
    hold = (partition.number, partition.token)
    record = ask("take", *hold)
    while record is not None and not partition.stopping:
        record = ask("put", *hold, record, time.monotonic_ns(), int(partition.remaining * 1e9))
        partition.wait(0.2)
    ask("done", *hold, time.monotonic_ns())


with leasehold.connect(sys.argv[1], ttl=3) as client:
    group = client.group("stream", 256)
    signal.signal(signal.SIGTERM, lambda *_: group.leave())
    group.run(work)
