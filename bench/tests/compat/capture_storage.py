"""Captures a cluster of `init --storage memory` with an access policy, after it was founded again
and node 3 has rejoined: its directory of `init`, and each node's `keep-dir` with the data directory
in it. Needs openssl. See README.md.

Usage: capture_storage.py PROGRAMS_DIR RELEASE_DIR
"""

import json
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from capture import SHORT_TTL, TOKEN_FLOOR, Json, free_addresses, store, wait_until
from capture_init import Site
from capture_policy import Cluster

NODES = [1, 2, 3]
# The test waits this long for a quarantine. It must exceed the lowest possible value.
TTL_MAX_S = 6


def start(cluster: Cluster, addresses: list[str], node: int) -> subprocess.Popen[bytes]:
    site, own = cluster.site, f"nodes/127.0.0.{node}"
    config = (site.root / own / "config.toml").read_text().replace("/etc/leasehold", own)
    config = config.replace("/var/lib/leasehold", str(cluster.data / f"node{node}"))
    for index, address in enumerate(addresses):
        config = config.replace(f"127.0.0.{index // 3 + 1}:{7400 + index % 3}", address)
    installed = cluster.data / f"{node}.toml"
    installed.write_text(config)
    flags = (
        f"start --config={installed} --wal-segment-mib=8 --log-level=error "
        f"--token-floor={TOKEN_FLOOR} --ttl-max-s={TTL_MAX_S} "
        "--permissions=earlier/permissions.toml --tls-crl=earlier/crl.pem"
    )
    return subprocess.Popen([site.server, *flags.split()], cwd=site.root)


def run(cluster: Cluster, stack: ExitStack) -> Json:
    """Returns what the cluster reported last. Its nodes are killed with `stack`."""
    addresses = free_addresses(9)
    cluster.env["LEASEHOLD_ENDPOINTS"] = addresses[0]

    def started(node: int) -> subprocess.Popen[bytes]:
        process = stack.enter_context(start(cluster, addresses, node))
        stack.callback(process.kill)
        return process

    def voters() -> list[int]:
        members = cluster.ask("member list")["members"]
        return [member["node"] for member in members if member["standing"] == "voter"]

    founders = [started(node) for node in NODES]
    cluster.ask("end-quarantine --timeout 1m")
    cluster.ask("status --wait-healthy --timeout 1m")
    cluster.apply("tenant revoke revoked")
    ancestor = cluster.ask("policy show")["cluster_id"]
    wait_until("all keep the policy", lambda: len(list(cluster.data.glob("node?/policy"))) == 3)
    for node, founder in zip(NODES, founders):
        founder.kill()
        founder.wait()
        shutil.rmtree(cluster.data / f"node{node}/data")
    *_, third = map(started, NODES)
    cluster.ask("status --wait-healthy --timeout 1m")
    cluster.run("leasehold", f"lock a --ttl {TTL_MAX_S}s -- true")
    third.kill()
    third.wait()
    shutil.rmtree(cluster.data / "node3/data")
    started(3)
    wait_until("node 3 rejoins", lambda: voters() == [1, 2, 1003])
    cluster.ask("status --wait-healthy --timeout 1m")
    # A replay of the log reaches this token only if it applies the upgrade to level 2.
    token = cluster.run("leasehold", f"lock a --ttl {SHORT_TTL} -- printenv LEASEHOLD_TOKEN")
    cluster_id = cluster.ask("policy show")["cluster_id"]
    return {"ancestors": [ancestor], "cluster_id": cluster_id, "token": int(token)}


def main() -> None:
    programs, release = (Path(arg).resolve() for arg in sys.argv[1:])
    output = release / "rejoined"
    with tempfile.TemporaryDirectory() as root:
        hosts = " ".join(f"127.0.0.{node}" for node in NODES)
        arguments = f"{hosts} --storage memory --fast-failover --tenant revoked"
        site = Site(programs, Path(root, "site"), arguments)
        site.keep("revoked")
        with ExitStack() as stack:
            state = run(Cluster(programs, site, Path(root)), stack)
        state["files"] = store(Path(root), NODES, output)
        site.store(release / "init/storage")
    (output / "state.json").write_text(json.dumps(state, indent=1, sort_keys=True) + "\n")


if __name__ == "__main__":
    main()
