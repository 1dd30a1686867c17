"""Changes that others make, for `for` and `async for`."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import queue
from collections.abc import AsyncIterator, Callable, Iterator
from typing import NamedTuple

from . import _library
from ._errors import Closed, Error, TimedOut
from ._events import Dispatcher, Event, on_loop

# A loop that is this many events behind stops receiving, and continues where it stopped.
_BACKLOG = 1000
# Stands in a queue where that happened.
_PAUSED = Event(-1)
_TIMED_OUT, _FORKED = 317, 603


class Leader(NamedTuple):
    """Who leads an election."""

    value: bytes  # what the leader has given for others to see, such as its address
    token: int
    label: str  # of the leader's client; by default PROGRAM@HOST:PROCESS-ID


class Change(NamedTuple):
    """What happened to a key. `kind` is one of:

    held: `key` is held under `token`, or has a new `value`
    ended: the hold of `key` under `token` ended; `code` is 0 if it was released, else the reason
    reset: forget the holders in `shard`; those of now follow as `held`
    complete: these were all; changes in `shard` follow
    stale: changes may be late from here on
    fresh: everything up to now was reported

    A later watch continues after a change whose `cursor` is not empty.
    """

    kind: str
    key: str
    token: int
    value: bytes
    label: str
    shard: int
    code: int
    cursor: bytes


_KINDS = {
    _library.RESET: "reset",
    _library.COMPLETE: "complete",
    _library.HELD: "held",
    _library.ENDED: "ended",
    _library.STALE: "stale",
    _library.FRESH: "fresh",
}


def leader_of(event: Event) -> Leader | None:
    """What an observer is told."""
    if event.kind != _library.LEADER:
        return None
    return Leader(event.value, event.token, event.label.decode(errors="replace"))


def change_of(event: Event) -> Change:
    """What a watch is told."""
    key, label = event.key.decode(errors="replace"), event.label.decode(errors="replace")
    kind = _KINDS.get(event.kind, "unknown")
    return Change(kind, key, event.token, event.value, label, event.shard, event.code, event.cursor)


# Starts a watch after a cursor, for a receiver's number, and writes its handle.
Begin = Callable[[bytes, int, ctypes.c_uint64], None]
class Stream[Item](_library.HasHandle):
    """What `Client.observe` and `Client.watch` return. Each loop over it begins a new watch."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        begin: Begin,
        cursor: bytes,
        read: Callable[[Event], Item],
        timeout: float | None = None,
    ) -> None:
        self._timeout = timeout
        self._dispatcher = dispatcher
        self._begin = begin
        self._cursor = cursor
        self._read = read

    def __iter__(self) -> Iterator[Item]:
        watch = _Watch(self._dispatcher, self._begin, self._cursor, lambda: None)
        process = os.getpid()
        try:
            while True:
                if os.getpid() != process:
                    raise Closed("this watch belongs to the parent process", _FORKED)
                try:
                    event = watch.events.get(timeout=self._timeout)
                except queue.Empty:
                    raise self._timed_out() from None
                if watch.accept(event):
                    yield self._read(event)
        finally:
            watch.end()

    async def __aiter__(self) -> AsyncIterator[Item]:
        arrived = asyncio.Event()
        notify = on_loop(asyncio.get_running_loop(), arrived.set)
        watch = _Watch(self._dispatcher, self._begin, self._cursor, notify)
        try:
            while True:
                while watch.events.empty():
                    arrived.clear()
                    try:
                        await asyncio.wait_for(arrived.wait(), self._timeout)
                    except asyncio.TimeoutError:
                        raise self._timed_out() from None
                event = watch.events.get_nowait()
                if watch.accept(event):
                    yield self._read(event)
        finally:
            watch.end()

    def _timed_out(self) -> TimedOut:
        return TimedOut(f"timed_out: nothing was reported for {self._timeout} seconds", _TIMED_OUT)


class _Watch:
    """The events of one loop."""

    def __init__(
        self, dispatcher: Dispatcher, begin: Begin, cursor: bytes, notify: Callable[[], None]
    ) -> None:
        self.events: queue.SimpleQueue[Event] = queue.SimpleQueue()
        self._dispatcher = dispatcher
        self._begin = begin
        self._cursor = cursor
        self._notify = notify
        self._handle = ctypes.c_uint64()
        self._number = dispatcher.add(self._receive)
        try:
            self._continue()
        except BaseException:
            dispatcher.remove(self._number)
            raise

    def _continue(self) -> None:
        self._begin(self._cursor, self._number, self._handle)

    def _receive(self, event: Event) -> None:
        self.events.put(event)
        # An election needs no cursor: it begins with who leads now.
        can_continue = bool(event.cursor) or event.kind < _library.RESET
        if self.events.qsize() >= _BACKLOG and can_continue:
            with contextlib.suppress(Error):
                _library.watch_end(event.source)
            self.events.put(_PAUSED)
        self._notify()

    def accept(self, event: Event) -> bool:
        """Returns whether the event is for the user."""
        if event.error is not None:
            raise event.error
        if event is _PAUSED:
            self._continue()
            return False
        self._cursor = event.cursor or self._cursor
        return True

    def end(self) -> None:
        self._dispatcher.remove(self._number)
        with contextlib.suppress(Error):
            _library.watch_end(self._handle)
