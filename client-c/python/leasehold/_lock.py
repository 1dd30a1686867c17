"""`Lock`: a request for a lock, and the lock while it is held.

- Nobody gets out of `acquire`, or into a block, without the lock.
- A lock is held until it is released or its client is closed, also if the program has forgotten the
  object: somebody may still rely on it.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import functools
import queue
import threading
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import Any, NamedTuple

from . import _arguments, _callbacks, _library, _waiting
from ._block import Block, check_entry
from ._calls import Call
from ._endings import end_after_threads, is_cancellation, is_failure
from ._errors import Error, Inherited, LockLost, Unavailable
from ._events import OVER, Dispatcher, Event, Receiver, on_loop
from ._turns import Turn
from ._users import Closer, Users

# How long a release waits for the cluster's confirmation.
_CONFIRMATION_MS = 5000
_NOT_OWNER, _NOT_QUEUED, _BAD_HANDLE, _FORKED, _PENDING, _EXPIRED = 309, 312, 602, 603, 605, 610
_CANCELLED, _SESSION_CLOSED = 316, 611

# The handles that were in use when their client was closed. No later close confirms their ends.
_outlasting: set[int] = set()


class Position(NamedTuple):
    """Where a request waits."""

    ahead: int
    waiters: int  # in all


class ReleaseRequest(NamedTuple):
    """Another client's request to release a lock. Nothing enforces it."""

    who: str
    why: str
    within: float  # seconds


class Notices(NamedTuple):
    """The callbacks of a lock; see `Client.lock`."""

    on_risk: Callable[[Lock], object] | None = None
    on_lost: Callable[[Lock], object] | None = None
    on_release_request: Callable[[Lock, ReleaseRequest], object] | None = None
    on_wanted: Callable[[Lock], object] | None = None

    def check(self, *, may_be_async: bool) -> None:
        """Raises TypeError if one of them could not run."""
        for name, callback in zip(self._fields, self):
            if callback is None:
                continue
            _callbacks.check(name, callback, may_be_async=may_be_async)
            arguments = ("lock", "request") if name == "on_release_request" else ("lock",)
            _callbacks.check_parameters(name, callback, *arguments)


class Lock(_library.HasHandle):
    """A lock, from `Client.lock`, `Client.permits` or `Client.lead`. Use it in a `with` block.

    key: its key
    floor: for shared locks, what a resource must remember instead of the token.
    at_risk: whether it is still held, but its renewal is overdue or its end is decided

    Each method that waits for the cluster has a twin for asyncio, whose name ends in `_async`.

    Threads and tasks may share one object. They use it one after the other, even if it is a shared
    lock or permits, and `wait` includes the wait for their turn. A thread or task that has acquired
    the object already gets a RuntimeError. To hold a shared lock or permits together, each needs
    its own object.

    Leaving the block normally releases the lock, and raises LockLost if it was lost. An exception
    that leaves the block counts as `abandon`, and gets a note if the lock was lost. One that you
    catch inside the block, such as a timeout, is no failure: the lock is then released even if
    other threads still work.

    In `async with`, a loss cancels the task that has entered the block. So the reader of a
    generator that yields inside the block may get a CancelledError. That task must not end while
    the block is open, as a pytest fixture's may, because nothing could then stop the work. If it
    does, the next `check` and the block's end raise a RuntimeError. To pass a lock between tasks,
    use `acquire_async`, and stop the work in `on_lost`.
    """

    def __init__(
        self,
        client: object,
        dispatcher: Dispatcher,
        pool: int,
        key: bytes,
        wait_ms: int,
        options: _library.Options,
        notices: Notices,
    ) -> None:
        notices.check(may_be_async=True)
        self.key = key.decode(errors="replace")
        self._token = 0
        self.floor = 0
        self.at_risk = False
        self._client = client  # A client that nothing refers to is closed.
        self._dispatcher = dispatcher
        self._pool = pool
        self._key = key
        self._wait_ms = wait_ms
        self._options = options
        self._notices = notices
        self._handle = ctypes.c_uint64()
        self._turns: list[Turn] = []
        self._is_acquired = False
        self._is_abandoned = False
        self._block: Block | None = None
        # Of the latest grant.
        self._users = Users(None, is_in_block=False)
        # Wake the threads and tasks in `wait_wanted`.
        self._listeners: list[Callable[[], object]] = []

    def acquire(self) -> Lock:
        """Waits for the lock. Use `with` instead where you can: that also releases it."""
        return self._acquire(blocks=0)

    async def acquire_async(self) -> Lock:
        """Like `acquire`. Unlike in `async with`, the loss of the lock cancels nothing."""
        return await self._acquire_async(blocks=0)

    def _acquire(self, blocks: int) -> Lock:
        self._notices.check(may_be_async=False)
        outcomes: queue.SimpleQueue[Event] = queue.SimpleQueue()

        def receive(event: Event) -> None:
            if event.kind in (_library.GRANTED, _library.FAILED, OVER):
                outcomes.put(event)
            self._notice(event, _callbacks.in_thread)

        with self._requesting(blocks, is_async=False) as turn:
            turn.wait(self._wait_ms)
            self._begin(receive, turn)
            self._take(self._outcome_at_hand() or outcomes.get())
        return self

    async def _acquire_async(self, blocks: int) -> Lock:
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[Event] = loop.create_future()

        def receive(event: Event) -> None:
            if event.kind == _library.ROLL_CALL:
                _library.progress(event.source)  # The loop runs, so this standby could take over.
            elif not outcome.done():
                outcome.set_result(event)
            elif event.source in (0, self._handle.value):
                self._notice(event, _callbacks.on_running_loop)
                if self._block is not None and event.kind in (OVER, _library.LOST):
                    self._block.cancel()

        def receive_without_loop(event: Event) -> None:
            if not turn.is_first():
                return
            if self._is_acquired:
                self._notice(event, _callbacks.in_thread)
            else:
                give_back(self._handle.value)
                turn.leave()

        def pass_to_loop(event: Event) -> None:
            on_loop(loop, receive, lambda: receive_without_loop(event))(event)

        with self._requesting(blocks, is_async=True) as turn:
            await turn.wait_async(self._wait_ms)
            self._begin(pass_to_loop, turn, is_async=True)
            self._take(await outcome)
        return self

    def release(self) -> None:
        """Gives the lock back. Raises LockLost if it had been lost before."""
        with self._releasing() as handle:
            if not self._is_plainly_held(handle):
                return _waiting.wait(lambda: _release(handle))
            with _confirming(handle):
                self._call(None, _library.begin_release, handle).wait(_CONFIRMATION_MS / 1000)

    async def release_async(self) -> None:
        """Like `release`."""
        with self._releasing() as handle:
            if not self._is_plainly_held(handle):
                return await _waiting.wait_async(lambda: _release(handle))
            with _confirming(handle):
                release = self._call(None, _library.begin_release, handle)
                await release.wait_async(_CONFIRMATION_MS / 1000)

    def abandon(self) -> None:
        """Gives the lock up after its work has failed, so that its lock-delay follows.

        If another thread has checked the lock and may still run, the lock passes on only when that
        thread has stopped, or after the `ttl`. A `with` block does all this itself after an exception.

        A thread has stopped once its next check has failed, or once it or its pool's task has ended.
        Reading the token counts as a check.
        """
        users = self._users  # Another thread may acquire this object at once.
        with self._releasing(is_abandoned=True) as handle:
            end_after_threads(self._dispatcher, handle, users, abandon)

    @property
    def token(self) -> int:
        """The fencing token, which rises with each grant of the key.

        Pass it to what the lock protects: that must refuse tokens lower than the highest that it has seen.
        """
        if self._is_acquired:
            self._users.note_check(is_held=True)
        return self._token

    @property
    def remaining(self) -> float:
        """For how many seconds the lock is held if it is not renewed again; 0 if it is lost."""
        self._note_use()
        nanoseconds: int = _library.remaining_ns(self._handle)
        if nanoseconds == 0:
            self._users.note_check(is_held=False)
        return nanoseconds / 1e9

    def check(self) -> None:
        """Raises LockLost if the lock is lost. Costs a few microseconds."""
        self._note_use()
        try:
            check_handle(self._handle.value)
        except LockLost:
            self._users.note_check(is_held=False)
            raise

    def progress(self) -> None:
        """Reports that the work is not stuck; see `progress_timeout` of `Client.lock`."""
        _library.progress(self._handle)

    @property
    def wanted(self) -> bool:
        """Whether a lock that is kept between uses should be released.

        That is so once another request waits for the key, or a client has asked for a release; also
        if the lock has ended or its key cannot be watched. The first use begins to listen, and soon
        finds those who came earlier. Requests with `wait=0` are not noticed.
        """
        return bool(_library.wanted(self._handle))

    def wait_wanted(self, timeout: float | None = None) -> bool:
        """Waits until somebody wants the lock. Returns False if `timeout` seconds pass first.

        Raises LockLost if the lock has ended, and another Error if its key cannot be watched.
        """
        seconds, handle = _seconds(timeout), self._handle.value
        woken: queue.SimpleQueue[None] = queue.SimpleQueue()
        with self._listening(lambda: woken.put(None)), contextlib.suppress(queue.Empty):
            if not self._is_wanted(handle):
                woken.get(timeout=seconds)
        return self._is_wanted(handle)

    async def wait_wanted_async(self, timeout: float | None = None) -> bool:
        """Like `wait_wanted`."""
        seconds, handle = _seconds(timeout), self._handle.value
        woken = asyncio.Event()
        wake = on_loop(asyncio.get_running_loop(), woken.set)
        with self._listening(wake), contextlib.suppress(asyncio.TimeoutError):
            if not self._is_wanted(handle):
                await asyncio.wait_for(woken.wait(), seconds)
        return self._is_wanted(handle)

    def set_value(self, value: str | bytes) -> None:
        """Replaces the value that others see, at most 4,096 bytes.

        A lock's changes are sent one at a time. Those beyond 16, and those that are left at the
        release, raise Unavailable.
        """
        self._set_value(value).wait()

    async def set_value_async(self, value: str | bytes) -> None:
        """Like `set_value`."""
        await self._set_value(value).wait_async()

    def slots(self) -> list[int]:
        """Which of a semaphore's permits these are, from 0 on. A resource fences slot by slot."""
        return self._call(_slots, _library.begin_grant_of, self._handle, 0).wait()

    async def slots_async(self) -> list[int]:
        """Like `slots`."""
        return await self._call(_slots, _library.begin_grant_of, self._handle, 0).wait_async()

    def position(self) -> Position | None:
        """Where another thread or task waits for this Lock; None if it is not in the queue."""
        with _unless_not_queued():
            return self._call(_position, _library.begin_position, self._handle).wait()
        return None

    async def position_async(self) -> Position | None:
        """Like `position`."""
        with _unless_not_queued():
            return await self._call(_position, _library.begin_position, self._handle).wait_async()
        return None

    def __enter__(self) -> Lock:
        return self._acquire(blocks=1)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            with self._ending_block():
                if not self._abandons(error):
                    self.release()
        except Error as loss:
            _report(loss, error)

    async def __aenter__(self) -> Lock:
        check_entry(self.key, Lock.__aenter__)
        await self._acquire_async(blocks=1)
        self._block = Block(self.key)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        block, self._block = self._block, None
        was_cancelled = block is not None and block.leave(error)
        try:
            with self._ending_block():
                if not self._abandons(error, may_wait=was_cancelled):
                    await self.release_async()
        except Error as loss:
            _report(loss, None if was_cancelled else error)
        if block is not None and kind is None:
            block.check()

    def _note_use(self) -> None:
        self._users.note_check(is_held=True)
        block = self._block
        if block is not None:
            block.check()

    @contextlib.contextmanager
    def _ending_block(self) -> Iterator[None]:
        # `ExitStack.push` ends a block that it has not begun.
        own = [turn for turn in self._turns[:1] if turn.blocks > 0]
        try:
            yield
        finally:
            for turn in own:
                turn.blocks -= 1
                turn.leave_if_done()

    def _abandons(self, error: BaseException | None, *, may_wait: bool = False) -> bool:
        """Abandons the lock unless a release would do. Returns whether it is abandoned; raises if it was lost."""
        if not (self._is_acquired and is_failure(error)):
            return self._is_abandoned
        must_hurry = is_cancellation(error) and not may_wait
        if must_hurry or self._options.lock_delay_ms > 0 or self._users.has_thread_in_step():
            try:
                check_handle(self._handle.value)
                if self._handle.value in _outlasting:
                    raise _lost(_library.error_of(_SESSION_CLOSED))
            finally:
                self.abandon()
        else:
            _library.note_failure(self._handle, True)
        return self._is_abandoned

    @contextlib.contextmanager
    def _listening(self, wake: Callable[[], object]) -> Iterator[None]:
        self._listeners.append(wake)
        try:
            yield
        finally:
            self._listeners.remove(wake)

    def _wake_listeners(self) -> None:
        for wake in self._listeners.copy():
            wake()

    def _is_wanted(self, handle: int) -> bool:
        if not self._is_acquired or handle != self._handle.value:
            raise LockLost("this Lock is not acquired", _NOT_OWNER)
        try:
            _library.wait_wanted(handle, 0)
        except Error as error:
            if error.code == _PENDING:
                return False
            check_handle(handle)
            raise
        return True

    def _call[Result](self, read: Callable[..., Result] | None, *request: Any) -> Call[Result]:
        return Call(self._dispatcher, read, *request)

    def _set_value(self, value: str | bytes) -> Call[None]:
        encoded = _arguments.data("value", value)
        return self._call(None, _library.begin_set_value, self._handle, encoded, len(encoded))

    def _is_plainly_held(self, handle: int) -> bool:
        """Whether a release can be a call: the lock is not lost, and its client still has events."""
        return not self._dispatcher.is_closing and _library.remaining_ns(handle) > 0

    def _outcome_at_hand(self) -> Event | None:
        """Waits briefly in C, which saves a free key the hop through the dispatcher's thread."""
        if _waiting.is_green():
            return None
        try:
            _library.wait(self._handle, _waiting.DEAF_MS)
        except Error as error:
            # The dispatcher reports these: it has taken the failure, or the client is closed.
            is_reported = error.code in (_PENDING, _BAD_HANDLE, _CANCELLED)
            return None if is_reported else Event(_library.FAILED, error=error)
        return Event(_library.GRANTED, token=_library.token(self._handle))

    def _notice(self, event: Event, run: Callable[..., object]) -> None:
        """Handles news of a held lock. `run` gets a callback and its arguments."""
        on_risk, on_lost, on_release_request, on_wanted = self._notices
        if event.kind in (_library.WANTED, _library.LOST, OVER):
            self._wake_listeners()
        if event.kind in (_library.AT_RISK, _library.SAFE, _library.LOST):
            self.at_risk = event.kind == _library.AT_RISK
        if event.kind == _library.AT_RISK and on_risk is not None:
            run(on_risk, self)
        elif event.kind == _library.LOST and on_lost is not None:
            run(on_lost, self)
        elif event.kind == _library.WANTED and on_wanted is not None:
            run(on_wanted, self)
        elif event.kind == _library.RELEASE_REQUESTED and on_release_request is not None:
            who, why = event.label.decode(errors="replace"), event.value.decode(errors="replace")
            run(on_release_request, self, ReleaseRequest(who, why, event.within_ms / 1000))

    @contextlib.contextmanager
    def _requesting(self, blocks: int, *, is_async: bool) -> Iterator[Turn]:
        """If the block fails, gives back what was requested, whether or not it was granted."""
        turn = Turn.of_caller(self._turns, self._dispatcher, is_async=is_async)
        try:
            turn.blocks += blocks
            yield turn
        except BaseException as error:
            turn.blocks -= blocks
            if turn.is_first():
                give_back(turn.handle.value)
                self._vacate(turn)
            else:
                turn.leave()
            if isinstance(error, LockLost) and self._dispatcher.is_closing:
                raise _library.error_of(_BAD_HANDLE) from None  # It has crossed the close.
            raise

    @contextlib.contextmanager
    def _releasing(self, *, is_abandoned: bool = False) -> Iterator[int]:
        """Yields the handle that the block must release."""
        if not self._is_acquired:
            raise RuntimeError("this Lock is not acquired")
        handle, turn = self._handle.value, self._turns[0]
        self._is_abandoned = is_abandoned
        try:
            if is_abandoned:
                self._handle = ctypes.c_uint64()  # The handle may stay valid, but checks must fail.
            self._vacate(turn)
            yield handle
        except BaseException:
            give_back(handle)  # The release may not have begun: no thread, or Ctrl-C.
            raise

    def _begin(self, receiver: Receiver, turn: Turn, *, is_async: bool = False) -> None:
        options = self._options
        self._handle = turn.handle = ctypes.c_uint64()
        options.user, options.roll_calls = self._dispatcher.add(receiver), is_async
        _library.begin(self._pool, self._key, turn.wait_ms, options, self._handle)

    def _take(self, outcome: Event) -> None:
        """Reads the outcome of the request, and raises if it is not a lock that is held now."""
        if outcome.error is not None:
            raise outcome.error
        turn = self._turns[0]
        # Before the check, so that a close either knows of this user or makes the check fail.
        self._users = Users(turn.task, is_in_block=turn.blocks > 0)
        self._dispatcher.held[self._handle.value] = self._users
        check_handle(self._handle.value)
        self._token = outcome.token
        self.floor = _library.floor(self._handle)
        self._is_acquired, self._is_abandoned = True, False
        if self._notices.on_wanted is not None:
            _library.wanted(self._handle)  # Begins to listen.

    def _vacate(self, turn: Turn) -> None:
        """Makes this object free for another use."""
        self._is_acquired = self.at_risk = False
        self._dispatcher.held.pop(turn.handle.value, None)
        self._wake_listeners()
        self._dispatcher.remove(self._options.user)
        turn.is_busy = False
        turn.leave_if_done()


def _seconds(timeout: float | None) -> float | None:
    if timeout is None:
        return None
    return min(_arguments.milliseconds("timeout", timeout) / 1000, threading.TIMEOUT_MAX / 2)


def _slots(answer: _library.AnswerReport) -> list[int]:
    grant = answer.grant.contents
    return list(grant.slots[: grant.slots_len])


def _position(answer: _library.AnswerReport) -> Position:
    return Position(answer.ahead, answer.waiters)


@contextlib.contextmanager
def _unless_not_queued() -> Iterator[None]:
    try:
        yield
    except Error as error:
        if error.code not in (_NOT_QUEUED, _BAD_HANDLE):
            raise


@contextlib.contextmanager
def _confirming(handle: int) -> Iterator[None]:
    """Judges the failure of a release that was begun while the lock was held."""
    try:
        yield
    except Unavailable:
        pass  # The library keeps trying, and at worst the lease runs out.
    except Error as error:
        # If the release has not begun, the lock is still there. A close confirms one that has.
        if _library.token(handle):
            _release(handle)
        elif error.code != _BAD_HANDLE:
            raise _lost(error) from None


def check_handle(handle: int) -> None:
    """Raises LockLost unless the lock is held."""
    if _library.remaining_ns(handle) > 0:
        return
    try:
        _library.wait(handle, 0)
    except Error as error:
        raise _lost(error) from None
    raise _library.error_of(_EXPIRED)


def prepare_close(dispatcher: Dispatcher, closer: Closer) -> None:
    """Gives back the locks that nobody uses, and keeps the close from freeing the others."""
    dispatcher.is_closing = True
    for handle, users in dispatcher.held.copy().items():
        if users.may_work_after(closer):
            _outlasting.add(handle)
            _library.outlast_close(handle)
        elif users.is_in_block or closer.has_failed:
            abandon(handle)
        else:
            give_back(handle)


def give_back(handle: int) -> None:
    """Releases without waiting, unless that was done before."""
    _end(handle, lambda: _library.release(handle, 0))


def abandon(handle: int) -> None:
    """Like `give_back`, for interrupted work."""
    _end(handle, lambda: _library.abandon(handle))


def _end(handle: int, end: Callable[[], None]) -> None:
    with contextlib.suppress(Error):
        if handle in _outlasting and _library.remaining_ns(handle) == 0:
            _waiting.start_before_exit(functools.partial(_release, handle))
        else:
            _outlasting.discard(handle)
            end()


def _report(loss: Error, error: BaseException | None) -> None:
    """Raises the loss, unless the block has an exception of its own, which then names it."""
    if error is not None and isinstance(loss, Inherited):
        return  # A forked child leaves its parent's block.
    if error is None or not is_failure(error):
        raise loss
    if not isinstance(error, LockLost):
        error.add_note(f"The lock had been lost: {loss.text}")


def _lost(error: Error) -> LockLost:
    return (Inherited if error.code == _FORKED else LockLost)(error.text, error.code)


def _release(handle: int) -> None:
    lost = None
    try:
        check_handle(handle)
    except LockLost as error:
        lost = error  # Says more than the release will.
    if lost is None and handle in _outlasting:
        # The close has stopped the work a moment before it ends the hold.
        abandon(handle)
        raise _lost(_library.error_of(_SESSION_CLOSED))
    try:
        with _waiting.delaying_exit() if handle in _outlasting else contextlib.nullcontext():
            _outlasting.discard(handle)
            _library.release(handle, _CONFIRMATION_MS)
    except Unavailable:
        pass  # The library keeps trying, and at worst the lease runs out.
    except Error as error:
        lost = lost or _lost(error)
    if lost is not None:
        raise lost
