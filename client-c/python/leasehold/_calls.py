"""Requests other than those for a lock. The C library sends them, and no thread is started for one.

A thread waits for the answer in C. An event loop or a greenlet waits for its event instead.
"""

from __future__ import annotations

import asyncio
import ctypes
import queue
import time
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from . import _library, _waiting
from ._errors import Error
from ._events import Dispatcher, on_loop

Result = TypeVar("Result")

_DEADLINE, _PENDING = 408, 605
_Answer = ctypes.POINTER(_library.AnswerReport)


class Call(Generic[Result]):
    """A request that is not sent yet. If its caller stops waiting, it goes on.

    begin: a function of `_library`, whose first arguments follow
    read: copies the answer; None if the request is only confirmed
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        read: Callable[[_library.AnswerReport], Result] | None,
        begin: Callable[..., None],
        *arguments: object,
    ) -> None:
        self._dispatcher = dispatcher
        self._read = read
        self._begin = begin
        self._arguments = arguments
        self._handle = ctypes.c_uint64()

    def wait(self, seconds: float | None = None) -> Result:
        """Sends the request, and returns its result."""
        if self._dispatcher.is_green:
            return self._wait_for_event(seconds)
        end = None if seconds is None else time.monotonic() + seconds
        try:
            self._begin(*self._arguments, 0, self._handle)
            while True:
                try:
                    return self._take(_waiting.DEAF_MS)
                except Error as error:
                    if error.code != _PENDING:
                        raise
                if end is not None and time.monotonic() > end:
                    raise _library.error_of(_DEADLINE)
        finally:
            _library.call_end(self._handle, None)

    async def wait_async(self, seconds: float | None = None) -> Result:
        """Like `wait`."""
        loop = asyncio.get_running_loop()
        answered = loop.create_future()

        def wake(_event: object = None) -> None:
            if not answered.done():
                answered.set_result(None)

        number = self._dispatcher.add(on_loop(loop, wake))
        timer = None if seconds is None else loop.call_later(seconds, wake)
        try:
            self._begin(*self._arguments, number, self._handle)
            await answered
            return self._take_now()
        finally:
            if timer is not None:
                timer.cancel()
            self._end(number)

    def _wait_for_event(self, seconds: float | None) -> Result:
        events: queue.SimpleQueue[object] = queue.SimpleQueue()
        number = self._dispatcher.add(events.put)
        try:
            self._begin(*self._arguments, number, self._handle)
            events.get(timeout=seconds)
            return self._take_now()
        except queue.Empty:
            raise _library.error_of(_DEADLINE) from None
        finally:
            self._end(number)

    def _take_now(self) -> Result:
        try:
            return self._take(0)
        except Error as error:
            raise _library.error_of(_DEADLINE) if error.code == _PENDING else error from None

    def _take(self, timeout_ms: int) -> Any:
        if self._read is None:
            return _library.await_call(self._handle, timeout_ms, None)
        answer = _Answer()
        _library.await_call(self._handle, timeout_ms, answer)
        return self._read(answer.contents)

    def _end(self, number: int) -> None:
        self._dispatcher.remove(number)
        _library.call_end(self._handle, None)
