"""What `Client.get` and `Client.list` return."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any, NamedTuple

from . import _library

_CLAIM_SIZE = struct.calcsize(_library.CLAIM)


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


def keys_of(answer: _library.AnswerReport) -> list[Key]:
    """Copies the keys of an answer.

    A listing can have a hundred thousand, so this works on three copies in one piece each, and calls no
    function of Python for a key.
    """
    base, texts = answer.texts, _library.copy(answer.texts, answer.texts_len)
    make: Any = tuple.__new__
    claims = [
        make(Claim, (
            texts[(at := label - base) : at + label_len].decode("utf-8", "replace"),
            token,
            texts[(at := value - base) : at + value_len],
            shared != 0,
            permits,
            since_ms / 1000 or None,
            None if remaining_ms < 0 else remaining_ms / 1000,
        ))
        for token, label, label_len, value, value_len, since_ms, remaining_ms, shared, permits
        in _records(_library.CLAIM, _CLAIM_SIZE, answer.claims, answer.claims_len)
    ]  # fmt: skip
    end = 0
    return [
        make(Key, (
            texts[(at := key - base) : at + key_len].decode(),
            claims[end : (end := end + holders)],
            claims[end : (end := end + waiters)],
            holders_total,
            waiters_total,
            limit,
            delays,
            None if age_ms < 0 else age_ms / 1000,
        ))
        for key, key_len, holders, waiters, holders_total, waiters_total, limit, delays, age_ms
        in _records(_library.KEY, answer.key_size, answer.keys, answer.keys_len)
    ]  # fmt: skip


def _records(fields: str, size: int, start: int | None, count: int) -> Iterator[tuple[Any, ...]]:
    """The first fields of each struct of an array."""
    return struct.iter_unpack(f"{fields}{size - struct.calcsize(fields)}x", _library.copy(start, count * size))
