"""A throw-away node for the tests of your own program. With pytest, use the fixture `leasehold_node`."""

import contextlib
import os
import subprocess
import threading
from typing import Self

from . import _arguments
from ._client import Client, connect

__all__ = ["TestNode"]


class TestNode:
    """A real node on a free port. Use it in a `with` block.

    It runs the program that the variable LEASEHOLDD names, or else the `leaseholdd` on the PATH. The
    node stops and deletes its data at `close`, or when this process ends in any way.

    shards: the number of shards, 1 to 64
    address: for `leasehold.connect`
    """

    __test__ = False  # Despite its name, pytest must not collect it.

    def __init__(self, *, shards: int = 1) -> None:
        program = os.environ.get("LEASEHOLDD") or "leaseholdd"
        flags = [f"--shards={shards}"]
        try:
            self._process = subprocess.Popen(
                [program, "test-node", *flags],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                encoding="utf-8",
            )
        except FileNotFoundError:
            raise FileNotFoundError(
                f"{program} was not found. Install the leasehold-server package (see "
                "docs/operate/install.md), or set LEASEHOLDD to the program's path"
            ) from None
        self._turn = threading.Lock()
        self._is_paused = False
        with contextlib.ExitStack() as cleanup:
            cleanup.enter_context(self._process)
            # Closing the input is not enough, because forked children may have it open too.
            cleanup.callback(self._process.terminate)
            self.address = self._read_line()
            self._cleanup = cleanup.pop_all()

    def connect(self, ttl: float = 2) -> Client:
        """Returns a new client, which is closed with the node. A short TTL shows a loss quickly."""
        return self._cleanup.enter_context(connect(self.address, ttl=ttl))

    def lose(self, key: str | bytes) -> None:
        """Takes a key away from all its holders, which notice the loss at their next renewal.

        Raises RuntimeError if nobody holds the key.
        """
        self._ask("lose " + _arguments.data("key", key).hex())

    def pause(self) -> None:
        """Freezes the node until `resume`. Locks are soon at risk, and lost when their TTL runs out."""
        self._ask("pause")
        self._is_paused = True

    def resume(self) -> None:
        """Lets a paused node run again."""
        self._is_paused = False
        self._ask("resume")

    def close(self) -> None:
        """Closes the clients from `connect`, and stops the node."""
        with self._cleanup:
            if self._is_paused:
                self.resume()  # The clients would wait for it.

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _ask(self, line: str) -> None:
        with self._turn:
            print(line, file=self._process.stdin, flush=True)
            answer = self._read_line()
        if answer != "ok":
            raise RuntimeError(answer)

    def _read_line(self) -> str:
        assert self._process.stdout is not None
        line: str = self._process.stdout.readline()
        if not line:
            raise RuntimeError(
                "leaseholdd has exited; see its error output"
            )
        return line.rstrip("\n")
