"""What `Client.get` and `Client.list` return."""

import struct
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from . import _library

_CLAIM_SIZE = struct.calcsize(_library.CLAIM)
# Keys that are copied at a time: about a millisecond of work.
_PIECE_LEN = 512

_Record = tuple[Any, ...]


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


def keys_of(answer: _library.AnswerReport) -> Iterator[list[Key]]:
    """Copies the keys of an answer, piece by piece. In its texts, each key follows its claims."""
    claims, base = answer.claims, answer.texts
    for first in range(0, answer.keys_len, _PIECE_LEN):
        count = min(_PIECE_LEN, answer.keys_len - first)
        keys = list(_records(_library.KEY, answer.key_size, answer.keys + first * answer.key_size, count))
        claims_len, end = sum([key[2] + key[3] for key in keys]), keys[-1][0] + keys[-1][1]
        texts = _library.copy(base, end - base)
        yield _piece(keys, _records(_library.CLAIM, _CLAIM_SIZE, claims, claims_len), texts, base)
        claims, base = claims and claims + claims_len * _CLAIM_SIZE, end


def _piece(keys: Iterable[_Record], of_claims: Iterable[_Record], texts: bytes, base: int) -> list[Key]:
    """A listing can have a hundred thousand keys, so this calls no function of Python for one.

    base: the address from which `texts` was copied
    """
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
        in of_claims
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
        in keys
    ]  # fmt: skip


def _records(fields: str, size: int, start: int | None, count: int) -> Iterator[_Record]:
    """The first fields of each struct of an array."""
    return struct.iter_unpack(f"{fields}{size - struct.calcsize(fields)}x", _library.copy(start, count * size))
