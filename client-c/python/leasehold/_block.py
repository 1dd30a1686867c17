"""The inside of an `async with`, which is cancelled when its lock is lost."""

from __future__ import annotations

import asyncio
import gc
import inspect
import warnings
from collections.abc import Iterator
from types import FrameType
from typing import Any

_ADVICE = "Enter and leave the block in one task, or call check() before each step of the work"


class Block:
    """Belongs to the task that has entered it, unless it lies in a generator that another task runs.

    As in `asyncio.timeout`, a cancellation by somebody else stays one. Before Python 3.11 a task
    cannot tell two cancellations apart; then the loss of the lock is reported.
    """

    def __init__(self, key: str) -> None:
        self._key = key
        task = asyncio.current_task()
        assert task is not None, "only a task can await a lock"
        self._task = task
        self._cancelling = getattr(self._task, "cancelling", lambda: 0)()
        self._is_lost = False
        self._was_cancelled = False
        self._generators = list(_calling_generators())
        self._task.add_done_callback(self._warn_of_move)

    def cancel(self) -> None:
        """Stops the work, or logs that it cannot."""
        if self._is_lost:
            return
        self._is_lost = True
        worker = _task_inside(self._generators)
        if worker is None and self._task.done():
            self._report(f"its work cannot be stopped. {_ADVICE}")
            return
        if worker is None and self._generators:
            # The cancellation will not pass through the block, so nothing turns it into LockLost.
            self._report("its generator rests at a `yield`, so the task that began it is cancelled")
        if worker is not None and worker is not self._task:
            self._task.remove_done_callback(self._warn_of_move)
            self._task, self._cancelling = worker, 0
        self._was_cancelled = True
        self._task.cancel()

    def leave(self, error: BaseException | None) -> bool:
        """Returns whether the block has ended because its lock was lost."""
        self._task.remove_done_callback(self._warn_of_move)
        if not self._was_cancelled:
            return False
        others = getattr(self._task, "uncancel", lambda: 0)()
        return others <= self._cancelling and isinstance(error, asyncio.CancelledError)

    def _report(self, consequence: str) -> None:
        text = f"the lock {self._key!r} is lost, and {consequence}"
        self._task.get_loop().call_exception_handler({"message": text})

    def _warn_of_move(self, task: asyncio.Task[Any]) -> None:
        # A cancelled task drops its generators, and nobody continues them.
        if not task.cancelled():
            text = (
                f"the task that entered `async with` for the lock {self._key!r} has ended inside "
                f"the block, so a loss of the lock may not stop the work. {_ADVICE}"
            )
            warnings.warn(text, RuntimeWarning, stacklevel=1)


def _calling_generators() -> Iterator[FrameType]:
    """Yields the frames of the asynchronous generators on the stack. Any task may resume those."""
    frame = inspect.currentframe()
    while frame is not None:
        caller = frame.f_back
        # Such a generator rests while its caller works inside the block.
        is_context_manager = caller is not None and caller.f_code.co_name == "__aenter__"
        if frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR and not is_context_manager:
            yield frame
        frame = caller


def _task_inside(generators: list[FrameType]) -> asyncio.Task[Any] | None:
    """Returns a task that awaits something inside one of these generators."""
    for task in asyncio.all_tasks() if generators else ():
        if any(frame in generators for frame in _awaited_generators(task.get_coro())):
            return task
    return None


def _awaited_generators(awaited: Any) -> Iterator[FrameType]:
    """Follows a chain of `await`, and yields the frames of its asynchronous generators."""
    while awaited is not None:
        if inspect.iscoroutine(awaited):
            awaited = awaited.cr_await
        elif inspect.isasyncgen(awaited):
            if awaited.ag_frame is not None:
                yield awaited.ag_frame
            awaited = awaited.ag_await
        else:
            # What `__anext__` and `anext` return has no attribute that leads on to its generator.
            awaited = next(filter(_is_step_of_generator, gc.get_referents(awaited)), None)


def _is_step_of_generator(value: object) -> bool:
    return inspect.isasyncgen(value) or type(value).__name__ == "async_generator_asend"
