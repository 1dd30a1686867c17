"""Runs the program's callbacks. One that cannot run is refused, and never dropped silently."""

import annotationlib
import asyncio
import contextlib
import functools
import inspect
import threading
import types
from collections.abc import Callable

Callback = Callable[..., object]

# An event loop does not keep its tasks alive.
_tasks: set[asyncio.Task[object]] = set()


def check(name: str, callback: Callback | None, *, may_be_async: bool) -> None:
    """Raises TypeError if calling the callback would not run it."""
    if callback is None:
        return
    if not callable(callback):
        raise TypeError(f"{name} must be a function, not {type(callback).__name__}")
    flags = _code_flags(callback)
    if flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR):
        raise TypeError(f"{name} is a generator function, so its body would never run")
    if flags & inspect.CO_COROUTINE and not may_be_async:
        raise TypeError(f"{name} is an `async def`, but this call needs a plain function")


def _code_flags(callback: object) -> int:
    """Returns 0 unless it is a function. The tests of `inspect` take a mock for the function in its spec."""
    if type(callback) is types.MethodType:
        return _code_flags(callback.__func__)
    if type(callback) is functools.partial:
        return _code_flags(callback.func)
    return callback.__code__.co_flags if type(callback) is types.FunctionType else 0


def check_parameters(name: str, callback: Callback | None, *arguments: str) -> None:
    """Raises TypeError if the callback cannot take the arguments that have these names."""
    if callback is None:
        return
    try:
        # A decorator may supply further arguments.
        # Annotations stay text, because their names may exist only for a type checker.
        as_text = annotationlib.Format.STRING
        signature = inspect.signature(callback, follow_wrapped=False, annotation_format=as_text)
    except (TypeError, ValueError):
        return  # Some built-in functions do not tell.
    try:
        signature.bind(*arguments)
    except TypeError as error:
        raise TypeError(f"it will be called as {name}({', '.join(arguments)}): {error}") from None


def call(callback: Callback, *arguments: object) -> None:
    """Calls a plain function. `check` cannot see that a lambda returns a coroutine."""
    result = callback(*arguments)
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(f"{callback!r} has returned a coroutine, but no event loop can run it")


def in_thread(callback: Callback, *arguments: object) -> None:
    """Calls a plain function in a new thread."""
    # No thread can be started while the program ends.
    with contextlib.suppress(RuntimeError):
        threading.Thread(target=call, args=(callback, *arguments), daemon=True).start()


def on_running_loop(callback: Callback, *arguments: object) -> None:
    """Calls a function soon. If it is an `async def`, it becomes a task."""
    loop = asyncio.get_running_loop()

    def run() -> None:
        result = callback(*arguments)
        if inspect.iscoroutine(result):
            task = loop.create_task(result)
            _tasks.add(task)
            task.add_done_callback(_tasks.discard)

    loop.call_soon(run)
