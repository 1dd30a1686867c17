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


async def timed_out(lock):
    def checked_step():
        lock.check()
        step()

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(None) as limit, lock:
            task = asyncio.ensure_future(asyncio.to_thread(checked_step))
            await asyncio.to_thread(begun.wait)
            limit.reschedule(0)
            await task


signal.signal(signal.SIGINT, signal.default_int_handler)
connection = leasehold.connect(address, ttl=int(ttl_ms) / 1000)
with contextlib.suppress(KeyboardInterrupt, asyncio.CancelledError), connection as client:
    request = client.lock(key, lock_delay=int(delay_ms) / 1000)
    if ending == "Cancellation":
        asyncio.run(cancelled(request))
    if ending == "Timeout":
        asyncio.run(timed_out(request))
        sys.exit()
    worker = threading.Thread(target=work, args=[request])
    worker.start()
    begun.wait()
    while ending.startswith("Signal"):
        time.sleep(0.1)  # Python misses a signal that comes just before a sleep.
    if ending != "Close":
        worker.join()
