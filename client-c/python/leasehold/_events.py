"""Events of a client, on their way from the C library to whoever waits for them.

Each client has a thread for them. On the main thread, Ctrl-C could interrupt the function that the
library calls back, and the event would be lost.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from . import _library, _waiting
from ._errors import Error
from ._users import Users

# The client is closed or broken; there are no further events.
OVER = 0
_FORKED = 603


class Event(NamedTuple):
    """A `leasehold_event` that Python owns. `error` says why something failed."""

    kind: int
    code: int = 0
    source: int = 0
    token: int = 0
    key: bytes = b""
    value: bytes = b""
    label: bytes = b""
    cursor: bytes = b""
    shard: int = 0
    error: Error | None = None
    within_ms: int = 0
    partition: int = 0


Receiver = Callable[[Event], None]

# Its receiver asks the library for the rest.
_ANSWERED = Event(_library.ANSWERED)


def on_loop(
    loop: asyncio.AbstractEventLoop,
    call: Callable[..., Any],
    closed: Callable[[], Any] = lambda: None,
) -> Callable[..., None]:
    """A function that other threads may call, and that runs on the event loop.

    closed: called instead if the loop is closed, so that nobody waits there
    """
    mailbox = _mailboxes.get(loop) or _mailboxes.setdefault(loop, _Mailbox())

    def schedule(*arguments: Any) -> None:
        if not mailbox.post(loop, call, arguments):
            closed()

    return schedule


class _Mailbox:
    """Calls on their way to an event loop. Waking the loop takes a system call, so they share one."""

    def __init__(self) -> None:
        self._calls: deque[tuple[Callable[..., Any], tuple[Any, ...]]] = deque()
        self._is_announced = False

    def post(self, loop: asyncio.AbstractEventLoop, call: Callable[..., Any], arguments: tuple[Any, ...]) -> bool:
        """Returns False if the loop is closed."""
        self._calls.append((call, arguments))
        try:
            if not self._is_announced or loop.is_closed():
                self._is_announced = True
                loop.call_soon_threadsafe(self._deliver, loop)
        except RuntimeError:
            self._calls.clear()
            return False
        return True

    def _deliver(self, loop: asyncio.AbstractEventLoop) -> None:
        # First, so that a call that is posted meanwhile is either found here or announced.
        self._is_announced = False
        while self._calls:
            call, arguments = self._calls.popleft()
            loop.call_soon(call, *arguments)


_mailboxes: WeakKeyDictionary[asyncio.AbstractEventLoop, _Mailbox] = WeakKeyDictionary()


class Dispatcher:
    """Hands each event to its receiver, which must return soon and never raise."""

    def __init__(self, client: int) -> None:
        self._client = client
        self._numbers = itertools.count(1)
        self._receivers: dict[int, Receiver] = {}
        # The granted locks and partitions, by their handles.
        self.held: dict[int, Users] = {}
        self.is_closing = False
        self._end: Event | None = None
        self._process = os.getpid()
        # Under gevent the thread is a greenlet, which must not wait inside the library. It waits for
        # a copy of the descriptor, because closing the client closes the original.
        self.is_green = _waiting.is_green()
        self._descriptor = os.dup(_library.fd(client)) if self.is_green else None
        self._thread = threading.Thread(target=self._run, name="leasehold-events", daemon=True)
        self._thread.start()

    def add(self, receiver: Receiver) -> int:
        """Returns the number that the library must be given as `user`."""
        number = next(self._numbers)
        self._receivers[number] = receiver
        if self._end is not None:
            receiver(self._end)  # The thread may have ended without knowing this one.
        return number

    def remove(self, number: int) -> None:
        """Events with this number are ignored from now on."""
        self._receivers.pop(number, None)

    def check(self) -> None:
        """Raises if no further events can come."""
        if self._process != os.getpid():
            raise _library.error_of(_FORKED)
        if self._end is not None:
            raise _library.error_of(self._end.code)

    def join(self) -> None:
        """Waits for the thread, which ends when the client has been closed."""
        if self._process == os.getpid():
            self._thread.join()

    def _run(self) -> None:
        handler = _library.Handler(self._receive)
        if self._descriptor is None:  # A greenlet would move the program's own thread.
            _library.place_thread(self._client)
        try:
            while self._descriptor is None:
                _library.dispatch(self._client, _library.FOREVER, handler, None)
            while True:
                _waiting.until_readable(self._descriptor)
                _library.dispatch(self._client, 0, handler, None)
        except Error as error:
            if self._descriptor is not None:
                os.close(self._descriptor)
            self._end = Event(OVER, error.code, error=error)
            for receiver in list(self._receivers.values()):
                receiver(self._end)

    def _receive(self, pointer: Any, _context: Any) -> None:
        report = pointer.contents
        receiver = self._receivers.get(report.user)
        if receiver is not None:
            receiver(_ANSWERED if report.kind == _library.ANSWERED else _copy(report))


def _copy(report: _library.EventReport) -> Event:
    return Event(
        report.kind,
        report.code,
        report.source,
        report.token,
        _library.copy(report.key, report.key_len),
        _library.copy(report.value, report.value_len),
        _library.copy(report.label, report.label_len),
        _library.copy(report.cursor, report.cursor_len),
        report.shard,
        _error_in(report),
        report.within_ms,
        report.partition,
    )


def _error_in(report: _library.EventReport) -> Error | None:
    if report.kind == _library.WATCH_FAILED:
        return _library.error_of(report.code)
    if report.kind == _library.FAILED:
        try:
            _library.wait(report.source, 0)  # It has failed, so this says why.
        except Error as error:
            return error
    return None
