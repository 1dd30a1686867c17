"""Captures a new installation: its directory of `init`, and its node's files in each state in which
it grants nothing. Needs openssl. See README.md.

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


class KeepingCluster(Cluster):
    """Its data directory is inside its `keep-dir`."""

    def install(self) -> str:
        return f"{super().install()} --keep-dir={self.data.parent}"


def await_refusal(cluster: Cluster, why: str) -> None:
    command = [str(cluster.programs / "leasehold"), "lock", "a", "--try", "--", "true"]

    def is_refused() -> bool:
        ended = subprocess.run(command, env=cluster.env, capture_output=True, text=True, check=False)
        return why in ended.stderr

    wait_until(why, is_refused)


def store_node(root: Path, output: Path) -> None:
    files = store(root, [1], output)
    (output / "files.json").write_text(json.dumps(files, indent=1, sort_keys=True) + "\n")


def capture_empty(programs: Path, site: Site, root: Path, release: Path) -> None:
    cluster = Cluster(programs, site, root / "node1")
    with cluster.started():
        await_refusal(cluster, "end-quarantine")
    store_node(root, release / "waiting")


def capture_kept(programs: Path, site: Site, root: Path, release: Path) -> None:
    (root / "node1").mkdir(parents=True)
    cluster = KeepingCluster(programs, site, root / "node1/data")
    with cluster.started():
        await_refusal(cluster, "end-quarantine")
    store_node(root, release / "closed/kept")
    with cluster.started():
        cluster.ask("reopen --access-is-current --timeout 1m")
        await_refusal(cluster, ": in ")
    store_node(root, release / "closed/reopened")


def capture_restored(programs: Path, site: Site, root: Path, release: Path) -> None:
    lost = Cluster(programs, site, root / "lost")
    with lost.running(snapshot_entries=10):
        lost.ask(f"backup create {root / 'backup'}")
    cluster = Cluster(programs, site, root / "node1")
    site.run(f"restore {cluster.install()} --from={root / 'backup'} --old-cluster-silent-for=1h")
    with cluster.started():
        await_refusal(cluster, "reopen")
    store_node(root, release / "closed/restored")


def main() -> None:
    programs, release = (Path(arg).resolve() for arg in sys.argv[1:])
    with tempfile.TemporaryDirectory() as root:
        site = Site(programs, Path(root, "site"), "127.0.0.1 --tenant app")
        site.store(release / "init/first-start")
        for capture in (capture_empty, capture_kept, capture_restored):
            capture(programs, site, Path(root, capture.__name__), release)


if __name__ == "__main__":
    main()
