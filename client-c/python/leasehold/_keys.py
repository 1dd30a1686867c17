"""What `Client.get` and `Client.list` return."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from . import _library


class Claim(NamedTuple):
    """A holder or a waiter."""

    label: str  # of its client
    token: int  # 0 for a waiter
    value: bytes
    shared: bool
    permits: int
    since: float | None  # Unix time of the grant, for display
    remaining: float | None  # seconds until its lease may end; None in a stale read


class Key(NamedTuple):
    """A key at one moment. Its lists have at most 256 items; the totals count all."""

    key: str
    holders: list[Claim]
    waiters: list[Claim]  # the next in line first
    holders_total: int
    waiters_total: int
    limit: int  # the permits of a semaphore; 0 for a lock
    delays: int  # lost holds whose lock-delay is not over
    age: float | None  # the greatest age of a stale read; None if that is unknown


def collect(read: Callable[[Any], None]) -> list[Key]:
    """Calls `read` with a `leasehold_key_handler`, and returns the keys that this gets."""
    keys: list[Key] = []
    read(_library.KeyHandler(lambda pointer, _: keys.append(_key(pointer.contents))))
    return keys


def _key(report: _library.KeyReport) -> Key:
    return Key(
        _library.copy(report.key, report.key_len).decode(),
        [_claim(report.holders[index]) for index in range(report.holders_len)],
        [_claim(report.waiters[index]) for index in range(report.waiters_len)],
        report.holders_total,
        report.waiters_total,
        report.limit,
        report.delays,
        _seconds(report.age_ms),
    )


def _claim(report: _library.ClaimReport) -> Claim:
    return Claim(
        _library.copy(report.label, report.label_len).decode(errors="replace"),
        report.token,
        _library.copy(report.value, report.value_len),
        bool(report.shared),
        report.permits,
        _seconds(report.since_unix_ms) or None,
        _seconds(report.remaining_ms),
    )


def _seconds(milliseconds: int) -> float | None:
    return None if milliseconds < 0 else milliseconds / 1000
