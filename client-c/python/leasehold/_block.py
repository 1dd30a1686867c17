"""The inside of an `async with`, which is cancelled when its lock is lost.

Only a task can be cancelled. So a block must stay with the task that has entered it.
"""

import asyncio
import inspect
from types import FrameType
from typing import Any

# These enter a block on behalf of their caller, or leave it.
_GO_BETWEENS = ("__aenter__", "enter_async_context")
_CONTEXT_MANAGERS = ("__aenter__", "__aexit__")

_IN_GENERATOR = """is inside an asynchronous generator, where a loss could not stop the work. \
Put it around the loop that reads the generator, or into a coroutine that the generator awaits:

    async with client.lock(key):
        async for item in items():
            ...
"""
_IN_OTHER_TASK = """is entered by a task that ends before the block does, as under asyncio.wait_for \
or gather, so a loss could not stop the work. Enter it in the task that does the work:

    async with client.lock(key, wait=seconds):
        ...
"""
_DURING_SETUP = "If a context manager locks only during its setup, move that block into a coroutine."


def check_entry(key: str, entering: FrameType | None) -> None:
    """Raises RuntimeError if the callers of this frame of `__aenter__` would take the block elsewhere."""
    task = asyncio.current_task()
    root = getattr(task and task.get_coro(), "cr_frame", None)
    frame = entering
    while frame is not None and frame is not root:
        frame = frame.f_back
        if frame is None:
            return
        if frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
            # That of a context manager rests while its caller works inside the block.
            if frame.f_back is None or frame.f_back.f_code.co_name not in _CONTEXT_MANAGERS:
                raise _refusal(key, _IN_GENERATOR)
        elif frame.f_code.co_name not in _GO_BETWEENS:
            return
    if frame is not None:
        raise _refusal(key, _IN_OTHER_TASK)


def _refusal(key: str, reason: str) -> RuntimeError:
    return RuntimeError(f"`async with` for the lock {key!r} {reason}\n{_DURING_SETUP}")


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
            self._was_cancelled = self._task.cancel()

    def check(self) -> None:
        """Raises RuntimeError if the block has outlived its task, which `check_entry` cannot always foresee."""
        if self._task.done() and not self._task.cancelled():
            raise _refusal(self._key, _IN_OTHER_TASK)

    def leave(self, error: BaseException | None) -> bool:
        """Returns whether the block has ended because its lock was lost."""
        self._task.remove_done_callback(self._report_escape)
        if not self._was_cancelled:
            return False
        others = self._task.uncancel()
        return others <= self._cancelling and isinstance(error, asyncio.CancelledError)

    def _report_escape(self, _task: asyncio.Task[Any]) -> None:
        self.check()  # The event loop logs it.
