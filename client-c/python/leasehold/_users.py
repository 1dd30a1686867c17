"""Who relies on a granted lock. Neither a close nor a failure frees it under anybody but its own caller."""

import asyncio
import contextlib
import sys
import threading
from types import CodeType, FrameType
from typing import Any, NamedTuple

# The modules that run one task after the other on a thread.
_POOLS = ("threading", "concurrent.futures.", "multiprocessing.pool", "anyio.", "asgiref.")

type _Task = tuple[int, CodeType]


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


def _task_of(innermost: FrameType | None) -> _Task | None:
    """The outermost call of a thread that is no part of a pool. A reference to its frame would keep its variables alive."""
    task, frame = None, innermost
    while frame is not None:
        if not str(frame.f_globals.get("__name__")).startswith(_POOLS):
            task = id(frame), frame.f_code
        frame = frame.f_back
    return task


class Users:
    """The threads that have acquired or checked one lock, and the task that has acquired it.

    is_in_block: whether work certainly runs under it. A signal handler may close the client meanwhile.
    """

    def __init__(self, task: asyncio.Task[Any] | None, *, is_in_block: bool) -> None:
        self._acquirer = threading.get_ident()
        # The threads whose last check has succeeded, each with the task that it ran then, if that is known.
        self._in_step: dict[int, _Task | None] = {}
        self.is_in_block = is_in_block
        self._task = task

    def note_check(self, *, is_held: bool) -> None:
        """Call it with True before a check, and with False if that has failed."""
        thread = threading.get_ident()
        if not is_held:
            self._in_step.pop(thread, None)
        else:
            # The acquirer's own checks are the frequent ones, and it mostly ends the work itself.
            self._in_step[thread] = None if thread == self._acquirer else _task_of(sys._getframe())

    def has_thread_in_step(self) -> bool:
        """Whether another thread may still be in a step. One that is not is forgotten, and so is the caller."""
        self._in_step.pop(threading.get_ident(), None)
        if self._in_step:
            # In this order, a task that checks meanwhile is not taken for one that has ended.
            known, living, frames = self._in_step.copy(), _living_threads(), sys._current_frames()
            for thread, task in known.items():
                has_moved_on = task is not None and thread in frames and _task_of(frames[thread]) != task
                if (thread not in living or has_moved_on) and self._in_step.get(thread) is task:
                    self._in_step.pop(thread, None)
        return bool(self._in_step)

    def may_work_after(self, closer: Closer) -> bool:
        """Whether work may go on under the lock."""
        if not closer.other_threads.isdisjoint([self._acquirer, *self._in_step.copy()]):
            return True
        task = self._task
        has_other_task = task is not None and task is not closer.task and not task.done()
        return not closer.is_exiting and (self.is_in_block or has_other_task)
