"""A real Kubernetes on this host. Each machine has its own kubelet, containerd and kube-proxy.

The cluster cannot affect the host. It runs in its own network, mount, PID, IPC, UTS and cgroup namespaces,
without a route out and with an empty environment. Its control groups lie below the caller's. /sys and
/proc/sys are read-only, and the kubelet finds private files in place of the kernel settings that it would
change. Image pulls go to a closed port. Eviction for lack of resources and the removal of images are off.

Needs root, control groups v1, and the programs of `.ci/install extended`. The module is also the first
process of the control plane and of each machine.
"""

import contextlib
import json
import os
import resource
import signal
import subprocess
import sys
from pathlib import Path

from rig import ROOT, run, until

TOOLS = ROOT / "target/tools"
PATH = f"{TOOLS}/kubernetes/bin:{TOOLS}/helm/bin:{TOOLS}/containerd/usr/bin:/usr/sbin:/usr/bin:/sbin:/bin"
API = "10.99.0.1"
SANDBOX_IMAGE = "localhost/sandbox:1"
# As in many clusters. It is what keeps replaced pods from finding each other by their own names.
DNS_CACHE_S = 30
# Claims are never bound to a used volume again.
VOLUMES = 24
# How each hierarchy of control groups is mounted, and its name in /proc/self/cgroup.
HIERARCHIES = {
    **{
        name: (f"cgroup -o {name}", name)
        for name in ["cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids"]
    },
    "systemd": ("cgroup -o none,name=systemd", "name=systemd"),
    "unified": ("cgroup2", ""),
}
KUBELET_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


def do(*lines):
    for line in lines:
        run(*line.split())


def is_supported():
    return all(Path("/sys/fs/cgroup", name, "cgroup.procs").exists() for name in HIERARCHIES)


def make_groups(name):
    """Makes a control group below this process's own in each hierarchy."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    groups = {}
    for hierarchy, (_, key) in HIERARCHIES.items():
        groups[hierarchy] = Path(f"/sys/fs/cgroup/{hierarchy}{own[key]}", name)
        groups[hierarchy].mkdir()
    for file in ["cpuset.cpus", "cpuset.mems"]:
        (groups["cpuset"] / file).write_text((groups["cpuset"].parent / file).read_text())
    return groups


def boot(groups, role, number, **options):
    """Starts this module in new namespaces, which end when this process does."""
    join = "".join(f"echo $$ >{group}/cgroup.procs; " for group in groups.values())
    kinds = ["--net", "--mount", "--pid", "--ipc", "--uts", "--cgroup"]
    unshare = ["setpriv", "--pdeathsig=KILL", "unshare", *kinds, "--kill-child", "--mount-proc"]
    command = ["sh", "-ec", f'{join} exec "$@"', "sh", *unshare, sys.executable, "-B", __file__]
    process = subprocess.Popen([*command, role, str(number)], stdin=subprocess.DEVNULL, **options)
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    until("it has its namespaces", children.read_text)
    return process, children.read_text().strip()


def confine(host_name):
    """Hides the host's settings, and all control groups but our own."""
    assert os.getpid() == 1, "this must run in namespaces of its own"
    do("umount --lazy /sys", "mount -t sysfs sysfs /sys", "mount -o remount,bind,ro /sys")
    do("mount -t tmpfs tmpfs /sys/fs/cgroup", "mount -t tmpfs tmpfs /run")
    for name, (mount, _) in HIERARCHIES.items():
        do(f"mkdir /sys/fs/cgroup/{name}", f"mount -t {mount} cgroup /sys/fs/cgroup/{name}")
    do("mount --bind /proc/sys /proc/sys", "mount --bind /proc/sys/net /proc/sys/net")
    do("mount -o remount,bind,ro /proc/sys")
    private = {f"/proc/sys/{name}": value for name, value in KUBELET_SETTINGS.items()}
    for path, value in {**private, "/etc/resolv.conf": "nameserver 127.0.0.1"}.items():
        copy = Path("/run", Path(path).name)
        copy.write_text(f"{value}\n")
        do(f"mount --bind {copy} {path}")
    do(f"hostname {host_name}", "ip link set lo up")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


def serve(line, **variables):
    with Path("log", f"{os.uname().nodename}-{line.split()[0]}").open("a") as log:
        subprocess.Popen(line.split(), stdout=log, stderr=log, env={**os.environ, **variables})


def succeeds(line):
    return subprocess.run(line.split(), capture_output=True, check=False).returncode == 0


def write_credentials(state):
    """One administrator's certificate serves every part, as a client and as the API server."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
    do(
        f"{new} -subj /CN=test -keyout ca.key -out ca.pem",
        f"{new} -subj /O=system:masters/CN=test -keyout admin.key -out admin.pem -CA ca.pem -CAkey ca.key"
        f" -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{API},IP:10.96.0.1",
        "openssl genrsa -out accounts.key",
        f"kubectl config set-cluster test --server=https://{API}:6443 --certificate-authority={state}/ca.pem",
        f"kubectl config set-credentials test --client-certificate={state}/admin.pem"
        f" --client-key={state}/admin.key",
        "kubectl config set-context test --cluster=test --user=test",
        "kubectl config use-context test",
    )


def create_volumes(state):
    """Every machine sees every volume, so a volume follows its pod as a cloud disk does."""
    default = {"name": "disk", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    items = [{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": default}]
    items[0]["provisioner"] = "kubernetes.io/no-provisioner"
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    for number in range(VOLUMES):
        path = state / f"volume-{number}"
        path.mkdir()
        spec = {"storageClassName": "disk", "capacity": {"storage": "5Gi"}, "accessModes": ["ReadWriteOnce"]}
        spec |= {
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
        }
        items.append(
            {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec}
        )
    run(
        "kubectl", "create", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    )


def control_plane(state, machines):
    confine("control")
    do("ip link add lan type bridge", f"ip address add {API}/24 dev lan", "ip link set lan up")
    write_credentials(state)
    serve("etcd --data-dir=etcd --unsafe-no-fsync")
    serve(
        f"kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address={API} --advertise-address={API}"
        " --tls-cert-file=admin.pem --tls-private-key-file=admin.key --client-ca-file=ca.pem"
        " --kubelet-client-certificate=admin.pem --kubelet-client-key=admin.key --authorization-mode=RBAC"
        " --kubelet-preferred-address-types=InternalIP --service-cluster-ip-range=10.96.0.0/24"
        f" --service-account-issuer=https://{API}:6443 --service-account-key-file=accounts.key"
        " --service-account-signing-key-file=accounts.key"
    )
    until("the API server is ready", lambda: succeeds("kubectl get --raw /readyz"))
    alone = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
    serve(f"kube-scheduler {alone}")
    serve(
        f"kube-controller-manager {alone} --root-ca-file=ca.pem --flex-volume-plugin-dir={state}/plugins"
        " --service-account-private-key-file=accounts.key"
    )
    names = (
        f"kubernetes cluster.local {{\nkubeconfig kubeconfig test\nttl {DNS_CACHE_S}\n}}\ncache {DNS_CACHE_S}"
    )
    others = "template ANY ANY {\nrcode NXDOMAIN\n}"
    zones = {"cluster.local": names, ".": others}
    Path("Corefile").write_text(
        "".join(f"{zone} {{\nbind {API}\n{rules}\n}}\n" for zone, rules in zones.items())
    )
    serve("coredns -conf Corefile")
    create_volumes(state)
    for number in range(1, machines + 1):
        _, pid = boot(make_groups(f"machine-{number}"), "machine", number)
        do(
            f"ip link add to-{number} type veth peer name eth0 netns {pid}",
            f"ip link set to-{number} master lan up",
            f"ip route add 10.100.{number}.0/24 via 10.99.0.1{number}",
        )


def write_machine_settings(state, own, number):
    addresses = {"type": "host-local", "subnet": f"10.100.{number}.0/24", "routes": [{"dst": "10.96.0.0/13"}]}
    bridge = {"type": "bridge", "bridge": "pods", "isGateway": True, "hairpinMode": True, "ipam": addresses}
    (own / "cni/pods.conflist").write_text(
        json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]})
    )
    unused = ["internal.v1.opt", "internal.v1.tracing", "tracing.processor.v1.otlp", "snapshotter.v1.aufs"]
    (own / "containerd.toml").write_text(f"""
        version = 2
        disabled_plugins = {json.dumps([f"io.containerd.{name}" for name in unused])}
        grpc = {{ address = "{own}/socket" }}
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{SANDBOX_IMAGE}"
        restrict_oom_score_adj = true
        disable_apparmor = true
        cni = {{ bin_dir = "{TOOLS}/containerd/usr/lib/cni", conf_dir = "{own}/cni" }}
    """)
    signals = ["memory.available", "nodefs.available", "nodefs.inodesFree", "imagefs.available"]
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": f"10.99.0.1{number}",
        "authentication": {"x509": {"clientCAFile": f"{state}/ca.pem"}},
        "cgroupDriver": "cgroupfs",
        "clusterDNS": [API],
        "clusterDomain": "cluster.local",
        "containerRuntimeEndpoint": f"unix://{own}/socket",
        "resolvConf": "",
        "volumePluginDir": f"{own}/plugins",
        # The rest leaves the host alone.
        "evictionHard": dict.fromkeys(signals, "0%"),
        "failSwapOn": False,
        "imageGCHighThresholdPercent": 100,
        "localStorageCapacityIsolation": False,
        "makeIPTablesUtilChains": False,
        "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        "oomScoreAdj": 0,
        "protectKernelDefaults": True,
    }
    (own / "kubelet.json").write_text(json.dumps(kubelet))


def machine(state, number):
    own, address = state / f"machine-{number}", f"10.99.0.1{number}"
    confine(own.name)
    do(f"mkdir -p {own}/lib {own}/log {own}/cni")
    do(f"mount --bind {own}/lib /var/lib", f"mount --bind {own}/log /var/log", "mount --make-rshared /")
    until("it is plugged in", lambda: succeeds("ip link set eth0 up"))
    do(f"ip address add {address}/24 dev eth0", "ip route add 10.96.0.0/24 dev eth0")
    do(*(f"ip route add 10.100.{other}.0/24 via 10.99.0.1{other}" for other in {*range(1, 10)} - {number}))
    write_machine_settings(state, own, number)
    closed = "http://127.0.0.1:9"
    serve(f"containerd --config {own}/containerd.toml", HTTP_PROXY=closed, HTTPS_PROXY=closed)
    until(
        "it has the images", lambda: succeeds(f"ctr -a {own}/socket -n k8s.io images import images.tar"), 300
    )
    serve(f"kubelet --config={own}/kubelet.json --kubeconfig=kubeconfig --node-ip={address}")
    serve(
        "kube-proxy --kubeconfig=kubeconfig --proxy-mode=nftables --oom-score-adj=0 --conntrack-max-per-core=0"
        " --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0"
    )


class Kubernetes:
    """Runs a cluster in the directory `state`, whose `images.tar` has all images and SANDBOX_IMAGE."""

    def __init__(self, state, machines):
        self.state, self.machines = state, machines
        self.environment = {"PATH": PATH, "HOME": str(state), "KUBECONFIG": f"{state}/kubeconfig"}

    def __enter__(self):
        (self.state / "log").mkdir()
        self.groups = make_groups(f"leasehold-kubernetes-{os.getpid()}")
        (self.groups["memory"] / "memory.limit_in_bytes").write_text("8G")
        (self.groups["pids"] / "pids.max").write_text("8192")
        self.process, pid = boot(self.groups, "control", self.machines, cwd=self.state, env=self.environment)
        self.enter = ["nsenter", f"--target={pid}", "--net"]
        return self

    def wait_until_ready(self):
        def ready():
            return run(*self.enter, "kubectl", "get", "nodes", env=self.environment, code=None).count(
                " Ready "
            )

        until("all machines are ready", lambda: ready() == self.machines, 400)

    def cut_power(self, machine):
        """All the machine's processes end with the first one of its namespace."""
        for pid in (self.groups["pids"] / machine / "cgroup.procs").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        for group in self.groups.values():
            until("its processes are gone", lambda it=group: succeeds(f"find {it} -depth -type d -delete"))


if __name__ == "__main__":
    {"control": control_plane, "machine": machine}[sys.argv[1]](Path.cwd(), int(sys.argv[2]))
    # The first process of a namespace inherits every orphan.
    while True:
        os.wait()
