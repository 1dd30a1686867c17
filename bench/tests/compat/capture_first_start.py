"""Captures a new installation: its directory of `init`, and the data directory of a
node that waits for an operator to open it. Needs openssl. See README.md.

Usage: capture_first_start.py PROGRAMS_DIR RELEASE_DIR
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from capture import store, wait_until
from capture_init import Site
from capture_policy import Cluster


def is_waiting(cluster: Cluster) -> bool:
    command = [str(cluster.programs / "leasehold"), "lock", "a", "--try", "--", "true"]
    ended = subprocess.run(command, env=cluster.env, capture_output=True, text=True, check=False)
    return "end-quarantine" in ended.stderr


def main() -> None:
    programs, release = (Path(arg).resolve() for arg in sys.argv[1:])
    output = release / "waiting"
    with tempfile.TemporaryDirectory() as root:
        site = Site(programs, Path(root, "site"), "127.0.0.1 --tenant app")
        site.store(release / "init/first-start")
        cluster = Cluster(programs, site, Path(root, "node1"))
        with cluster.started():
            wait_until("the quarantine", lambda: is_waiting(cluster))
        files = store(Path(root), [1], output)
    (output / "files.json").write_text(json.dumps(files, indent=1, sort_keys=True) + "\n")


if __name__ == "__main__":
    main()
