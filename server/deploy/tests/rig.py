"""What the tests of target/dist share: private networks, a fresh Debian, and podman."""

import functools
import json
import os
import re
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
DIST = ROOT / "target/dist"
BASE = "localhost/fresh-debian"

# runc also works with both versions of control groups at once. podman's own limits may be too high.
CONTAINERS_CONF = """
[containers]
default_ulimits = ["nofile=16384:16384", "nproc=4096:4096"]
[engine]
runtime = "runc"
events_logger = "none"
tmp_dir = "{home}/libpod"
[network]
network_config_dir = "{home}/networks"
"""
STORAGE_CONF = """
[storage]
driver = "overlay"
graphroot = "{home}/storage"
runroot = "{home}/run"
"""


def end_quarantine(leasehold):
    """Opens a new installation by its id, as the refusal of the bare command says."""
    refusal = leasehold("end-quarantine --timeout 4m", code=None)
    leasehold(re.search(r"by hand: leasehold (end-quarantine \w+)", refusal)[1])


def run(*command, code=0, merged=False, **options):
    """Returns the output of a command, which must end with `code` unless that is None."""
    result = subprocess.run(
        list(map(str, command)), check=False, capture_output=True, text=True, timeout=3600, **options
    )
    if code is not None and result.returncode != code:
        raise AssertionError(f"{command}: {result.returncode}\n{result.stdout}{result.stderr}")
    return result.stdout + (result.stderr if merged or result.returncode else "")


def until(what, happened, seconds=90):
    deadline = time.monotonic() + seconds
    while not happened():
        assert time.monotonic() < deadline, f"it did not happen: {what}"
        time.sleep(0.2)


def built(pattern):
    (path,) = DIST.glob(pattern)
    return path


def manual(page, heading, block=0):
    """Returns a block of code below a heading."""
    text = (ROOT / f"docs/{page}.md").read_text()
    section = text.split(f"\n## {heading}\n")[1]
    return re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)[block]


@functools.cache
def debian():
    """Returns the root directory of a minimal Debian with systemd, needrestart and cron."""
    packages = ["systemd-sysv", "needrestart", "cron"]
    root = ROOT / "target/tools" / "-".join(["debian", *packages])
    if not (root / "complete").exists():
        targets = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
        mirror = run(*targets).split()[0]
        run("debootstrap", "--variant=minbase", f"--include={','.join(packages)}", "bookworm", root, mirror)
        (root / "complete").touch()
    return root


class Isolated(unittest.TestCase):
    """A test with a directory outside the checkout, and a network namespace of its own."""

    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.home.chmod(0o755)
        self.environment = dict(os.environ)
        script = "ip link set lo up && echo && exec sleep infinity"
        holder = self.start("unshare", "--net", "sh", "-c", script, stdout=subprocess.PIPE)
        holder.stdout.readline()
        self.enter = ["nsenter", f"--net=/proc/{holder.pid}/ns/net"]

    def start(self, *command, **options):
        process = self.enterContext(subprocess.Popen(list(map(str, command)), **options))
        self.addCleanup(process.kill)
        return process

    def inside(self, *command, **options):
        return run(*self.enter, *command, **{"cwd": self.home, "env": self.environment, **options})

    def unpack(self, name):
        """Unpacks an archive, and returns its directory."""
        archive = built(f"{name}-[0-9]*.tar.gz")
        run("tar", "-xf", archive, "-C", self.home)
        return self.home / archive.name.removesuffix(".tar.gz")

    def start_node(self, programs):
        """Starts a single node on the default ports."""
        (self.home / "secret").touch(0o600)
        (self.home / "secret").write_text("the secret of a cluster of tests")
        secret = f"--secret-file={self.home}/secret"
        node = [programs / "leaseholdd", "start", "--node-id=1", f"--data-dir={self.home}/data", secret]
        self.start(*self.enter, *node, stderr=subprocess.DEVNULL)
        status = functools.partial(self.inside, programs / "leasehold", "status", code=None)
        until("it is ready", lambda: "1 of 1 nodes healthy" in status())
        end_quarantine(lambda line, **options: self.inside(programs / "leasehold", *line.split(), secret, **options))


class WithPodman(Isolated):
    """The same, with a podman of its own that has the image BASE."""

    def setUp(self):
        super().setUp()
        if run("stat", "--file-system", "--format=%T", self.home).strip() == "overlayfs":
            self.fail(f"containers cannot be kept on an overlay: mount a volume at {self.home.parent}")
        for name, text in [("CONTAINERS", CONTAINERS_CONF), ("CONTAINERS_STORAGE", STORAGE_CONF)]:
            (self.home / name).write_text(text.format(home=self.home))
            self.environment[f"{name}_CONF"] = str(self.home / name)
        self.addCleanup(run, "umount", self.home / "storage/overlay", code=None)
        self.addCleanup(self.podman, "rm", "--all", "--force", "--time=0")
        self.inside("sh", "-c", f'tar -C "$0" -c . | podman import --quiet - {BASE}', debian())

    def podman(self, *arguments, **options):
        return self.inside("podman", *arguments, **options)

    def inspect(self, container):
        return json.loads(self.podman("inspect", "--type=container", container))[0]

    def boot(self, host, *options):
        """Starts a machine with systemd in the network `site`. All machines share the directory `shared`."""
        # A unit's sandbox needs to mount, and its own filter of system calls is under test.
        # needrestart reads the memory maps of other users' processes.
        rights = ["--cap-add=SYS_ADMIN,SYS_PTRACE", "--security-opt=seccomp=unconfined", "--systemd=always"]
        names = [f"--name={host}", f"--hostname={host}", "--network=site"]
        shared = f"--volume={self.home}/shared:/shared"
        self.podman("run", "--detach", *rights, *options, shared, *names, BASE, "/sbin/init")
        state = "systemctl is-system-running"
        until("it is up", lambda: self.on(host, state, code=None).strip() in {"running", "degraded"})

    def on(self, host, script, **options):
        return self.podman("exec", "--workdir=/shared", host, "bash", "-ec", script, **options)
