"""See tests/library/languages/roll_calls.rs."""

import asyncio
import os
import sys

import leasehold


def hang():
    os.read(0, 1)
    print("hangs", flush=True)
    os.read(0, 1)


async def stand_by(lock):
    asyncio.get_running_loop().add_reader(0, hang)
    async with lock:
        await asyncio.Event().wait()


address, key, way = sys.argv[1:]
with leasehold.connect(address, ttl=3) as client:
    request = client.lock(key, progress_timeout=1)
    if way == "asyncio":
        asyncio.run(stand_by(request))
    else:
        with request:
            hang()
