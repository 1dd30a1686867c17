"""Requests other than those for a lock. The C library sends them, and no thread is started for one.

A thread waits for the answer in C, and an event loop waits for its event. Only gevent needs a thread.
"""

import asyncio
import ctypes
import math
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, cast

from . import _library, _waiting
from ._errors import Error
from ._events import Dispatcher, Event, on_loop
from ._keys import Key, keys_of

_DEADLINE, _PENDING = 408, 605
_Answer = ctypes.POINTER(_library.AnswerReport)


def _unanswered(code: int) -> Error:
    """The request goes on, so it may still take effect."""
    error = _library.error_of(code)
    error.applied = None
    return error


class Call[Result]:
    """A request that is not sent yet. If its caller stops waiting, it goes on.

    begin: a function of `_library`, whose first arguments follow
    read: copies the answer; None if the request is only confirmed
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        read: Callable[[_library.AnswerReport], Any] | None,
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
        if _waiting.is_green():
            return _waiting.wait(lambda: self._wait(seconds, hears_signals=False))
        return self._wait(seconds, hears_signals=threading.current_thread() is threading.main_thread())

    def _wait(self, seconds: float | None, *, hears_signals: bool) -> Result:
        whole_ms = _library.FOREVER if seconds is None else math.ceil(seconds * 1000)
        end = None if seconds is None else time.monotonic() + seconds
        try:
            self._begin(*self._arguments, 0, self._handle)
            while True:
                try:
                    return self._finish(self._take(_waiting.DEAF_MS if hears_signals else whole_ms))
                except Error as error:
                    if error.code != _PENDING:
                        raise
                if end is not None and (not hears_signals or time.monotonic() > end):
                    raise _unanswered(_DEADLINE)
        finally:
            _library.call_end(self._handle, None)

    async def wait_async(self, seconds: float | None = None) -> Result:
        """Like `wait`."""
        loop = asyncio.get_running_loop()
        # Its result is the error code for a call without an answer: a closing client stops its
        # events a moment before it fails its open calls.
        woken: asyncio.Future[int] = loop.create_future()

        def wake(event: Event | None = None) -> None:
            if not woken.done():
                woken.set_result(_DEADLINE if event is None else event.code)

        number = self._dispatcher.add(on_loop(loop, wake))
        timer = None if seconds is None else loop.call_later(seconds, wake)
        try:
            self._begin(*self._arguments, number, self._handle)
            return await self._finish_async(self._take_now(await woken))
        finally:
            if timer is not None:
                timer.cancel()
            self._end(number)

    def _finish(self, read: Any) -> Result:
        return cast("Result", read)

    async def _finish_async(self, read: Any) -> Result:
        return self._finish(read)

    def _take_now(self, code_if_unanswered: int) -> Any:
        try:
            return self._take(0)
        except Error as error:
            raise _unanswered(code_if_unanswered) if error.code == _PENDING else error from None

    def _take(self, timeout_ms: int) -> Any:
        if self._read is None:
            return _library.await_call(self._handle, timeout_ms, None)
        answer = _Answer()
        _library.await_call(self._handle, timeout_ms, answer)
        return self._read(answer.contents)

    def _end(self, number: int) -> None:
        self._dispatcher.remove(number)
        _library.call_end(self._handle, None)


class Reading(Call[list[Key]]):
    """A call whose answer has keys. An event loop goes on between their pieces."""

    def __init__(self, dispatcher: Dispatcher, begin: Callable[..., None], *arguments: object) -> None:
        super().__init__(dispatcher, keys_of, begin, *arguments)

    def _finish(self, read: Iterator[list[Key]]) -> list[Key]:
        return [key for piece in read for key in piece]

    async def _finish_async(self, read: Iterator[list[Key]]) -> list[Key]:
        keys = next(read, [])
        for piece in read:
            keys += piece
            await asyncio.sleep(0)
        return keys
