"""What calls raise: one base class, and a class for each thing that a program may do next."""

from __future__ import annotations


class Error(Exception):
    """A call that failed.

    code: a number that never changes its meaning; `leasehold.h` lists them
    text: what went wrong, for people
    applied: whether the request took effect; None if that is unknown
    holder: the token of the present holder, or None
    retry_after: in how many seconds the same call may succeed, or None
    """

    def __init__(
        self,
        text: str,
        code: int = 0,
        applied: bool | None = False,
        holder: int | None = None,
        retry_after: float | None = None,
    ) -> None:
        super().__init__(text)
        self.text = text
        self.code = code
        self.applied = applied
        self.holder = holder
        self.retry_after = retry_after


class TimedOut(Error, TimeoutError):
    """Somebody else had the lock for as long as the call was willing to wait."""


class LockLost(Error):
    """The lock is no longer held, and somebody else may hold it: stop."""


class Unavailable(Error, ConnectionError):
    """The cluster cannot be reached, or could not answer: try again later."""


class Closed(Error):
    """The client was closed, or belongs to the parent of this process."""


class Inherited(LockLost, Closed):
    """The lock belongs to the parent of this process."""


class InvalidArgument(Error, ValueError):
    """An argument is out of range; the text names it and the range."""


# What the codes are called: `leasehold.h`.
_CLASSES: list[tuple[type[Error], set[int]]] = [
    (TimedOut, {306, 307, 308, 317, 326}),
    (LockLost, {300, 309, 320, 610, 611, 613}),
    (Unavailable, {313, *range(400, 500)}),
    (Closed, {316, 602, 603}),
    (InvalidArgument, {600, 601, *range(200, 300)}),
]


def class_of(code: int) -> type[Error]:
    """The class of the errors with this code."""
    return next((kind for kind, codes in _CLASSES if code in codes), Error)
