"""The queue of the threads and tasks that share one `Lock` object.

It has no mutex, which Ctrl-C or a fork could leave locked: each change is one operation on a list.
"""

import asyncio
import contextlib
import ctypes
import queue
import threading
import time
from collections.abc import Callable, Iterator

from . import _library
from ._events import Dispatcher, on_loop
from ._users import current_task

_HELD, _TIMED_OUT = 306, 317


class Turn:
    """One caller's place in the queue. The first in the queue may use the object.

    handle: the caller's request in the C library, or 0
    wait_ms: what is left of the caller's time limit
    blocks: the number of `with` blocks that the caller is in
    is_busy: whether the caller waits for the lock or holds it
    """

    def __init__(self, turns: list[Turn], dispatcher: Dispatcher) -> None:
        self.handle = ctypes.c_uint64()
        self.wait_ms = 0
        self.blocks = 0
        self.is_busy = False
        self._turns = turns
        self._dispatcher = dispatcher
        self._wake: Callable[[], object] = lambda: None
        self._thread = threading.current_thread()
        self.task = current_task()

    @classmethod
    def of_caller(cls, turns: list[Turn], dispatcher: Dispatcher, *, is_async: bool) -> Turn:
        """Returns a new turn, or the caller's own if it has released the lock inside its block."""
        new = cls(turns, dispatcher)
        if turns:
            dispatcher.check()
        for turn in turns[:1] if is_async else turns.copy():
            is_own = turn.task in (None, new.task)
            # A blocking call would also keep the other tasks of its thread from ending their turns.
            if turn._thread is new._thread and (is_own or not is_async):
                if turn.is_busy or not is_own:
                    raise RuntimeError("this Lock is in use by the caller, which would wait for itself")
                return turn
        return new

    def wait(self, wait_ms: int) -> None:
        """Waits until this turn is the first."""
        if self._join(wait_ms):
            return
        woken: queue.SimpleQueue[None] = queue.SimpleQueue()
        with self._waiting(lambda: woken.put(None)) as seconds, contextlib.suppress(queue.Empty):
            if not self.is_first():
                woken.get(timeout=seconds)

    async def wait_async(self, wait_ms: int) -> None:
        """Like `wait`."""
        if self._join(wait_ms):
            return
        loop, woken = asyncio.get_running_loop(), asyncio.Event()
        with self._waiting(on_loop(loop, woken.set, self.leave)) as seconds:
            if not self.is_first():
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(woken.wait(), seconds)

    def is_first(self) -> bool:
        """Whether the object is this caller's."""
        return self._turns[:1] == [self]

    def leave_if_done(self) -> None:
        """A block keeps its turn to its end, or it could check and release the next caller's lock."""
        if not self.is_busy and self.blocks == 0:
            self.leave()

    def leave(self) -> None:
        """Leaves the queue, and wakes whoever is first then."""
        with contextlib.suppress(ValueError):
            self._turns.remove(self)
        for first in self._turns[:1]:
            first._wake()

    def _join(self, wait_ms: int) -> bool:
        self.wait_ms, self.is_busy = wait_ms, True
        if not self.is_first():
            self._turns.append(self)
        return self.is_first()

    @contextlib.contextmanager
    def _waiting(self, wake: Callable[[], None]) -> Iterator[float | None]:
        """Yields how many seconds the block may wait for `wake`. Raises unless the turn has come."""
        if self.wait_ms == 0:
            raise _library.error_of(_HELD)
        is_limited, start = self.wait_ms != _library.FOREVER, time.monotonic()
        self._wake = wake
        number = self._dispatcher.add(lambda _: wake())  # Its only event is the client's end.
        try:
            yield min(self.wait_ms / 1000, threading.TIMEOUT_MAX / 2) if is_limited else None
        finally:
            self._wake = lambda: None
            self._dispatcher.remove(number)
        self._dispatcher.check()
        if is_limited:
            self.wait_ms -= int((time.monotonic() - start) * 1000)
        if not self.is_first() or (is_limited and self.wait_ms <= 0):
            raise _library.error_of(_TIMED_OUT)
