"""`Client`: a connection to a cluster."""

from __future__ import annotations

import asyncio
import atexit
import builtins
import contextlib
import ctypes
import sys
import time
import weakref
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from types import TracebackType
from typing import Any

from . import _arguments, _library, _waiting
from ._arguments import File, data, milliseconds, text
from ._calls import Call, Reading
from ._errors import Error
from ._endings import end_after_ended_threads, is_failure
from ._events import Dispatcher, Event
from ._group import Group
from ._keys import Key
from ._library import FOREVER
from ._lock import Lock, Notices, ReleaseRequest, prepare_close
from ._users import Closer
from ._watch import Change, Leader, Stream, change_of, leader_of

_CLOSE_SECONDS = 5
# For how many seconds the end of the program waits for all clients that it has not closed.
_EXIT_SECONDS = 2
_PARTITIONS_MAX = 1024
_NUMBER_MAX = 2**63 - 1

# The dispatchers of the clients that are not closed, by their handles.
_open: dict[int, Dispatcher] = {}


def connect(
    address: str | None = None,
    *,
    ttl: float = 10,
    timeout: float = 10,
    ca: File = None,
    cert: File = None,
    cert_key: File = None,
    access_token_file: File = None,
    cluster: str | None = None,
    label: str | None = None,
) -> Client:
    """Connects to a cluster and returns once a node has answered.

    address: nodes as HOST:PORT, separated by commas; one that can be reached is enough. By default
        LEASEHOLD_ENDPOINTS, or else 127.0.0.1:7400. Options may follow: `?cluster=NAME&label=WHO`
    ttl: how long locks stay taken after this process has died or is cut off, 1 to 600 seconds, or
        from 0.25 with fast failover. A
        living process that is paused for longer loses its locks.
    timeout: for how many seconds to try
    ca: encrypts connections; the file with the certificate of the cluster's CA
    cert, cert_key: the files with this client's certificate and its key
    access_token_file: the file with a token that identifies this client instead
    cluster: name or id of the only cluster to use
    label: what others see as the holder; by default PROGRAM@HOST:PROCESS-ID, where PROGRAM is
        the interpreter. Begin your own with your program's name and `@`: listings then name the
        program, and it gets its own share of a busy cluster.

    For the default address and that of LEASEHOLD_ENDPOINTS, these default to the command line's
    variables: LEASEHOLD_CLUSTER and, unless the address names files, LEASEHOLD_CA, LEASEHOLD_CERT,
    LEASEHOLD_CERT_KEY and LEASEHOLD_ACCESS_TOKEN_FILE. The last three are left out if one of them
    is given. An empty string turns one off.
    """
    files = {"ca": ca, "cert": cert, "cert-key": cert_key, "access-token-file": access_token_file}
    encoded = None if address is None else text("address", address)
    settings = _arguments.settings({**files, "cluster": cluster, "label": label})
    return Client(encoded, milliseconds("ttl", ttl), milliseconds("timeout", timeout), settings)


async def connect_async(address: str | None = None, **options: Any) -> Client:
    """Like `connect`, for asyncio: `async with await leasehold.connect_async() as client`."""
    connecting = _waiting.start(lambda: connect(address, **options))
    try:
        return await asyncio.wrap_future(connecting)
    except asyncio.CancelledError:
        connecting.add_done_callback(_close_unwanted)
        raise


def _close_unwanted(connecting: Future[Client]) -> None:
    if connecting.exception() is None:
        _close(connecting.result()._client, 0, Closer.here())


def _options(lock_delay: float, progress_timeout: float, **further: object) -> _library.Options:
    return _library.Options(
        size=ctypes.sizeof(_library.Options),
        lock_delay_ms=milliseconds("lock_delay", lock_delay),
        progress_timeout_ms=milliseconds("progress_timeout", progress_timeout),
        **further,
    )


class Client(_library.HasHandle):
    """A connection to a cluster, from `connect`. Close it, or use it in a `with` block.

    A client that holds nothing is also closed when nothing refers to it any more.

    Each method that waits for the cluster has a twin for asyncio, whose name ends in `_async`.
    """

    def __init__(
        self, address: bytes | None, ttl_ms: int, timeout_ms: int, settings: Sequence[bytes] = ()
    ) -> None:
        client, array = ctypes.c_uint64(), (ctypes.c_char_p * len(settings))(*settings)
        _waiting.wait(lambda: _library.open_env(address, array, len(array), timeout_ms, client))
        pool = ctypes.c_uint64()
        try:
            _library.pool_open(client, ttl_ms, pool)
            self._dispatcher = Dispatcher(client.value)
        except BaseException:
            _library.close(client, 0)
            raise
        self._client, self._pool, self._ttl_ms = client.value, pool.value, ttl_ms
        _open[self._client] = self._dispatcher
        # The dispatcher refers to each lock, watch and group that is in use, and those to this object.
        weakref.finalize(self, _close_forgotten, self._client).atexit = False

    def lock(
        self,
        key: str | bytes,
        *,
        wait: float | None = None,
        patient: bool = False,
        shared: bool = False,
        value: str | bytes = b"",
        lock_delay: float = 0,
        min_hold: float = 0,
        progress_timeout: float = 0,
        on_risk: Callable[[Lock], object] | None = None,
        on_lost: Callable[[Lock], object] | None = None,
        on_release_request: Callable[[Lock, ReleaseRequest], object] | None = None,
        on_wanted: Callable[[Lock], object] | None = None,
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
        shared: any number of processes, threads and tasks may hold the key at once, but nobody alone
        value: shown to those who look at the key, at most 4,096 bytes
        lock_delay: after a loss or a failure, nobody gets it for this many seconds, at most 60: for
            resources that cannot check tokens
        min_hold: keeps the key taken for this many seconds after the grant, 1 to 86,400, even if the
            block ends sooner or the process dies: for jobs that must run once. It is the lock's TTL.
        progress_timeout: renews the lock only while `Lock.progress` is called at least this often, in
            seconds from 0.1 on. So a holder that is stuck loses it within this time plus the `ttl`.
        on_risk: called when the lock's renewal is overdue, or its end is decided
        on_lost: called when the lock is lost
        on_release_request: called when another client asks for the lock
        on_wanted: called once when `Lock.wanted` becomes true, unless the lock is lost

        Callbacks get the lock as their first argument, and run in a thread of their own. With
        `async with` and `acquire_async` they run on the event loop, and only there may they be an
        `async def`. Nothing waits for them when the block or the program ends. `on_lost` may never
        run if one of your calls raises LockLost first, so step down where you catch that.

        The threads and tasks of a client get an exclusive lock one after the other. So whoever asks
        for a key that it holds already waits for itself.
        """
        notices = Notices(on_risk, on_lost, on_release_request, on_wanted)
        own = {"shared": bool(shared), "min_hold_ms": milliseconds("min_hold", min_hold)}
        return self._lock(key, wait, patient, value, lock_delay, progress_timeout, notices, **own)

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
        progress_timeout: float = 0,
        on_risk: Callable[[Lock], object] | None = None,
        on_lost: Callable[[Lock], object] | None = None,
        on_release_request: Callable[[Lock, ReleaseRequest], object] | None = None,
        on_wanted: Callable[[Lock], object] | None = None,
    ) -> Lock:
        """`count` permits of a semaphore that has `of` of them. The `with` block waits for them.

        Each thread and task counts as a holder. The other arguments are those of `lock`.
        """
        count, limit = _arguments.permits(count, of)
        notices = Notices(on_risk, on_lost, on_release_request, on_wanted)
        own = {"permits": count, "limit": limit}
        return self._lock(key, wait, patient, value, lock_delay, progress_timeout, notices, **own)

    def lead(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        wait: float | None = None,
        patient: bool = False,
        progress_timeout: float = 0,
        on_risk: Callable[[Lock], object] | None = None,
        on_lost: Callable[[Lock], object] | None = None,
        on_release_request: Callable[[Lock, ReleaseRequest], object] | None = None,
        on_wanted: Callable[[Lock], object] | None = None,
    ) -> Lock:
        """A leadership: a lock whose `value`, such as an address, observers are told.

        The other arguments are those of `lock`. A standby should be `patient`.
        """
        notices = Notices(on_risk, on_lost, on_release_request, on_wanted)
        return self._lock(key, wait, patient, value, 0, progress_timeout, notices)

    def group(
        self,
        name: str | bytes,
        partitions: int,
        *,
        grace: float = 0,
        lock_delay: float = 0,
        progress_timeout: float = 0,
        independent: bool = False,
    ) -> Group:
        """A worker of a group whose 1 to 1,024 partitions are shared evenly. Call its `run`.

        grace: for how many seconds work may go on after it was asked to stop, 0.1 to 600; by default
            the client's `ttl`
        lock_delay: as for `lock`
        progress_timeout: as for `lock`, with `Partition.progress`. One stuck partition costs the
            worker all of them, until that work has ended.
        independent: the work of a partition does not depend on their number, as in a Kafka topic. The
            worker may then state more than the group has, and those start once all workers do.

        Otherwise all workers must state the same number of partitions. A worker outlasts outages,
        and joins again if its lease has ended.
        """
        count = _arguments.whole("partitions", partitions, 1, _PARTITIONS_MAX)
        arguments = text("name", name), count, self._ttl_ms, milliseconds("grace", grace)
        options = _options(lock_delay, progress_timeout, independent=bool(independent))

        def join(number: int, handle: ctypes.c_uint64) -> None:
            options.user = number
            _library.begin_join(self._client, *arguments, options, handle)

        return Group(self._dispatcher, join)

    def get(self, key: str | bytes, *, stale: bool = False) -> Key:
        """Who holds a key, and who waits for it.

        stale: read from any node, which may lag behind
        """
        return self._get(key, stale).wait()[0]

    async def get_async(self, key: str | bytes, *, stale: bool = False) -> Key:
        """Like `get`."""
        return (await self._get(key, stale).wait_async())[0]

    def list(
        self,
        prefix: str | bytes = "",
        *,
        after: str | bytes = "",
        limit: int | None = None,
        stale: bool = False,
    ) -> builtins.list[Key]:
        """The keys with a prefix that are held or waited for, in byte order.

        prefix: a tenant must name one that it may read
        after, limit: only keys above this one, which must begin with the prefix, and at most so many
        """
        return self._list(prefix, after, limit, stale).wait()

    async def list_async(
        self,
        prefix: str | bytes = "",
        *,
        after: str | bytes = "",
        limit: int | None = None,
        stale: bool = False,
    ) -> builtins.list[Key]:
        """Like `list`."""
        return await self._list(prefix, after, limit, stale).wait_async()

    def request_release(
        self, key: str | bytes, token: int, reason: str = "", *, within: float = 10
    ) -> None:
        """Asks the holder with this token to release the key within so many seconds.

        Raises LockLost if that hold has ended. Your own locks are not affected.
        """
        self._request_release(key, token, reason, within).wait()

    async def request_release_async(
        self, key: str | bytes, token: int, reason: str = "", *, within: float = 10
    ) -> None:
        """Like `request_release`."""
        await self._request_release(key, token, reason, within).wait_async()

    def observe(
        self, key: str | bytes, *, unknown: Any = None, timeout: float | None = None
    ) -> Stream[Leader | None]:
        """Who leads an election, or holds a key: now, and at each change.

        None while nobody leads. If changes come fast, some are left out, but never the last.

        unknown: what is reported while no node that can be reached knows who leads
        timeout: TimedOut is raised if nothing is reported for so many seconds
        """
        encoded = text("key", key)

        def begin(_cursor: bytes, number: int, handle: ctypes.c_uint64) -> None:
            _library.observe(self._client, encoded, number, handle)

        def read(event: Event) -> Any:
            return unknown if event.kind == _library.LEADER_UNKNOWN else leader_of(event)

        return Stream(self._dispatcher, begin, b"", read, _arguments.timeout(timeout))

    def watch(
        self, prefix: str | bytes = "", *, cursor: bytes = b"", timeout: float | None = None
    ) -> Stream[Change]:
        """Every grant and every end of a hold of the keys that begin with `prefix`.

        It begins with the present holders, or after the change that had this `cursor`.
        `timeout` is that of `observe`.
        """
        encoded, start = text("prefix", prefix), data("cursor", cursor)

        def begin(cursor: bytes, number: int, handle: ctypes.c_uint64) -> None:
            _library.watch_prefix(self._client, encoded, cursor, len(cursor), number, handle)

        return Stream(self._dispatcher, begin, start, change_of, _arguments.timeout(timeout))

    def close(self, timeout: float = _CLOSE_SECONDS) -> None:
        """Gives back all locks, and waits until the cluster has confirmed that.

        After `timeout` seconds it returns anyway; what was not confirmed is free when the `ttl` has
        passed. Threads that wait for something of this client get a Closed error.

        No lock is freed under running work: a `with` block, a partition's work, another thread that has
        acquired or checked the lock, or another task that has acquired it. Such a lock is lost, but passes
        on only when it is released or the `ttl` has passed, and its lock-delay follows. This call does not
        wait for that.
        """
        self._close(timeout, Closer.here())

    def _close(self, timeout: float, closer: Closer) -> None:
        limit = milliseconds("timeout", timeout)
        _waiting.wait(lambda: _close(self._client, limit, closer))
        self._dispatcher.join()

    async def close_async(self, timeout: float = _CLOSE_SECONDS) -> None:
        """Like `close`."""
        await self._close_async(timeout, Closer.here())

    async def _close_async(self, timeout: float, closer: Closer) -> None:
        await _waiting.wait_async(lambda: self._close(timeout, closer))

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_exception: object) -> None:
        has_failed = any(isinstance(it, BaseException) and is_failure(it) for it in _exception)
        await self._close_async(_CLOSE_SECONDS, Closer.here(has_failed=has_failed))

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._close(_CLOSE_SECONDS, Closer.here(has_failed=is_failure(error)))

    def _lock(
        self,
        key: str | bytes,
        wait: float | None,
        patient: bool,
        value: str | bytes,
        lock_delay: float,
        progress_timeout: float,
        notices: Notices,
        **further: int,
    ) -> Lock:
        wait_ms = FOREVER if wait is None else milliseconds("wait", wait)
        encoded = data("value", value)
        options = _options(
            lock_delay,
            progress_timeout,
            value=encoded,
            value_len=len(encoded),
            patient=_library.PATIENT if patient else _library.OUTLASTS_PAUSES,
            release_requests=notices.on_release_request is not None,
            **further,
        )
        encoded_key = text("key", key)
        return Lock(self, self._dispatcher, self._pool, encoded_key, wait_ms, options, notices)

    def _get(self, key: str | bytes, stale: bool) -> Call[builtins.list[Key]]:
        arguments = self._client, text("key", key), bool(stale)
        return Reading(self._dispatcher, _library.begin_get, *arguments)

    def _list(
        self, prefix: str | bytes, after: str | bytes, limit: int | None, stale: bool
    ) -> Call[builtins.list[Key]]:
        most = 0 if limit is None else _arguments.whole("limit", limit, 1, _NUMBER_MAX)
        arguments = self._client, text("prefix", prefix), text("after", after), most, bool(stale)
        return Reading(self._dispatcher, _library.begin_list, *arguments)

    def _request_release(
        self, key: str | bytes, token: int, reason: str, within: float
    ) -> Call[None]:
        hold = self._client, text("key", key), _arguments.whole("token", token, 1, _NUMBER_MAX)
        request = text("reason", reason), milliseconds("within", within)
        return Call(self._dispatcher, None, _library.begin_request_release, *hold, *request)


def _close(client: int, timeout_ms: int, closer: Closer) -> None:
    dispatcher = _open.get(client)
    if dispatcher is None:
        return
    # Nothing is left to do if it fails: it was closed before, belongs to the parent process, or
    # the cluster does not answer.
    with _waiting.delaying_exit(), contextlib.suppress(Error):
        prepare_close(dispatcher, closer)
        _library.close(client, timeout_ms)
    _open.pop(client, None)


def _close_forgotten(client: int) -> None:
    """The garbage collector calls this on any thread, so another one waits for the cluster."""
    if client in _open:
        limit = milliseconds("timeout", _EXIT_SECONDS)
        _waiting.start_before_exit(lambda: _close(client, limit, Closer.here()))


@atexit.register
def _close_all() -> None:
    # An exception that has ended the program is still there.
    closer = Closer.here(is_exiting=True, has_failed=hasattr(sys, "last_exc"))
    end = time.monotonic() + _EXIT_SECONDS
    end_after_ended_threads()
    for client, dispatcher in _open.copy().items():
        _close(client, milliseconds("timeout", max(0, end - time.monotonic())), closer)
        dispatcher.join()
    _waiting.wait_for_delayers(end)
