"""Captures a cluster that carries an access policy: its directory of `init`, the data directory of
its one node, and a backup. Needs openssl. See README.md.

Usage: capture_policy.py PROGRAMS_DIR RELEASE_DIR
"""

import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from capture import NO_SNAPSHOT, Json, free_addresses, store, wait_until
from capture_init import Site

NODE = "nodes/127.0.0.1"


class Cluster:
    """One node, which keeps the files from before the first edition, and its operator."""

    def __init__(self, programs: Path, site: Site, data: Path) -> None:
        self.programs, self.site, self.data = programs, site, data
        self.addresses = free_addresses(3)
        operator = site.root / "clients/ops"
        self.env = {
            "PATH": "/usr/bin:/bin",
            "LEASEHOLD_ENDPOINTS": self.addresses[0],
            "LEASEHOLD_CA": str(operator / "ca.pem"),
            "LEASEHOLD_CERT": str(operator / "client.pem"),
            "LEASEHOLD_CERT_KEY": str(operator / "client-key.pem"),
        }
        (site.root / "earlier").mkdir(exist_ok=True)
        for name in ("permissions.toml", "crl.pem"):
            shutil.copy(site.root / NODE / name, site.root / "earlier")

    @contextmanager
    def running(self, snapshot_entries: int) -> Iterator[None]:
        with self.started(snapshot_entries):
            self.ask("end-quarantine --timeout 1m")
            self.ask("status --wait-healthy --timeout 1m")
            yield

    @contextmanager
    def started(self, snapshot_entries: int = NO_SNAPSHOT) -> Iterator[None]:
        flags = f"start {self.install()} --snapshot-entries={snapshot_entries}"
        with subprocess.Popen([self.site.server, *flags.split()], cwd=self.site.root) as node:
            try:
                yield
            finally:
                node.terminate()

    def install(self) -> str:
        """Writes the node's configuration, and returns its flags."""
        config = (self.site.root / NODE / "config.toml").read_text()
        config = config.replace("/etc/leasehold", str(self.site.root / NODE))
        for port, address in enumerate(self.addresses, 7400):
            config = config.replace(f"127.0.0.1:{port}", address)
        installed = self.site.root.with_name("config.toml")
        installed.write_text(config)
        return (
            f"--config={installed} --data-dir={self.data} --wal-segment-mib=8 --log-level=error "
            "--permissions=earlier/permissions.toml --tls-crl=earlier/crl.pem"
        )

    def run(self, program: str, line: str) -> str:
        command = [str(self.programs / program), *line.split()]
        return subprocess.check_output(command, cwd=self.site.root, env=self.env, text=True)

    def ask(self, line: str) -> Json:
        reply: Json = json.loads(self.run("leasehold", f"--json {line}"))
        return reply

    def apply(self, *lines: str) -> None:
        for line in lines:
            self.run("leaseholdd", f"{line} --apply --from-env")

    def index(self, name: str) -> int:
        return int(self.ask("status")["nodes"][0]["shards"][0][name])


def change_policy(cluster: Cluster, output: Path) -> Json:
    """Each tenant is named after what happens to it. Returns what the cluster reported last."""
    with cluster.running(snapshot_entries=10):
        cluster.apply("tenant revoke revoked", "tenant token rotated")
        cluster.apply("tenant token rotated --finish")
        written = cluster.index("last_index")

        def is_in_snapshot() -> bool:
            cluster.run("leasehold", "lock churn -- true")
            return cluster.index("snapshot_index") > written

        wait_until("a snapshot", is_in_snapshot)
    # From here on, the editions are in the log only.
    with cluster.running(NO_SNAPSHOT):
        cluster.apply("tenant remove removed", "tenant add added")
        cluster.site.run("tenant add unapplied --no-apply")
        cluster.ask(f"backup create {output / 'backup'}")
        return {
            "edition": cluster.ask("policy show")["edition"],
            "permissions": cluster.run("leasehold", "policy show --permissions"),
        }


def main() -> None:
    programs, release = (Path(arg).resolve() for arg in sys.argv[1:])
    output = release / "policy"
    output.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as root:
        site = Site(programs, Path(root, "site"), "127.0.0.1 --tenant revoked --tenant removed")
        site.run("tenant add rotated --token")
        for tenant in ("revoked", "removed", "rotated"):
            site.keep(tenant)
        state = change_policy(Cluster(programs, site, Path(root, "node1")), output)
        state["files"] = store(Path(root), [1], output)
        site.store(release / "init/policy")
    (output / "state.json").write_text(json.dumps(state, indent=1, sort_keys=True) + "\n")


if __name__ == "__main__":
    main()
