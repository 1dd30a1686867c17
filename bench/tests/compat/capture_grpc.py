"""Captures handles and a cursor of one release's gateway, with their node's data. Needs grpcurl.

Usage: capture_grpc.py PROGRAMS_DIR OUTPUT_DIR
"""

import json
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from capture import NO_SNAPSHOT, Cluster, Json, free_addresses, store

# The method, the key, and the rest of the request.
HOLDS: list[tuple[str, str, Json]] = [
    ("Acquire", "old/exclusive", {}),
    ("Acquire", "old/shared", {"mode": "MODE_SHARED"}),
    ("Acquire", "old/permits", {"mode": "MODE_PERMITS", "permits": 2, "limit": 3}),
    ("Campaign", "old/election", {}),
]


def call(address: str, method: str, request: Json) -> Json:
    """Returns the last reply. A stream ends after five seconds."""
    options = ["-plaintext", "-max-time", "5", "-d", json.dumps(request)]
    command = ["grpcurl", *options, address, f"leasehold.v1.Locks/{method}"]
    output = subprocess.run(command, check=False, stdout=subprocess.PIPE, text=True).stdout
    reply: Json = json.loads(output[output.rfind("\n{") + 1 :])
    return reply


def main() -> None:
    programs, output = (Path(arg).resolve() for arg in sys.argv[1:])
    with tempfile.TemporaryDirectory() as root, ExitStack() as stack:
        cluster = Cluster(programs, Path(root), stack)
        cluster.members = [1]
        cluster.start(1, NO_SNAPSHOT)
        (address,) = free_addresses(1)
        gateway = cluster.spawn("leasehold-grpc", "--listen", address)
        cluster.pipe("earlier").ask("acquire", key="old/before-the-cursor")
        lines = []
        for method, key, rest in HOLDS:
            request = {"key" if method == "Acquire" else "name": key, "ttl": "600s", **rest}
            lines.append(f"handle {key} {call(address, method, request)['handle']}")
        # At the end, because a restarted node has no earlier events.
        lines.append(f"cursor old/ {call(address, 'Watch', {'prefix': 'old/'})['cursor']}")
        gateway.kill()
        cluster.stop(1)
        output.mkdir(parents=True)
        lines += [f"file {name} {size}" for name, size in store(cluster.root, [1], output).items()]
    (output / "state.txt").write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
