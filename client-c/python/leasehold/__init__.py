"""Leasehold, a distributed lock service: who of many processes may do a thing.

    import leasehold

    with leasehold.connect("10.0.0.1:7400,10.0.0.2:7400") as client:
        with client.lock("jobs/nightly", wait=30) as lock:
            for row in rows:
                lock.check()                        # raises LockLost
                store.write(row, token=lock.token)  # the store refuses lower tokens

A lock is a lease: it is renewed in the background, and lost if this process, its machine or the
network stops for too long. `async with` works too, and cancels the block when the lock is lost.

All times are in seconds. Every object may be used by any thread, and under gevent by any
greenlet. After a fork the parent keeps its locks, and the child opens a client of its own:
inherited objects raise Closed. Clients and locks cannot be pickled or copied either.

A normal exit closes all clients, and leaves a lock that a daemon thread uses to expire. Nothing is
closed in a `multiprocessing` child, or on SIGTERM unless its handler calls `sys.exit()`. Like
Ctrl-C, that exit cuts the work short, so the lock-delay follows.
"""

from ._client import Client, connect, connect_async
from ._errors import Closed, Error, InvalidArgument, LockLost, TimedOut, Unavailable
from ._group import Group, Partition
from ._keys import Claim, Key
from ._library import version
from ._lock import Lock, Position, ReleaseRequest
from ._watch import Change, Leader, Stream

__version__ = version()

__all__ = [
    "Change",
    "Claim",
    "Client",
    "Closed",
    "Error",
    "Group",
    "InvalidArgument",
    "Key",
    "Leader",
    "Lock",
    "LockLost",
    "Partition",
    "Position",
    "ReleaseRequest",
    "Stream",
    "TimedOut",
    "Unavailable",
    "connect",
    "connect_async",
]
