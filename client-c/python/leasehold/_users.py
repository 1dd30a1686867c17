"""Who relies on a granted lock. Neither a close nor a failure frees it under anybody but its own caller."""

import asyncio
import contextlib
import sys
import threading
from types import FrameType
from typing import Any, NamedTuple


def current_task() -> asyncio.Task[Any] | None:
    """The calling task; None if no event loop runs."""
    with contextlib.suppress(RuntimeError):
        return asyncio.current_task()
    return None


class Closer(NamedTuple):
    """The caller of a close. When the program ends, the main thread and its tasks do no more work."""

    other_threads: frozenset[int | None]
    task: asyncio.Task[Any] | None
    is_exiting: bool
    has_failed: bool

    @classmethod
    def here(cls, *, is_exiting: bool = False, has_failed: bool = False) -> Closer:
        return cls(_living_threads() - {threading.get_ident()}, current_task(), is_exiting, has_failed)


def _living_threads() -> frozenset[int | None]:
    return frozenset(thread.ident for thread in threading.enumerate())


def _is_between_tasks(innermost: FrameType | None) -> bool:
    """Whether a thread belongs to a ThreadPoolExecutor, as under `asyncio.to_thread`, and runs no task."""
    if innermost is None:
        return False
    place = innermost.f_globals.get("__name__"), innermost.f_code.co_name
    return place == ("concurrent.futures.thread", "_worker")


class Users:
    """The threads that have acquired or checked one lock, and the task that has acquired it.

    is_in_block: whether work certainly runs under it. A signal handler may close the client meanwhile.
    """

    def __init__(self, task: asyncio.Task[Any] | None, *, is_in_block: bool) -> None:
        self._acquirer = threading.get_ident()
        # The threads that may be in a step: their last check has succeeded.
        self._in_step: set[int] = set()
        self.is_in_block = is_in_block
        self._task = task

    def note_check(self, *, is_held: bool) -> None:
        """Call it with True before a check, and with False if that has failed."""
        (self._in_step.add if is_held else self._in_step.discard)(threading.get_ident())

    def has_thread_in_step(self) -> bool:
        """Whether another thread may still be in a step. One that is not is forgotten, and so is the caller."""
        self._in_step.discard(threading.get_ident())
        if self._in_step:
            living, frames = _living_threads(), sys._current_frames()
            for thread in self._in_step.copy():
                if thread not in living or _is_between_tasks(frames.get(thread)):
                    self._in_step.discard(thread)
        return bool(self._in_step)

    def may_work_after(self, closer: Closer) -> bool:
        """Whether work may go on under the lock."""
        if not closer.other_threads.isdisjoint(self._in_step | {self._acquirer}):
            return True
        task = self._task
        has_other_task = task is not None and task is not closer.task and not task.done()
        return not closer.is_exiting and (self.is_in_block or has_other_task)
