"""Calls the Python library as its input says. See tests/library/foreign/driver.rs."""

import asyncio
import sys

import leasehold

REFUSALS = {112: "identity_refused", 113: "permission_denied"}

clients, jobs, requests = {}, {}, {}


class Job:
    """A task that stays in the block of a lock until it is told to finish."""

    def __init__(self, lock):
        self.lock = lock
        self.token = asyncio.get_running_loop().create_future()
        self.finish = asyncio.Event()
        self.task = asyncio.create_task(self.run())

    async def run(self):
        async with self.lock:
            self.token.set_result(self.lock.token)
            await self.finish.wait()

    async def granted(self):
        await asyncio.wait([self.token, self.task], return_when=asyncio.FIRST_COMPLETED)
        return await (self.token if self.token.done() else self.task)


async def connect(address, ttl_ms, access_token_file=None, ca=None):
    return await leasehold.connect_async(
        address, ttl=int(ttl_ms) / 1000, access_token_file=access_token_file, ca=ca
    )


async def perform(name, verb, target, *arguments):
    if verb == "connect":
        clients[name] = await connect(target, *arguments)
    elif verb == "lock":
        jobs[name] = Job(clients[target].lock(arguments[0], patient=True))
        return await jobs[name].granted()
    elif verb == "observe":
        async for leader in clients[target].observe(arguments[0]):
            if leader is not None and leader.token > int(arguments[1]):
                return leader.token
    elif verb == "check":
        remaining = jobs[target].lock.remaining
        jobs[target].lock.check()
        return int(remaining * 1e9)
    elif verb == "work":
        await jobs[target].task
    elif verb == "release":
        jobs[target].finish.set()
        await jobs[target].task
    elif verb == "cancel":
        jobs[target].task.cancel()
    elif verb == "close":
        await clients[target].close_async()
    else:
        return "unknown request"
    return "ok"


async def serve(name, *request):
    try:
        reply = await perform(name, *request)
    except asyncio.CancelledError:
        reply = "cancelled"
    except leasehold.LockLost:
        reply = "lost"
    except leasehold.Closed:
        reply = "closed"
    except leasehold.Error as error:
        reply = REFUSALS.get(error.code, error.text)
    print(name, reply, flush=True)


async def main():
    while words := (await asyncio.to_thread(sys.stdin.readline)).split():
        requests[words[0]] = asyncio.create_task(serve(*words))


asyncio.run(main())
