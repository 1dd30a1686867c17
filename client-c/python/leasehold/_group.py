"""Partition groups: a thread or a task for each partition that this worker gets."""

import asyncio
import contextlib
import ctypes
import functools
import queue
import threading
from collections.abc import Awaitable, Callable, Iterator

from . import _callbacks, _library
from ._endings import end_after_threads, is_failure
from ._errors import Error, LockLost, class_of
from ._events import OVER, Dispatcher, Event, Receiver, on_loop
from ._lock import abandon, check_handle, give_back
from ._users import Users


class Partition(_library.HasHandle):
    """A partition that this worker owns.

    number: from 0 on
    token: the fencing token, which is higher for each new owner. Pass it along with every write.
    key: the key of its lock
    """

    def __init__(self, dispatcher: Dispatcher, event: Event) -> None:
        self.number = event.partition
        self.token = event.token
        self.key = event.key.decode()
        self._dispatcher = dispatcher
        # 0 once it is given up after a failure.
        self._handle = event.source
        self._users = Users(None, is_in_block=True)
        self._stopped = threading.Event()
        self._stopped_async: asyncio.Event | None = None

    @property
    def stopping(self) -> bool:
        """Whether the work must end. There are `remaining` seconds for a last checkpoint."""
        return self._stopped.is_set() or self.remaining == 0

    @property
    def remaining(self) -> float:
        """For how many seconds it is certainly this worker's, at most the grace; 0 if it is not."""
        self._users.note_check(is_held=True)
        nanoseconds: int = _library.remaining_ns(self._handle)
        self._users.note_check(is_held=nanoseconds > 0)
        return nanoseconds / 1e9

    def check(self) -> None:
        """Raises LockLost if it is no longer this worker's. The work may let that through."""
        if self.remaining == 0:
            check_handle(self._handle)

    def progress(self) -> None:
        """Reports that the work is not stuck; see `progress_timeout` of `Client.group`."""
        _library.progress(self._handle)

    def wait(self, timeout: float | None = None) -> bool:
        """Sleeps until `stopping`, or for `timeout` seconds. Returns `stopping`."""
        self._stopped.wait(timeout)
        return self.stopping

    async def wait_async(self, timeout: float | None = None) -> bool:
        """Like `wait`, for the work of `Group.run_async`."""
        self._stopped_async = self._stopped_async or asyncio.Event()
        if not self.stopping:
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._stopped_async.wait(), timeout)
        return self.stopping

    def abandon(self) -> None:
        """Gives the partition up after its work has failed; see `Lock.abandon`."""
        self._give_up(abandon)

    def _give_up(self, end: Callable[[int], None]) -> None:
        handle, self._handle = self._handle, 0
        self._stopped.set()
        if handle:
            end_after_threads(self._dispatcher, handle, self._users, end)

    def _stop(self) -> None:
        self._stopped.set()
        if self._stopped_async is not None:
            self._stopped_async.set()


# Calls `leasehold_begin_join` for a receiver's number, and writes the handle.
Join = Callable[[int, ctypes.c_uint64], None]
OnError = Callable[[Partition, Exception], object]


@contextlib.contextmanager
def _restarting(partition: Partition, on_error: OnError | None) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if on_error is None or isinstance(error, LockLost):
            raise
        _callbacks.call(on_error, partition, error)
        partition._give_up(_restart)


def _restart(handle: int) -> None:
    with contextlib.suppress(Error):
        _library.restart(handle)
    give_back(handle)  # A lost partition is not restarted.


class Group(_library.HasHandle):
    """A worker of a group, from `Client.group`. It can be run once."""

    def __init__(self, dispatcher: Dispatcher, join: Join) -> None:
        self._dispatcher = dispatcher
        self._join = join
        self._handle = ctypes.c_uint64()
        self._number = 0
        self._partitions: dict[int, Partition] = {}
        self._is_leaving = False
        self._has_left = False
        self._errors: list[BaseException] = []

    def run(self, work: Callable[[Partition], object], *, on_error: OnError | None = None) -> None:
        """Joins, and calls `work` in a thread of its own for each partition that this worker gets.

        The work should return soon after `partition.stopping`. If it returns unasked, it is called
        again after a second. After `leave`, Ctrl-C, or an exception of the work other than LockLost,
        all partitions are handed over, and `run` returns or raises that exception.

        With `on_error`, work that raises an Exception is restarted instead, under a new token, and
        the other partitions go on. `on_error(partition, error)` is called in the work's thread; if
        it raises, the worker leaves. The pause before a restart is 1 s, and doubles with each
        failure up to 30 s. It is 1 s again after work has returned or has run for 30 s.
        """
        _callbacks.check("work", work, may_be_async=False)
        _callbacks.check("on_error", on_error, may_be_async=False)
        events: queue.SimpleQueue[Event] = queue.SimpleQueue()

        def start(partition: Partition) -> None:
            with self._working(partition), _restarting(partition, on_error):
                _callbacks.call(work, partition)

        def serve() -> None:
            while not self._has_left:
                for partition in self._take(events.get()):
                    threading.Thread(target=start, args=[partition], daemon=True).start()

        with self._receiving(events.put):
            self._begin()
            try:
                serve()
            finally:
                self.leave()
                serve()

    async def run_async(
        self, work: Callable[[Partition], Awaitable[object]], *, on_error: OnError | None = None
    ) -> None:
        """Like `run`, with a task for each partition, which is cancelled if the partition is lost
        or its grace runs out. Cancelling `run_async` hands all partitions over first. `on_error` is
        a plain function here too."""
        _callbacks.check("on_error", on_error, may_be_async=False)
        events: asyncio.Queue[Event] = asyncio.Queue()
        tasks: dict[int, asyncio.Task[None]] = {}

        async def start(partition: Partition) -> None:
            with self._working(partition), _restarting(partition, on_error):
                await work(partition)

        def forget(handle: int, _task: asyncio.Task[None]) -> None:
            del tasks[handle]
            self._release(handle)  # It may have been cancelled before it began.

        async def serve() -> None:
            while not self._has_left:
                event = await events.get()
                for partition in self._take(event):
                    task = tasks[event.source] = asyncio.ensure_future(start(partition))
                    task.add_done_callback(functools.partial(forget, event.source))
                if event.kind == _library.LOST and event.source in tasks:
                    tasks[event.source].cancel()

        with self._receiving(on_loop(asyncio.get_running_loop(), events.put_nowait, self.leave)):
            self._begin()
            try:
                await serve()
            finally:
                self.leave()
                try:
                    await serve()
                finally:
                    # Each task gives its partition up when it has ended.
                    for task in tasks.values():
                        task.cancel()

    def leave(self) -> None:
        """Begins to hand all partitions over. For any thread, and for signal handlers."""
        self._is_leaving = True
        with contextlib.suppress(Error):  # It has not joined yet, or has left.
            _library.leave(self._handle)

    def _begin(self) -> None:
        self._join(self._number, self._handle)
        if self._is_leaving:
            self.leave()

    @contextlib.contextmanager
    def _receiving(self, receiver: Receiver) -> Iterator[None]:
        if self._number:
            raise RuntimeError("this Group was run before; get another one from the client")
        self._number = self._dispatcher.add(receiver)
        try:
            yield
        finally:
            self.leave()
            self._dispatcher.remove(self._number)
            for partition in list(self._partitions.values()):
                partition._stop()
        if self._errors:
            raise self._errors[0]

    @contextlib.contextmanager
    def _working(self, partition: Partition) -> Iterator[None]:
        handle = partition._handle
        try:
            self._dispatcher.held[handle] = partition._users
            yield
        except BaseException as error:  # noqa: BLE001 (`run` raises it)
            if is_failure(error):
                partition.abandon()
            if not isinstance(error, (LockLost, asyncio.CancelledError)):
                self._errors.append(error)
                self.leave()
        finally:
            self._release(handle)

    def _release(self, handle: int) -> None:
        partition = self._partitions.pop(handle, None)
        if partition is not None and partition._handle:
            self._dispatcher.held.pop(handle, None)
            give_back(handle)

    def _take(self, event: Event) -> list[Partition]:
        """Handles an event, and returns the partition whose work must start, if any."""
        if event.kind == _library.PARTITION:
            partition = self._partitions[event.source] = Partition(self._dispatcher, event)
            return [partition]
        if event.kind in (_library.RELEASE_REQUESTED, _library.LOST):
            known = self._partitions.get(event.source)
            if known is not None:
                known._stop()
        elif event.kind in (_library.LEFT, OVER):
            self._has_left = True
            if event.code:
                text = event.value.decode()
                self._errors.append(event.error or class_of(event.code)(text, event.code))
        return []
