"""The C library as its manual, `leasehold.h`, declares it: structs and functions, nothing more.

The functions here have the names of the C functions without `leasehold_`. They raise an `Error`
where those return a code. A handle is a struct of one number in C; such a struct is passed like the
number itself.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from ctypes import (
    POINTER,
    c_char_p,
    c_int,
    c_int32,
    c_int64,
    c_size_t,
    c_uint32,
    c_uint64,
    c_void_p,
)
from pathlib import Path
from typing import Any

from ._errors import Error, class_of

FOREVER = -1

# Values of `Options.patient`.
PATIENT, OUTLASTS_PAUSES = 1, 2

GRANTED, FAILED, AT_RISK, SAFE, LOST, RELEASE_REQUESTED = 1, 2, 3, 4, 5, 6
PARTITION, LEFT, WANTED = 7, 8, 9
ROLL_CALL = 16
LEADER, NO_LEADER, LEADER_UNKNOWN = 10, 11, 12
RESET, COMPLETE, HELD, ENDED, STALE, FRESH = 20, 21, 22, 23, 24, 25
WATCH_FAILED, ANSWERED = 30, 31

_SONAME = "libleasehold.so.0"


class ErrorReport(ctypes.Structure):
    """`leasehold_error`"""

    _fields_ = [
        ("code", c_int32),
        ("applied", c_int32),
        ("holder", c_uint64),
        ("retry_ms", c_int64),
        ("reserved", c_uint64 * 2),
        ("text", ctypes.c_char * 216),
    ]


class Options(ctypes.Structure):
    """`leasehold_options`"""

    _fields_ = [
        ("size", c_uint32),
        ("shared", c_uint32),
        ("permits", c_uint32),
        ("limit", c_uint32),
        ("lock_delay_ms", c_int64),
        ("value", c_char_p),
        ("value_len", c_size_t),
        ("user", c_size_t),
        ("patient", c_uint64),
        ("reentrant", c_uint32),
        ("release_requests", c_uint32),
        ("own_ttl_ms", c_int64),
        ("min_hold_ms", c_int64),
        ("progress_timeout_ms", c_int64),
        ("independent", c_uint32),
        ("roll_calls", c_uint32),
    ]


class EventReport(ctypes.Structure):
    """`leasehold_event`"""

    _fields_ = [
        ("kind", c_int32),
        ("code", c_int32),
        ("source", c_uint64),
        ("token", c_uint64),
        ("user", c_size_t),
        ("key", c_void_p),
        ("key_len", c_size_t),
        ("value", c_void_p),
        ("value_len", c_size_t),
        ("label", c_void_p),
        ("label_len", c_size_t),
        ("cursor", c_void_p),
        ("cursor_len", c_size_t),
        ("shard", c_uint32),
        ("reserved", c_uint32),
        ("within_ms", c_int64),
        ("partition", c_uint64),
    ]


class GrantReport(ctypes.Structure):
    """`leasehold_grant`"""

    _fields_ = [
        ("token", c_uint64),
        ("floor", c_uint64),
        ("slots_len", c_size_t),
        ("slots", ctypes.c_uint16 * 1024),
    ]


class AnswerReport(ctypes.Structure):
    """`leasehold_answer`"""

    _fields_ = [
        ("keys", c_void_p),
        ("keys_len", c_size_t),
        ("key_size", c_size_t),
        ("claims", c_void_p),
        ("claims_len", c_size_t),
        ("texts", c_void_p),
        ("texts_len", c_size_t),
        ("locks", c_void_p),
        ("locks_len", c_size_t),
        ("grant", POINTER(GrantReport)),
        ("more", c_uint32),
        ("ahead", c_uint32),
        ("waiters", c_uint32),
        ("reserved", c_uint32),
    ]


# These two come in thousands, so they are read with `struct`. `x` skips a byte.
# `leasehold_key`: key, key_len, holders_len, waiters_len, both totals, limit, delays, age_ms
KEY = "PN8xN8xNIIIIq"
# `leasehold_claim`: token, label, label_len, value, value_len, since_unix_ms, remaining_ms, shared, permits
CLAIM = "QPNPNqqII16x"

Handler = ctypes.CFUNCTYPE(None, POINTER(EventReport), c_void_p)


def _path() -> str:
    """The library in this package, or else the one that the system has installed."""
    own = Path(__file__).with_name(_SONAME)
    return str(own) if own.exists() else _SONAME


_library = ctypes.CDLL(_path())
# These never wait, so they keep the interpreter's lock. Getting it back would take longer than they do.
_BRIEF = ("begin", "call_end", "remaining_ns", "token", "floor", "progress")
_brief_library = ctypes.PyDLL(_path())


def _function(name: str, result: Any, *arguments: Any) -> Any:
    function = getattr(_brief_library if name.startswith(_BRIEF) else _library, f"leasehold_{name}")
    function.restype, function.argtypes = result, arguments
    return function


def _checked(name: str, *arguments: Any) -> Callable[..., None]:
    """A function that reports errors, as one that raises them."""
    function = _function(name, c_int, *arguments, POINTER(ErrorReport))

    def call(*arguments: Any) -> None:
        report = ErrorReport()
        if function(*arguments, ctypes.byref(report)):
            raise _error(report)

    return call


def _begun(name: str, *arguments: Any) -> Callable[..., None]:
    """A function that begins a call. Its last arguments are `user` and the place for the handle."""
    return _checked(f"begin_{name}", *arguments, c_size_t, POINTER(c_uint64))


def _error(report: ErrorReport) -> Error:
    return class_of(report.code)(
        report.text.decode(errors="replace"),
        report.code,
        None if report.applied < 0 else report.applied > 0,
        report.holder or None,
        None if report.retry_ms < 0 else report.retry_ms / 1000,
    )


_HANDLE, _RESULT = c_uint64, POINTER(c_uint64)

open_env = _checked("open_env", c_char_p, POINTER(c_char_p), c_size_t, c_int64, _RESULT)
close = _checked("close", _HANDLE, c_int64)
pool_open = _checked("pool_open", _HANDLE, c_int64, _RESULT)
begin = _checked("begin", _HANDLE, c_char_p, c_int64, POINTER(Options), _RESULT)
wait = _checked("await", _HANDLE, c_int64)
wait_wanted = _checked("await_wanted", _HANDLE, c_int64)
release = _checked("release", _HANDLE, c_int64)
abandon = _checked("abandon", _HANDLE)
restart = _checked("restart", _HANDLE)
begin_release = _begun("release", _HANDLE)
begin_set_value = _begun("set_value", _HANDLE, c_char_p, c_size_t)
begin_position = _begun("position", _HANDLE)
begin_grant_of = _begun("grant_of", _HANDLE, c_size_t)
begin_request_release = _begun("request_release", _HANDLE, c_char_p, c_uint64, c_char_p, c_int64)
begin_get = _begun("get", _HANDLE, c_char_p, c_uint32)
begin_list = _begun("list", _HANDLE, c_char_p, c_char_p, c_size_t, c_uint32)
await_call = _checked("await_call", _HANDLE, c_int64, POINTER(POINTER(AnswerReport)))
call_end = _function("call_end", c_int, _HANDLE, c_void_p)
begin_join = _checked(
    "begin_join", _HANDLE, c_char_p, c_uint32, c_int64, c_int64, POINTER(Options), _RESULT
)
leave = _checked("leave", _HANDLE)
observe = _checked("observe", _HANDLE, c_char_p, c_size_t, _RESULT)
watch_prefix = _checked("watch_prefix", _HANDLE, c_char_p, c_char_p, c_size_t, c_size_t, _RESULT)
watch_end = _checked("watch_end", _HANDLE)
dispatch = _checked("dispatch", _HANDLE, c_int64, Handler, c_void_p)

remaining_ns = _function("remaining_ns", c_int64, _HANDLE)
outlast_close = _function("outlast_close", None, _HANDLE)
progress = _function("progress", None, _HANDLE)
note_failure = _function("note_failure", None, _HANDLE, ctypes.c_bool)
wanted = _function("wanted", ctypes.c_bool, _HANDLE)
place_thread = _function("place_thread", None, _HANDLE)
fd = _function("fd", c_int, _HANDLE)
token = _function("token", c_uint64, _HANDLE)
floor = _function("floor", c_uint64, _HANDLE)
_strerror = _function("strerror", c_char_p, c_int)
_version = _function("version", c_char_p)


def copy(start: int | None, length: int) -> bytes:
    """Bytes that the library points to."""
    return b"" if start is None else ctypes.string_at(start, length)


def error_of(code: int) -> Error:
    """The error that a code stands for."""
    return class_of(code)(_strerror(code).decode(), code)


def version() -> str:
    """The version of the library."""
    text: bytes = _version()
    return text.decode()


class HasHandle:
    """An object with a handle, which means nothing to another process."""

    def __reduce__(self) -> str:
        raise TypeError(
            f"a leasehold.{type(self).__name__} cannot be copied or sent to another process. Each "
            "process opens its own client with leasehold.connect(); pass it a key or a token instead"
        )
