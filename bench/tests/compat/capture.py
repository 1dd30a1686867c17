"""Captures data directories and a backup from the programs of one release. See README.md.

Usage: capture.py PROGRAMS_DIR OUTPUT_DIR
"""

import json
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# Test clusters listen on 127.0.0.1, so a stored address never leads to one of them.
HOST = "127.0.0.2"
SHARDS = 2
# Far above the clock, so that later tokens can be higher only if the stored ones were read.
TOKEN_FLOOR = 2**60
NO_SNAPSHOT = 10_000
# The longest TTL that needs level 2, so that a busy machine rarely loses the lease.
SHORT_TTL = "999ms"


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.05)


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [f"{HOST}:{server.getsockname()[1]}" for server in servers]


class Pipe:
    """One session, through `leasehold pipe`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.last_id = 0

    def send(self, op: str, **fields: object) -> None:
        assert self.process.stdin
        self.last_id += 1
        print(json.dumps({"id": self.last_id, "op": op, **fields}), file=self.process.stdin)
        self.process.stdin.flush()

    def read_until(self, field: str, value: object) -> Json:
        assert self.process.stdout
        for text in self.process.stdout:
            line: Json = json.loads(text)
            if line.get(field) == value:
                return line
        raise EOFError("the pipe has ended")

    def ask(self, op: str, **fields: object) -> Json:
        self.send(op, **fields)
        reply = self.read_until("id", self.last_id)
        if not reply.pop("ok"):
            raise RuntimeError(f"{op} {fields}: {reply}")
        del reply["id"]
        return reply


class Cluster:
    """Nodes and clients of one release. All processes end with `stack`."""

    def __init__(self, programs: Path, root: Path, stack: ExitStack) -> None:
        self.programs, self.root, self.stack = programs, root, stack
        addresses = free_addresses(10)
        self.client = dict(enumerate(addresses[:5], 1))
        self.peer = dict(enumerate(addresses[5:], 1))
        self.members = [1, 2, 3]
        self.nodes: dict[int, subprocess.Popen[str]] = {}
        self.clients: list[Pipe] = []
        self.secret = root / "secret"
        self.secret.touch(0o600)
        self.secret.write_text("the secret of a cluster of tests")

    def spawn(self, program: str, *args: str) -> subprocess.Popen[str]:
        env = {
            "LEASEHOLD_ENDPOINTS": ",".join(self.client[node] for node in self.members),
            "LEASEHOLD_SECRET_FILE": str(self.secret),
            "LEASEHOLD_DISPOSABLE": "1",
            "USER": "operator",
        }
        command = [str(self.programs / program), *args]
        process = subprocess.Popen(
            command, env=env, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def start(self, node: int, snapshot_entries: int) -> None:
        flags = {
            "node-id": node,
            "cluster": "golden",
            "data-dir": self.root / f"node{node}",
            "client-listen": self.client[node],
            "peer-listen": self.peer[node],
            "admin-listen": "off",
            "peers": ",".join(f"{n}={self.peer[n]}" for n in sorted({node, *self.members})),
            "join": "true" if node > 3 else "false",
            "shards": SHARDS,
            "secret-file": self.secret,
            "token-floor": TOKEN_FLOOR,
            "wal-segment-mib": 8,
            "snapshot-entries": snapshot_entries,
            "log-level": "error",
            # Only nodes with these timings accept a short TTL.
            "heartbeat-ms": 8,
            "election-min-ms": 24,
            "election-max-ms": 40,
        }
        args = [f"--{name}={value}" for name, value in flags.items()]
        self.nodes[node] = self.spawn("leaseholdd", "start", *args)
        wait_until(f"node {node} listens", lambda: self.listens(node))

    def listens(self, node: int) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, int(self.peer[node].split(":")[1]))) == 0

    def stop(self, node: int) -> None:
        process = self.nodes.pop(node)
        process.terminate()
        process.wait()

    def pipe(self, label: str, ttl: str = "10m") -> Pipe:
        pipe = Pipe(self.spawn("leasehold", "pipe", "--timeout=1m", "--ttl", ttl, "--label", label))
        pipe.read_until("event", "ready")
        self.clients.append(pipe)
        return pipe

    def replace(self, operator: Pipe, old: int, new: int, snapshot_entries: int) -> None:
        self.start(new, snapshot_entries)
        time.sleep(2)
        operator.ask("member_replace", old=old, node=new, peer=self.peer[new])
        operator.read_until("event", "member_done")
        self.members = sorted({*self.members, new} - {old})
        self.stop(old)


def populate(cluster: Cluster, operator: Pipe, prefix: str) -> Json:
    """Makes holds, waits and ends of every kind. Returns a hold that was handed over."""
    ann, bob, cat, dan = (cluster.pipe(prefix + name) for name in ("ann", "bob", "cat", "dan"))

    def enqueue(pipe: Pipe, name: str, **fields: object) -> None:
        key = prefix + name
        before = operator.ask("get", key=key)["waiters_total"]
        pipe.send("acquire", key=key, **fields)
        wait_until(f"a wait for {key}", lambda: operator.ask("get", key=key)["waiters"][before:])

    ann.ask("acquire", key=prefix + "queue", value="first value")
    ann.ask("set_value", key=prefix + "queue", value="zweiter Wert ✓")
    enqueue(dan, "queue", value="dan's value")
    enqueue(bob, "queue", mode="shared", value="bob's value")
    enqueue(cat, "queue", value="cat's value")
    for reader in (ann, bob):
        reader.ask("acquire", key=prefix + "shared", mode="shared")
    enqueue(cat, "shared")
    ann.ask("acquire", key=prefix + "permits", permits=2, limit=3)
    bob.ask("acquire", key=prefix + "permits", permits=1, limit=3)
    enqueue(cat, "permits", permits=3, limit=3)
    operator.ask("set_limit", key=prefix + "permits", limit=4)
    for _ in range(2):
        ann.ask("acquire", key=prefix + "reentered", reentrant=True, lock_delay_ms=5000)
    bob.ask("acquire", key=prefix + "downgraded")
    bob.ask("mode", key=prefix + "downgraded", mode="shared")
    bob.ask("acquire_all", keys=[prefix + "{pair}/1", prefix + "{pair}/2"], value="both")
    cat.ask("campaign", name=prefix + "election", value="cat leads")
    operator.ask("request_release", key=prefix + "election", why="maintenance", within_ms=30_000)
    dan.ask("acquire", key=prefix + "released")
    dan.ask("release", key=prefix + "released")
    dan.ask("acquire", key=prefix + "forced")
    operator.ask("force_release", key=prefix + "forced", why="it hangs", now=True)
    dan.ask("acquire", key=prefix + "being-forced")
    operator.ask("force_release", key=prefix + "being-forced", why="it is slow")
    dying = cluster.pipe(prefix + "dying", ttl="2s")
    dying.ask("acquire", key=prefix + "delayed", lock_delay_ms=60_000)
    dying.process.kill()
    wait_until("a lock-delay", lambda: operator.ask("get", key=prefix + "delayed")["delays"])
    dan.ask("acquire", key=prefix + "handed-over", ttl_ms=600_000)
    return dan.ask("hand_over", key=prefix + "handed-over")


def populate_level_2(cluster: Cluster, operator: Pipe, prefix: str) -> Pipe:
    """Makes what needs the rules of level 2. Returns a session with a short TTL and a hold."""
    eve, fay, gus = (cluster.pipe(prefix + name) for name in ("eve", "fay", "gus"))

    def await_queue(key: str, *names: str) -> None:
        def labels() -> list[str]:
            return [waiter["label"] for waiter in operator.ask("get", key=key)["waiters"]]

        wait_until(f"{names} wait for {key}", lambda: labels() == [prefix + name for name in names])

    # At level 1, the waiter would reserve the second key too.
    first, second = (f"{prefix}{{ordered}}/{number}" for number in (1, 2))
    eve.ask("acquire", key=first)
    fay.send("acquire_all", keys=[first, second])
    await_queue(second, "fay")
    eve.ask("acquire", key=second, wait_ms=10_000)

    resized = prefix + "resized"
    eve.ask("acquire", key=resized, permits=1, limit=2)
    for limit in (3, 5):
        operator.ask("set_limit", key=resized, limit=limit)
    eve.ask("release", key=resized)

    switched = prefix + "switched"
    eve.ask("acquire", key=switched)
    fay.send("acquire", key=switched)
    await_queue(switched, "fay")
    gus.send("acquire", key=switched)
    await_queue(switched, "fay", "gus")
    cluster.spawn("leasehold", "request-release", switched, "--reason=deploy", f"--to={prefix}gus")
    await_queue(switched, "gus", "fay")

    brief = cluster.pipe(prefix + "brief", ttl=SHORT_TTL)
    brief.ask("acquire", key=prefix + "brief", lock_delay_ms=60_000)
    return brief


def expire(operator: Pipe, holder: Pipe, key: str) -> None:
    """Ends a short lease, which would otherwise end while a test compares the state."""
    assert operator.ask("get", key=key)["holders"], f"{key} was lost early; capture again"
    holder.process.kill()
    wait_until("a lock-delay", lambda: operator.ask("get", key=key)["delays"])


def shards_of(operator: Pipe) -> list[Json]:
    """Returns what every node says of every shard."""
    return [shard for node in operator.ask("status")["nodes"] for shard in node["shards"]]


def report(operator: Pipe) -> list[Json]:
    """Returns requests that read the whole state, each with its reply."""
    requests: list[Json] = [{"op": "ls"}, {"op": "sessions"}, {"op": "members"}]
    for prefix in ("snapshot/", "log/"):
        requests += [{"op": "get", "key": prefix + key} for key in ("released", "forced")]
    return [{"request": request, "reply": operator.ask(**request)} for request in requests]


def run(cluster: Cluster, output: Path) -> Json:
    """Runs the cluster to its end, and returns what it reported last."""
    for node in cluster.members:
        cluster.start(node, 10)
    time.sleep(2)
    operator = cluster.pipe("operator")
    cluster.replace(operator, 3, 4, 10)
    handovers = [populate(cluster, operator, "snapshot/")]
    brief = populate_level_2(cluster, operator, "snapshot/")

    # Enough entries that everything so far is purged from the logs and is in snapshots only.
    written = max(shard["last_index"] for shard in shards_of(operator))
    churn = cluster.pipe("churn")
    while min(shard["snapshot_index"] for shard in shards_of(operator)) < written + 40:
        for key in "abcdefgh":
            churn.ask("acquire", key=key)
            churn.ask("release", key=key)
    for node in cluster.members:
        cluster.stop(node)
        cluster.start(node, NO_SNAPSHOT)
        time.sleep(2)

    # From here on, everything is in the logs only.
    written = max(shard["snapshot_index"] for shard in shards_of(operator))
    expire(operator, brief, "snapshot/brief")
    cluster.replace(operator, 2, 5, NO_SNAPSHOT)
    operator = cluster.pipe("operator")
    handovers.append(populate(cluster, operator, "log/"))
    expire(operator, populate_level_2(cluster, operator, "log/"), "log/brief")
    time.sleep(1)
    backup = operator.ask("backup_create", place=str(output / "backup"))
    answers, shards = report(operator), shards_of(operator)
    assert all(0 < shard["snapshot_index"] <= written for shard in shards), shards
    assert len({shard["digest"] for shard in shards}) == SHARDS, shards

    # Clients must not release anything. Two nodes crash, and the third stops in order.
    for pipe in cluster.clients:
        pipe.process.kill()
    for node in cluster.members[1:]:
        cluster.nodes[node].kill()
        cluster.nodes[node].wait()
    cluster.stop(cluster.members[0])
    return {"answers": answers, "backup": backup, "handovers": handovers, "shards": shards[:SHARDS]}


def store(root: Path, nodes: list[int], output: Path) -> dict[str, int]:
    """Copies the data directories without trailing zeros. Returns the lengths of the files."""
    lengths = {}
    for path in sorted(path for node in nodes for path in (root / f"node{node}").rglob("*")):
        if path.is_file():
            name, content = path.relative_to(root), path.read_bytes()
            lengths[str(name)] = len(content)
            (output / name).parent.mkdir(parents=True, exist_ok=True)
            (output / name).write_bytes(content.rstrip(b"\0"))
    return lengths


def main() -> None:
    programs, output = (Path(arg).resolve() for arg in sys.argv[1:])
    output.mkdir(parents=True)
    try:
        with tempfile.TemporaryDirectory() as root, ExitStack() as stack:
            cluster = Cluster(programs, Path(root), stack)
            state = run(cluster, output)
            state["nodes"] = cluster.members
            state["files"] = store(cluster.root, cluster.members, output)
    except BaseException:
        shutil.rmtree(output)
        raise
    (output / "state.json").write_text(json.dumps(state, indent=1, sort_keys=True) + "\n")


if __name__ == "__main__":
    main()
