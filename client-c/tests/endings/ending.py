"""See tests/library/languages/handovers.rs."""

import asyncio
import contextlib
import signal
import sys
import threading
import time

import leasehold

address, key, ttl_ms, delay_ms, ending = sys.argv[1:]
begun = threading.Event()


def step():
    begun.set()
    print("working", flush=True)
    sys.stdin.readline()


def work(lock):
    with contextlib.suppress(leasehold.LockLost, OSError), lock:
        lock.check()
        step()
        if ending == "Error":
            raise OSError


async def cancelled(lock):
    async with lock:
        await asyncio.to_thread(step)
        asyncio.current_task().cancel()
        await asyncio.sleep(600)


signal.signal(signal.SIGINT, signal.default_int_handler)
connection = leasehold.connect(address, ttl=int(ttl_ms) / 1000)
with contextlib.suppress(KeyboardInterrupt, asyncio.CancelledError), connection as client:
    request = client.lock(key, lock_delay=int(delay_ms) / 1000)
    if ending == "Cancellation":
        asyncio.run(cancelled(request))
    worker = threading.Thread(target=work, args=[request])
    worker.start()
    begun.wait()
    while ending.startswith("Signal"):
        time.sleep(0.1)  # Python misses a signal that comes just before a sleep.
    if ending != "Close":
        worker.join()
