"""The sessions of a client. A session holds a key only once, so threads and tasks that share a lock
or a semaphore get different ones.

A quota may refuse a further session. So a session that is given back is first offered to the
requests that may have been refused, and idle sessions are closed soon.
"""

from __future__ import annotations

import contextlib
import ctypes
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from . import _library, _waiting
from ._errors import Error

# So many sessions stay open while they are not used, until the next sweep.
_KEPT = 16
_SWEEP_SECONDS = 1


@dataclass(eq=False)
class Loan:
    """A request's session. `notify` asks the request to `accept` or `decline` the `offered` one."""

    key: bytes
    session: int
    notify: Callable[[], object]
    offered: int = 0
    is_granted: bool = False


@dataclass
class _Key:
    requests: Counter[int] = field(default_factory=Counter)  # by session
    # Sessions under which the key was granted, and the loans of the others in order of arrival.
    proven: set[int] = field(default_factory=set)
    doubtful: dict[Loan, None] = field(default_factory=dict)


class Sessions:
    """Lends sessions to requests."""

    def __init__(self, client: int, ttl_ms: int) -> None:
        self._client = client
        self._ttl_ms = ttl_ms
        self._lock = threading.Lock()
        self._first = self._open()
        self._requests = Counter({self._first: 0})
        self._keys: dict[bytes, _Key] = {}
        self._keeps_first = True
        self._will_sweep = False

    def borrow(self, key: bytes, is_exclusive: bool, notify: Callable[[], object]) -> Loan:
        """Exclusive requests share the first session, where they wait for each other in order."""
        with self._lock:
            use = self._keys.get(key) or _Key()
            session = self._first
            if not is_exclusive:
                free = (session for session in self._requests if session not in use.requests)
                session = max(free, key=use.proven.__contains__, default=0) or self._open()
            loan = Loan(key, session, notify)
            self._requests[session] += 1
            use.requests[session] += 1
            if not is_exclusive and session not in use.proven:
                use.doubtful[loan] = None
            self._keys[key] = use
            return loan

    def accept(self, loan: Loan) -> None:
        """Exchanges the session for the offered one. Call it after the request was withdrawn."""
        with self._lock:
            refused, loan.session, loan.offered = loan.session, loan.offered, 0
            self._free(loan.key, refused)
            if loan.session in self._keys[loan.key].proven:
                self._keys[loan.key].doubtful.pop(loan, None)

    def decline(self, loan: Loan) -> None:
        """Passes an offer on, if there is one, and ends the offers to this request."""
        with self._lock:
            self._keys[loan.key].doubtful.pop(loan, None)
            offered, loan.offered = loan.offered, 0
            if loan.is_granted:
                self._keys[loan.key].proven.add(loan.session)
        if offered:
            self._pass_on(loan.key, offered)

    def give_back(self, loan: Loan) -> None:
        """Call it after the request was released."""
        self.decline(loan)
        self._pass_on(loan.key, loan.session)

    def make_room(self) -> None:
        """From now on, closes even the first session when it is idle: a group needs its own."""
        self._keeps_first = False
        self._sweep(0)

    def _pass_on(self, key: bytes, session: int) -> None:
        with self._lock:
            use = self._keys[key]
            loan = next((loan for loan in use.doubtful if not loan.offered), None)
            if loan is None or use.requests[session] > 1:
                self._free(key, session)
                return
            loan.offered = session
        loan.notify()

    def _free(self, key: bytes, session: int) -> None:
        requests = self._keys[key].requests
        requests[session] -= 1
        if requests[session] == 0:
            del requests[session]
        if not requests:
            del self._keys[key]
        self._requests[session] -= 1
        if not self._is_spare(session):
            return
        if session != self._first and len(self._requests) > _KEPT:
            self._close(session)
        if not self._will_sweep:
            with contextlib.suppress(RuntimeError):  # No thread starts while the program ends.
                _waiting.start(lambda: self._sweep(_SWEEP_SECONDS))
                self._will_sweep = True

    def _is_spare(self, session: int) -> bool:
        return self._requests[session] == 0 and not (session == self._first and self._keeps_first)

    def _sweep(self, delay: float) -> None:
        time.sleep(delay)
        with self._lock:
            self._will_sweep = False
            for session in list(filter(self._is_spare, self._requests)):
                self._close(session)
            for use in self._keys.values():
                use.proven = {session for session in use.proven if session in self._requests}

    def _close(self, session: int) -> None:
        with contextlib.suppress(Error):  # The client may be closed.
            if session == self._first:
                self._first = self._open()  # It counts against no quota until it is used.
                self._requests[self._first] = 0
            del self._requests[session]
            _library.session_close(session, 0)

    def _open(self) -> int:
        session = ctypes.c_uint64()
        _library.session_open(self._client, self._ttl_ms, session)
        return session.value
