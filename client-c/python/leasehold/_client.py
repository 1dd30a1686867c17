"""`Client`: a connection to a cluster, with one lease for all its locks."""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import time
from types import TracebackType

from . import _arguments, _library, _waiting
from ._arguments import data, milliseconds, text
from ._errors import Error
from ._events import Dispatcher
from ._lock import Lock
from ._watch import Change, Leader, Stream, change_of, leader_of

# For how many seconds the end of the program waits for all clients that it has not closed.
_EXIT_SECONDS = 2

_open: set[Client] = set()


def connect(address: str, *, ttl: float = 10, timeout: float = 10) -> Client:
    """Connects to a cluster and returns once a node has answered.

    address: nodes as HOST:PORT, separated by commas; one that can be reached is enough. Options may
        follow: `?cluster=NAME&label=WHO`
    ttl: how long locks stay taken after this process has died or is cut off, 1 to 600 seconds. A
        living process that is paused for longer loses its locks.
    timeout: for how many seconds to try

    In asyncio programs, call it as `await asyncio.to_thread(leasehold.connect, ...)`.
    """
    arguments = text("address", address), milliseconds("ttl", ttl), milliseconds("timeout", timeout)
    return _waiting.wait(lambda: Client(*arguments))


class Client:
    """A connection to a cluster, from `connect`. Close it, or use it in a `with` block."""

    def __init__(self, address: bytes, ttl_ms: int, timeout_ms: int) -> None:
        client, session = ctypes.c_uint64(), ctypes.c_uint64()
        _library.open(address, timeout_ms, client)
        try:
            _library.session_open(client, ttl_ms, session)
            self._dispatcher = Dispatcher(client.value)
        except BaseException:
            _library.close(client, 0)
            raise
        self._client, self._session = client.value, session.value
        _open.add(self)

    def lock(
        self,
        key: str | bytes,
        *,
        wait: float | None = None,
        patient: bool = False,
        shared: bool = False,
        value: str | bytes = b"",
        lock_delay: float = 0,
    ) -> Lock:
        """A lock of a key, which has 1 to 512 bytes of UTF-8. Its `with` block waits for it.

        wait: for how many seconds to wait in the queue before TimedOut is raised; 0 takes the lock
            only if it is free, None waits as long as it takes. A process that was paused for longer
            than the `ttl` queues again.
        patient: also keeps waiting while the cluster does not answer, which most programs want.
            `wait` then limits the whole call, plus at most a second, and Unavailable is raised only
            if the cluster is still away at its end. Without `patient`, an outage raises Unavailable
            about 10 seconds after the call (with `wait`, after its end), or after the lease of a
            request in the queue has run out.
        shared: any number of processes may hold the key at once, but nobody alone
        value: shown to those who look at the key, at most 4,096 bytes
        lock_delay: if the lock is lost, nobody gets it for this many seconds, at most 60: for
            resources that cannot check tokens

        The threads and tasks of a client get the key one after the other. So whoever asks for a key
        that it holds already waits for itself.
        """
        return self._lock(key, wait, patient, value, lock_delay, shared=shared)

    def permits(
        self,
        key: str | bytes,
        count: int = 1,
        *,
        of: int,
        wait: float | None = None,
        patient: bool = False,
        value: str | bytes = b"",
        lock_delay: float = 0,
    ) -> Lock:
        """A lock of a key, which has 1 to 512 bytes of UTF-8. The `with` block waits for it.

        A client has permits of a key only once: workers that share a semaphore need a client each.
        The other arguments are those of `lock`.
        """
        count, limit = _arguments.permits(count, of)
        return self._lock(key, wait, patient, value, lock_delay, permits=count, limit=limit)

    def lead(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        wait: float | None = None,
        patient: bool = False,
    ) -> Lock:
        """A leadership: a lock whose `value`, such as an address, observers are told.

        The other arguments are those of `lock`. A standby should be `patient`.
        """
        return self._lock(key, wait, patient, value, 0)

    def observe(self, key: str | bytes) -> Stream[Leader | None]:
        """Who leads an election, or holds a key: now, and at each change.

        None while nobody leads, or while no node that can be reached knows who does. If changes
        come fast, some are left out, but never the last.
        """
        encoded = text("key", key)

        def begin(_cursor: bytes, number: int, handle: ctypes.c_uint64) -> None:
            _library.observe(self._client, encoded, number, handle)

        return Stream(self._dispatcher, begin, b"", leader_of)

    def watch(self, prefix: str | bytes = "", *, cursor: bytes = b"") -> Stream[Change]:
        """Every grant and every end of a hold of the keys that begin with `prefix`.

        It begins with the present holders, or after the change that had this `cursor`.
        """
        encoded, start = text("prefix", prefix), data("cursor", cursor)

        def begin(cursor: bytes, number: int, handle: ctypes.c_uint64) -> None:
            _library.watch_prefix(self._client, encoded, cursor, len(cursor), number, handle)

        return Stream(self._dispatcher, begin, start, change_of)

    def close(self, timeout: float = 5) -> None:
        """Gives back all locks, and waits until the cluster has confirmed that.

        After `timeout` seconds it returns anyway; what was not confirmed is free when the `ttl` has
        passed. Threads that wait for something of this client get a Closed error.
        """
        limit = milliseconds("timeout", timeout)
        _waiting.wait(lambda: self._close(limit))

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def _lock(
        self,
        key: str | bytes,
        wait: float | None,
        patient: bool,
        value: str | bytes,
        lock_delay: float,
        shared: bool = False,
        permits: int = 0,
        limit: int = 0,
    ) -> Lock:
        wait_ms = _library.FOREVER if wait is None else milliseconds("wait", wait)
        encoded = data("value", value)
        options = _library.Options(
            size=ctypes.sizeof(_library.Options),
            shared=bool(shared),
            permits=permits,
            limit=limit,
            lock_delay_ms=milliseconds("lock_delay", lock_delay),
            value=encoded,
            value_len=len(encoded),
            patient=_library.PATIENT if patient else _library.OUTLASTS_PAUSES,
        )
        return Lock(self._dispatcher, self._session, text("key", key), wait_ms, options)

    def _close(self, timeout_ms: int) -> None:
        _open.discard(self)
        # Nothing is left to do if it fails: it was closed before, belongs to the parent process, or
        # the cluster does not answer.
        with contextlib.suppress(Error):
            _library.close(self._client, timeout_ms)
        self._dispatcher.join()


@atexit.register
def _close_all() -> None:
    end = time.monotonic() + _EXIT_SECONDS
    for client in list(_open):
        client._close(milliseconds("timeout", max(0, end - time.monotonic())))
