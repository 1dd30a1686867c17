"""The inside of an `async with`, which is cancelled when its lock is lost.

Only a task can be cancelled. So a block that outlives the task that has entered it is refused.
"""

import asyncio
from collections.abc import Callable
from typing import Any


def check_entry(key: str, entering: Callable[..., object]) -> None:
    """Raises RuntimeError if the present task consists of `entering` alone, and so ends as the block begins."""
    task = asyncio.current_task()
    if getattr(task and task.get_coro(), "cr_code", None) is entering.__code__:
        raise _refusal(key)


def _refusal(key: str) -> RuntimeError:
    return RuntimeError(
        f"`async with` for the lock {key!r} is entered by a task that ends before the block does, so a "
        "loss could not stop the work. Enter it in the task that does the work, with `wait=` for a time "
        "limit. To pass a lock between tasks, use `acquire_async` and `on_lost`."
    )


class Block:
    """Belongs to the task that has entered it.

    As in `asyncio.timeout`, a cancellation by somebody else stays one.
    """

    def __init__(self, key: str) -> None:
        self._key = key
        task = asyncio.current_task()
        assert task is not None, "only a task can await a lock"
        self._task = task
        self._cancelling = task.cancelling()
        self._was_cancelled = False
        self._task.add_done_callback(self._report_escape)

    def cancel(self) -> None:
        """Stops the work."""
        if not self._was_cancelled:
            # The reader of a generator sees this, if it is outside the block just now.
            self._was_cancelled = self._task.cancel(f"the lock {self._key!r} was lost")

    def check(self) -> None:
        """Raises RuntimeError if the block has outlived its task."""
        if self._task.done() and not self._task.cancelled():
            raise _refusal(self._key)

    def leave(self, error: BaseException | None) -> bool:
        """Returns whether the block has ended because its lock was lost."""
        self._task.remove_done_callback(self._report_escape)
        if not self._was_cancelled:
            return False
        others = self._task.uncancel()
        return others <= self._cancelling and isinstance(error, asyncio.CancelledError)

    def _report_escape(self, _task: asyncio.Task[Any]) -> None:
        self.check()  # The event loop logs it.
