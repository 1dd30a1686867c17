"""Reads the arguments of calls: names what is wrong with them, and converts them for C."""

from __future__ import annotations

import math
import os
import threading

from ._errors import InvalidArgument

type File = str | os.PathLike[str] | None

BAD_ARGUMENT = 600
_PERMITS_MAX = 1024
# Longer than any machine runs, and safe to multiply.
_SECONDS_MAX = 1e12


def data(name: str, value: str | bytes) -> bytes:
    """Any bytes; a `str` becomes UTF-8."""
    if isinstance(value, str):
        return value.encode("utf-8", "surrogatepass")
    if isinstance(value, bytes):
        return value
    raise TypeError(f"{name} must be str or bytes, not {type(value).__name__}")


def text(name: str, value: str | bytes) -> bytes:
    """A text for C, which would end at the first NUL."""
    encoded = data(name, value)
    if b"\0" in encoded:
        raise InvalidArgument(f"{name} has a NUL character: {value!r}", BAD_ARGUMENT)
    return encoded


def settings(given: dict[str, File]) -> list[bytes]:
    """The settings for `leasehold_open_env` whose values are not None."""
    return [text(name, f"{name}={os.fspath(it)}") for name, it in given.items() if it is not None]


def milliseconds(name: str, seconds: float) -> int:
    """A time, rounded up so that a short one does not become 0."""
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)):
        raise TypeError(f"{name} must be a number of seconds, not {type(seconds).__name__}")
    if not seconds >= 0:  # also true of NaN
        raise InvalidArgument(f"{name} is {seconds}; it must be 0 or more seconds", BAD_ARGUMENT)
    return math.ceil(min(seconds, _SECONDS_MAX) * 1000)


def permits(count: int, limit: int) -> tuple[int, int]:
    """Permits of a semaphore, and how many it has."""
    for name, number in (("count", count), ("of", limit)):
        if isinstance(number, bool) or not isinstance(number, int):
            raise TypeError(f"{name} must be int, not {type(number).__name__}")
    if not 1 <= count <= limit <= _PERMITS_MAX:
        allowed = f"count must be 1 to `of`, and `of` at most {_PERMITS_MAX}"
        raise InvalidArgument(f"{count} of {limit} permits: {allowed}", BAD_ARGUMENT)
    return count, limit


def timeout(seconds: float | None) -> float | None:
    """A time that Python itself waits for."""
    if seconds is None:
        return None
    return min(milliseconds("timeout", seconds) / 1000, threading.TIMEOUT_MAX)


def whole(name: str, number: int, least: int, most: int) -> int:
    """A number that C would otherwise cut to its size."""
    if isinstance(number, bool) or not isinstance(number, int):
        raise TypeError(f"{name} must be int, not {type(number).__name__}")
    if not least <= number <= most:
        raise InvalidArgument(f"{name} is {number}; it must be {least} to {most}", BAD_ARGUMENT)
    return number
