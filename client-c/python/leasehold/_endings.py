"""How a lock is given up after its work has failed."""

import contextlib
import os
import signal
import time
import traceback
from collections.abc import Callable

from . import _library, _waiting
from ._events import Dispatcher
from ._users import Users

# Seconds between two looks at the threads for which a lock is kept.
_LOOK_EVERY = 0.01
# No lock is valid for longer than this many seconds without a renewal.
_TTL_MAX = 600

# By its handle, each lock that is kept for other threads, with what ends it.
_kept: dict[int, tuple[Users, Callable[[], None]]] = {}
os.register_at_fork(after_in_child=_kept.clear)


def is_failure(error: BaseException | None) -> bool:
    """Whether work that ends with `error` has not succeeded."""
    if isinstance(error, SystemExit):
        return error.code not in (None, 0) or _is_from_signal_handler(error)
    return error is not None


def is_cancellation(error: BaseException | None) -> bool:
    """Whether `error` ends a task or a greenlet, which must then wait for nothing."""
    return error is not None and not isinstance(error, (Exception, SystemExit, KeyboardInterrupt, GeneratorExit))


def _is_from_signal_handler(error: BaseException) -> bool:
    """Such an exit cuts a step short, whatever its code."""
    stop_signals = signal.SIGTERM, signal.SIGINT, signal.SIGHUP
    handlers = [getattr(signal.getsignal(number), "__code__", None) for number in stop_signals]
    return any(frame.f_code in handlers for frame, _ in traceback.walk_tb(error.__traceback__))


def end_after_threads(dispatcher: Dispatcher, handle: int, users: Users, end: Callable[[int], None]) -> None:
    """Calls `end` once no other thread is in a step, or the time that they were promised is over. Does not wait.

    Their checks must fail from now on. Until then, a close treats the lock as one in use.
    """

    def finish() -> None:
        dispatcher.held.pop(handle, None)
        end(handle)

    def wait() -> None:
        while users.has_thread_in_step() and time.monotonic() < promised_until:
            time.sleep(_LOOK_EVERY)
        _end_kept(handle)

    if not users.has_thread_in_step():
        finish()
        return
    # A lock that a close has ended is renewed no more, but `end` would still free it.
    promised_until = time.monotonic() + (_library.remaining_ns(handle) / 1e9 or _TTL_MAX)
    dispatcher.held[handle] = users
    _kept[handle] = users, finish
    # If no thread can be started, the program is ending, and its close takes over.
    with contextlib.suppress(RuntimeError):
        _waiting.start(wait)


def end_after_ended_threads() -> None:
    """Ends the locks whose threads have let go, before the end of the program overtakes the next look at them."""
    for handle, (users, _) in _kept.copy().items():
        if not users.has_thread_in_step():
            _end_kept(handle)


def _end_kept(handle: int) -> None:
    with _waiting.delaying_exit():
        if (kept := _kept.pop(handle, None)) is not None:
            kept[1]()
