"""Who relies on a granted lock. A close frees it only if nobody but its own caller does."""

import asyncio
import contextlib
import threading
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

    @classmethod
    def here(cls, *, is_exiting: bool = False) -> Closer:
        living = frozenset(thread.ident for thread in threading.enumerate())
        return cls(living - {threading.get_ident()}, current_task(), is_exiting)


class Users:
    """The threads that have acquired or checked one lock, and the task that has acquired it.

    is_in_block: whether work certainly runs under it. A signal handler may close the client meanwhile.
    """

    def __init__(self, task: asyncio.Task[Any] | None, *, is_in_block: bool) -> None:
        self.threads = {threading.get_ident()}
        self.is_in_block = is_in_block
        self._task = task

    def may_work_after(self, closer: Closer) -> bool:
        """Whether work may go on under the lock."""
        if not closer.other_threads.isdisjoint(self.threads.copy()):
            return True
        task = self._task
        has_other_task = task is not None and task is not closer.task and not task.done()
        return not closer.is_exiting and (self.is_in_block or has_other_task)
