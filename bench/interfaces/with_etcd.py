"""The jobs on etcd. The argument is `threads` or `asyncio`.

aetcd is only for asyncio, so threads use its generated code alone, which favours etcd. Neither has a queue.
"""

import asyncio
import importlib
import os
import queue
import sys
from pathlib import Path
from typing import Any

from jobs import MIN_HOLD, Job, on_loop, on_threads

# Only this benchmark installs them, so the type checker does not know them.
aetcd: Any = importlib.import_module("aetcd")
rpc: Any = importlib.import_module("aetcd.rpc")
grpc: Any = importlib.import_module("grpc")

FEATURES = ("lock", "get", "list", "value", "min-hold", "watch")
DAY = 86_400
OPTIONS = [("grpc.max_receive_message_length", -1)]

address = os.environ["ETCD"]
files = [Path(os.environ[f"LEASEHOLD_{name}"]).read_bytes() for name in ("CA", "CERT_KEY", "CERT")]
credentials = grpc.ssl_channel_credentials(*files)


def with_threads() -> None:
    """Serves the jobs on threads."""
    channel = grpc.secure_channel(address, credentials, OPTIONS)
    kv, leases, watches = rpc.KVStub(channel), rpc.LeaseStub(channel), rpc.WatchStub(channel)
    lease = leases.LeaseGrant(rpc.LeaseGrantRequest(TTL=DAY)).ID

    def acquire(key: bytes, under: int = lease) -> None:
        absent = rpc.Compare(key=key, target=rpc.Compare.CREATE, create_revision=0)
        put = rpc.RequestOp(request_put=rpc.PutRequest(key=key, lease=under))
        assert kv.Txn(rpc.TxnRequest(compare=[absent], success=[put])).succeeded

    def task(job: Job, name: str) -> int:
        key = name.encode()
        if job.feature in ("get", "list"):
            request = rpc.RangeRequest(key=key, range_end=b"" if job.feature == "get" else key + b"\xff")
            return sum(len([(it.key, it.value) for it in kv.Range(request).kvs]) for _ in job.steps)
        requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        if job.feature == "watch":
            requests.put(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=key)))
            news = watches.Watch(iter(requests.get, None))
            next(news)
        elif job.feature == "value":
            acquire(key)
        for step in job.steps:
            if job.feature == "value":
                kv.Put(rpc.PutRequest(key=key, value=job.value, lease=lease))
            elif job.feature == "min-hold":
                own = leases.LeaseGrant(rpc.LeaseGrantRequest(TTL=MIN_HOLD))
                acquire(b"%s/%d" % (key, step), own.ID)
            else:
                acquire(key)
                while job.feature == "watch" and all(it.type for it in next(news).events):
                    pass
                kv.DeleteRange(rpc.DeleteRangeRequest(key=key))
        if job.feature == "value":
            kv.DeleteRange(rpc.DeleteRangeRequest(key=key))
        requests.put(None)
        return len(job.steps)

    on_threads(FEATURES, task)


async def with_asyncio() -> None:
    """Serves the jobs on the event loop."""
    # aetcd has no setting for TLS.
    rpc.insecure_channel = lambda target, **_: rpc.secure_channel(target, credentials, OPTIONS)
    client = aetcd.Client(*address.split(":"))
    lease = (await client.lease(DAY)).id

    async def acquire(key: bytes, under: int = lease) -> None:
        absent = client.transactions.create(key) == 0
        put = client.transactions.put(key, b"", lease=under)
        assert (await client.transaction([absent], [put], []))[0]

    async def task(job: Job, name: str) -> int:
        key = name.encode()
        if job.feature == "get":
            return sum([await client.get(key) is not None for _ in job.steps])
        if job.feature == "list":
            return sum([len(list(await client.get_prefix(key))) for _ in job.steps])
        if job.feature == "watch":
            watch = await client.watch(key)
            events = watch.__aiter__()
        elif job.feature == "value":
            await acquire(key)
        for step in job.steps:
            if job.feature == "value":
                await client.put(key, job.value, lease=lease)
            elif job.feature == "min-hold":
                await acquire(b"%s/%d" % (key, step), (await client.lease(MIN_HOLD)).id)
            else:
                await acquire(key)
                while job.feature == "watch" and (await events.__anext__()).kind != "PUT":
                    pass
                await client.delete(key)
        if job.feature == "value":
            await client.delete(key)
        elif job.feature == "watch":
            await watch.cancel()
        return len(job.steps)

    await on_loop(FEATURES, task)


if sys.argv[1] == "threads":
    with_threads()
else:
    asyncio.run(with_asyncio())
