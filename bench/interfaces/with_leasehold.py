"""The jobs through the Python library. The argument is `threads` or `asyncio`."""

import asyncio
import sys

import leasehold
from jobs import MIN_HOLD, TTL, Job, on_loop, on_threads

FEATURES = ("lock", "queue", "get", "list", "value", "min-hold", "watch")

client = leasehold.connect(ttl=TTL)


def task(job: Job, key: str) -> int:
    """Takes the steps of one task, and returns their items."""
    if job.feature == "get":
        return sum(len(client.get(key).holders) for _ in job.steps)
    if job.feature == "list":
        return sum(len(client.list(key)) for _ in job.steps)
    if job.feature == "value":
        with client.lock(key) as lock:
            for _ in job.steps:
                lock.set_value(job.value)
    elif job.feature == "min-hold":
        for step in job.steps:
            client.lock(f"{key}/{step}", min_hold=MIN_HOLD).acquire().release()
    elif job.feature == "watch":
        changes = iter(client.watch(f"{key}/"))
        for step in job.steps:
            with client.lock(f"{key}/{step}"):
                while next(changes).kind != "held":
                    pass
    else:
        for _ in job.steps:
            with client.lock(key):
                pass
    return len(job.steps)


async def task_async(job: Job, key: str) -> int:
    """Like `task`."""
    if job.feature == "get":
        return sum([len((await client.get_async(key)).holders) for _ in job.steps])
    if job.feature == "list":
        return sum([len(await client.list_async(key)) for _ in job.steps])
    if job.feature == "value":
        async with client.lock(key) as lock:
            for _ in job.steps:
                await lock.set_value_async(job.value)
    elif job.feature == "min-hold":
        for step in job.steps:
            async with client.lock(f"{key}/{step}", min_hold=MIN_HOLD):
                pass
    elif job.feature == "watch":
        changes = client.watch(f"{key}/").__aiter__()
        for step in job.steps:
            async with client.lock(f"{key}/{step}"):
                while (await changes.__anext__()).kind != "held":
                    pass
    else:
        for _ in job.steps:
            async with client.lock(key):
                pass
    return len(job.steps)


if sys.argv[1] == "threads":
    on_threads(FEATURES, task)
else:
    asyncio.run(on_loop(FEATURES, task_async))
