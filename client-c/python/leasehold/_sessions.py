"""The sessions of a client. A session holds a key only once, so threads and tasks that share a lock
or a semaphore get different ones."""

from __future__ import annotations

import contextlib
import ctypes
import threading
from collections import Counter

from . import _library
from ._errors import Error

# So many sessions stay open while they are not used.
_KEPT = 16


class Sessions:
    """Lends sessions to requests."""

    def __init__(self, client: int, ttl_ms: int) -> None:
        self._client = client
        self._ttl_ms = ttl_ms
        self._lock = threading.Lock()
        self._first = self._open()
        # The number of requests of each session, and of each session for each key.
        self._requests = {self._first: 0}
        self._users: dict[bytes, Counter[int]] = {}

    def borrow(self, key: bytes, is_exclusive: bool) -> int:
        """Exclusive requests share the first session, where they wait for each other in order."""
        with self._lock:
            users = self._users.get(key, Counter())
            free = (session for session in self._requests if session not in users)
            session = self._first if is_exclusive else next(free, 0) or self._open()
            self._requests[session] = self._requests.get(session, 0) + 1
            users[session] += 1
            self._users[key] = users
            return session

    def give_back(self, key: bytes, session: int) -> None:
        """Call it after the request was released."""
        with self._lock:
            users = self._users[key]
            users[session] -= 1
            if users[session] == 0:
                del users[session]
            if not users:
                del self._users[key]
            self._requests[session] -= 1
            is_spare = session != self._first and len(self._requests) > _KEPT
            if is_spare and self._requests[session] == 0:
                del self._requests[session]
                with contextlib.suppress(Error):  # The client may be closed.
                    _library.session_close(session, 0)

    def _open(self) -> int:
        session = ctypes.c_uint64()
        _library.session_open(self._client, self._ttl_ms, session)
        return session.value
