"""Calls the Python library as its input says. See tests/library/languages/driver.rs."""

import asyncio
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import leasehold

CODES = {112: "identity_refused", 113: "permission_denied", 313: "lost"}
CLASSES = {
    leasehold.LockLost: "lost",
    leasehold.Closed: "closed",
    leasehold.TimedOut: "taken",
    leasehold.Unavailable: "away",
}

# By the id of the request that created them.
objects, blocking, requests = {}, set(), {}


class Job:
    """A task that stays in the block of a lock until it is released."""

    def __init__(self, lock):
        self.hold = lock
        self.token = asyncio.get_running_loop().create_future()
        self.finish = asyncio.Event()
        self.task = asyncio.create_task(self.run())

    async def run(self):
        async with self.hold:
            self.token.set_result(self.hold.token)
            await self.finish.wait()

    async def granted(self):
        await asyncio.wait([self.token, self.task], return_when=asyncio.FIRST_COMPLETED)
        return await (self.token if self.token.done() else self.task)

    async def work(self):
        await self.task

    async def release(self):
        self.finish.set()
        await self.task

    def cancel(self):
        if not self.token.done():
            self.task.cancel()


class Share:
    """A partition, whose thread stays in the work until it is released."""

    def __init__(self, partition):
        self.hold = partition
        self.finish = threading.Event()

    async def work(self):
        await asyncio.to_thread(self.hold.wait)
        return "stopping"

    async def release(self):
        self.finish.set()


class Worker:
    """A member of a group."""

    def __init__(self, group):
        self.group = group
        self.loop = asyncio.get_running_loop()
        self.shares = asyncio.Queue()

    def work(self, partition):
        share = Share(partition)
        self.loop.call_soon_threadsafe(self.shares.put_nowait, share)
        share.finish.wait()

    def cancel(self):
        """Leaves from a signal handler, as the manual suggests."""
        signal.signal(signal.SIGTERM, lambda *_: self.group.leave())
        signal.raise_signal(signal.SIGTERM)


def seconds(options, **names):
    """Turns options in milliseconds into keyword arguments."""
    return {to: int(options[name]) / 1000 for to, name in names.items() if name in options}


async def lock(name, client, options):
    settings = seconds(options, wait="wait", progress_timeout="progress")
    settings["patient"] = options.get("patient") != "0"
    if client in blocking:
        leadership = client.lead(options["key"], "me", **settings)
        return (await asyncio.to_thread(leadership.acquire)).token
    objects[name] = Job(client.lock(options["key"], shared="shared" in options, **settings))
    return await objects[name].granted()


async def perform(name, verb, target_name, options):
    target = objects.get(target_name)
    if verb == "connect":
        files = {"ca": options.get("ca"), "access_token_file": options.get("access-token-file")}
        ttl = seconds(options, ttl="ttl")
        objects[name] = await leasehold.connect_async(target_name, **ttl, **files)
        if options.get("way") == "blocking":
            blocking.add(objects[name])
    elif verb == "lock":
        return await lock(name, target, options)
    elif verb == "get":
        holders = (await target.get_async(options["key"])).holders
        return holders[0].token if holders else 0
    elif verb == "observe":
        async for leader in target.observe(options["key"]):
            if leader is not None and leader.token > int(options["after"]):
                return leader.token
    elif verb == "join":
        settings = seconds(options, progress_timeout="progress")
        group = target.group(options["key"], int(options["partitions"]), independent="independent" in options, **settings)
        objects[name] = Worker(group)
        await asyncio.to_thread(group.run, objects[name].work)
    elif verb == "next":
        share = objects[name] = await target.shares.get()
        return f"{share.hold.token} {share.hold.number}"
    elif verb == "check":
        remaining = target.hold.remaining
        target.hold.check()
        return int(remaining * 1e9)
    elif verb == "progress":
        target.hold.progress()
    elif verb == "work":
        return await target.work()
    elif verb == "release":
        await objects.pop(target_name).release()
    elif verb == "cancel":
        target.cancel()
    elif verb == "close":
        await target.close_async()
    else:
        return "unknown request"
    return "ok"


async def serve(name, verb, target, *options):
    try:
        reply = await perform(name, verb, target, dict(it.split("=", 1) for it in options))
    except asyncio.CancelledError:
        reply = "cancelled"
    except leasehold.Error as error:
        reply = CODES.get(error.code) or CLASSES.get(type(error), error.text)
    print(f"{name} {reply}\n", end="", flush=True)  # One write, which a kill cannot split.
    del requests[name]


async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(max_workers=1000))
    while words := (await asyncio.to_thread(sys.stdin.readline)).split():
        requests[words[0]] = asyncio.create_task(serve(*words))


asyncio.run(main())
