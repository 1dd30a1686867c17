"""Opening and closing a client, which wait inside the C library, made so that the program goes on meanwhile.

Python handles signals on the main thread, and only while that runs Python code. So the main thread
does not wait in C for long: another one does that for it. The same goes for the event loops of asyncio
and gevent.
"""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import importlib
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

# For how long a thread waits in C at a time, where it handles no signal.
DEAF_MS = 10

# One entry for each call that gives locks back. Unlike a condition, a set works across gevent, signals and forks.
_before_exit: set[object] = set()
os.register_at_fork(after_in_child=_before_exit.clear)


def start[Result](
    call: Callable[[], Result], done: Callable[[Future[Result]], Any] = lambda _: None
) -> Future[Result]:
    """Runs a call on a thread of its own, and then `done` with its outcome."""
    future: Future[Result] = Future()
    future.add_done_callback(done)
    future.set_running_or_notify_cancel()  # From here on it cannot be cancelled.

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)

    # A signal can interrupt the start of a `threading.Thread` halfway, but not this.
    _thread.start_new_thread(run, ())
    return future


def wait[Result](call: Callable[[], Result]) -> Result:
    """Runs a call and waits for its result. If Ctrl-C ends the waiting, the call goes on."""
    if is_green():
        return _wait_green(call)
    if threading.current_thread() is threading.main_thread():
        # Unlike that of a future, its waiting can be interrupted at any moment.
        outcome: SimpleQueue[Future[Result]] = SimpleQueue()
        try:
            start(call, outcome.put)
        except RuntimeError:  # No thread can be started, for example because the program ends.
            return call()
        return outcome.get().result()
    return call()


async def wait_async[Result](call: Callable[[], Result]) -> Result:
    """Like `wait`. If the task is cancelled, the call goes on."""
    return await asyncio.wrap_future(start(call))


@contextlib.contextmanager
def delaying_exit() -> Iterator[None]:
    """Makes `wait_for_delayers` wait for the end of the block."""
    entry = object()
    try:
        _before_exit.add(entry)
        yield
    finally:
        _before_exit.discard(entry)


def start_before_exit(call: Callable[[], object]) -> None:
    """Like `start`, for a call that the end of the program waits for. Without a thread, it runs here."""
    delay = contextlib.ExitStack()
    delay.enter_context(delaying_exit())
    try:
        start(lambda: wait(call), lambda _: delay.close())
    except RuntimeError:
        with delay:
            call()


def wait_for_delayers(end: float) -> None:
    """Waits for the calls above, at most until this time of `time.monotonic`."""
    while _before_exit and time.monotonic() < end:
        time.sleep(0.001)


def is_green() -> bool:
    """Whether gevent has replaced threads by greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def until_readable(descriptor: int) -> None:
    """Lets other greenlets run until a descriptor can be read."""
    importlib.import_module("gevent.socket").wait_read(descriptor)


def _wait_green[Result](call: Callable[[], Result]) -> Result:
    """Uses a real thread outside gevent's pool, which is small and also resolves host names."""
    finished = importlib.import_module("gevent.event").Event()
    watcher = importlib.import_module("gevent").get_hub().loop.async_()
    results: list[Result] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(call())
        except BaseException as error:
            errors.append(error)
        watcher.send()

    def finish() -> None:  # Also runs if the waiting greenlet was killed.
        watcher.close()
        finished.set()

    watcher.start(finish)
    try:
        sys.modules["gevent.monkey"].get_original("_thread", "start_new_thread")(run, ())
    except RuntimeError:  # As in `wait`.
        run()
    finished.wait()
    if errors:
        raise errors.pop()
    return results[0]
