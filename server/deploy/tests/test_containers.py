"""The image, the compose file and the Kubernetes manifest, under podman."""

import functools
import json
import os
import shutil
import sys

import yaml
from rig import BASE, DIST, WithPodman, end_quarantine, until

PODS = ["leasehold-0", "leasehold-1", "leasehold-2"]
DOMAIN = "leasehold.default.svc"


class Containers(WithPodman):
    def setUp(self):
        super().setUp()
        documents = yaml.safe_load_all((DIST / "kubernetes.yaml").read_text())
        (self.set,) = (document for document in documents if document["kind"] == "StatefulSet")
        self.pod = self.set["spec"]["template"]["spec"]
        (self.container,) = self.pod["containers"]
        self.image = self.container["image"]
        self.podman("build", "--network=none", f"--build-arg=BASE={BASE}", "-t", self.image, DIST)
        self.assertIn(f" {self.image.split(':')[1]} ", self.podman("run", "--rm", self.image, "-V"))
        self.leaseholdd = self.unpack("leasehold") / "bin/leaseholdd"

    def operator(self, network, arguments, code=0):
        """Runs the command line in a container of its own."""
        options = [f"--network={network}", "--user=0", "--entrypoint=bash"]
        files = f"--volume={self.home}/leasehold/clients/ops:/ops:ro"
        script = f". /ops/env; leasehold {arguments}"
        return self.podman("run", "--rm", *options, files, self.image, "-c", script, code=code)

    def healthy(self, network):
        """Waits until all nodes are healthy. Returns what each uses, by its id."""
        status = json.loads(self.operator(network, "status --wait-healthy --timeout 1m --json"))
        return {node["id"]: node["io"] for node in status["nodes"]}

    def token(self, network):
        return int(self.operator(network, "lock job -- printenv LEASEHOLD_TOKEN"))

    def test_compose(self):
        shutil.copy(DIST / "compose.yaml", self.home)
        self.inside(self.leaseholdd, "init", "--shared", "lock-1", "lock-2", "lock-3")
        compose = [sys.executable, "-m", "podman_compose", "--in-pod=false"]
        self.inside(*compose, "up", "-d")
        files = f"--volume={self.home}/leasehold:/leasehold"
        self.podman("run", "--rm", "--network=leasehold_default", "--user=0", files, self.image, "open", "--dir=/leasehold")
        self.assertEqual(self.healthy("leasehold_default"), {1: "epoll", 2: "epoll", 3: "epoll"})
        self.podman("healthcheck", "run", "leasehold_lock-1_1")
        first = self.token("leasehold_default")
        self.inside(*compose, "stop", "lock-2", "lock-3")
        check = ["healthcheck", "run", "leasehold_lock-1_1"]
        until("it is unhealthy", lambda: "unhealthy" in self.podman(*check, code=None))
        self.inside(*compose, "down")
        self.inside(*compose, "up", "-d")
        self.healthy("leasehold_default")
        self.assertGreater(self.token("leasehold_default"), first)

    def test_the_image_has_certificates_for_an_https_store(self):
        store = ["ENDPOINT=https://127.0.0.1:1", "ACCESS_KEY_ID=test", "SECRET_ACCESS_KEY=test"]
        options = ["--rm", "--network=none", "--read-only", "--entrypoint=leasehold"]
        options += [f"--env=AWS_{setting}" for setting in store]
        verify = [self.image, "backup", "verify", "s3://bucket/a.backup"]
        self.assertIn("Connection refused", self.podman("run", *options, *verify, code=None))
        hidden = "--volume=/dev/null:/etc/ssl/certs/ca-certificates.crt"
        self.assertIn("no CA certificates", self.podman("run", *options, hidden, *verify, code=None))

    def mount_secret(self):
        """Lays out the secret as the kubelet does."""
        (volume,) = self.pod["volumes"]
        directory = self.home / volume["name"]
        shutil.rmtree(directory, ignore_errors=True)
        shutil.copytree(self.home / "leasehold/nodes/all", directory / "..2026")
        (directory / "..data").symlink_to("..2026")
        (directory / "..2026").chmod(0o755)
        for file in (directory / "..2026").iterdir():
            os.chown(file, 0, self.pod["securityContext"]["fsGroup"])
            file.chmod(volume["secret"]["defaultMode"])
            (directory / file.name).symlink_to(f"..data/{file.name}")

    def start_pod(self, name, *options):
        """Does with the manifest what a kubelet would."""
        user, limits = self.pod["securityContext"], self.container["securityContext"]
        data = self.home / name
        (data / "lost+found").mkdir(parents=True, exist_ok=True)
        os.chown(data, 0, user["fsGroup"])
        data.chmod(0o2775)
        sources = {"files": f"{self.home}/files:%s:ro", "data": f"{data}:%s"}
        mounts = [sources[it["name"]] % it["mountPath"] for it in self.container["volumeMounts"]]
        self.podman(
            *["run", "--detach", f"--name={name}", f"--hostname={name}", "--network=pods"],
            f"--network-alias={name}.{self.set['spec']['serviceName']}.default.svc",
            f"--user={user['runAsUser']}:{user['runAsGroup']}",
            f"--group-add={user['fsGroup']}",
            f"--read-only={limits['readOnlyRootFilesystem']}",
            f"--cap-drop={','.join(limits['capabilities']['drop'])}",
            f"--memory={self.container['resources']['limits']['memory'].removesuffix('i')}",
            *["--read-only-tmpfs=false", "--security-opt=no-new-privileges", *options],
            *(f"--volume={mount}" for mount in mounts),
            *[self.image, *(it.replace("$(ZONE)", "") for it in self.container["args"])],
        )

    def delete_pod(self, name):
        self.podman("stop", name)
        self.assertEqual(self.inspect(name)["State"]["ExitCode"], 0)
        self.podman("rm", name)

    def probe(self, name, kind):
        get = self.container[kind]["httpGet"]
        (port,) = (it["containerPort"] for it in self.container["ports"] if it["name"] == get["port"])
        address = self.inspect(name)["NetworkSettings"]["Networks"]["pods"]["IPAddress"]
        curl = ["curl", "--noproxy", "*", "-so", "/dev/null", "-w", "%{http_code}"]
        return self.inside(*curl, f"http://{address}:{port}{get['path']}", code=None)

    def test_stateful_set(self):
        self.podman("network", "create", "pods")
        self.inside(self.leaseholdd, "init", "--shared", *(f"{pod}.{DOMAIN}" for pod in PODS))
        self.mount_secret()
        self.start_pod(PODS[0])
        until("it lives", lambda: self.probe(PODS[0], "livenessProbe") == "200")
        self.assertEqual(self.probe(PODS[0], "readinessProbe"), "503")
        for pod in PODS[1:]:
            self.start_pod(pod)
        end_quarantine(functools.partial(self.operator, "pods"))
        self.assertEqual(self.healthy("pods"), {1: "epoll", 2: "epoll", 3: "epoll"})
        first = self.token("pods")

        # A rolling update. Each pod gets another address.
        for pod in reversed(PODS):
            self.delete_pod(pod)
            self.start_pod(pod, f"--security-opt=seccomp={DIST}/seccomp.json")
            until("it is ready", lambda pod=pod: self.probe(pod, "readinessProbe") == "200")
        self.assertEqual(self.healthy("pods"), {1: "uring", 2: "uring", 3: "uring"})
        # podman's name server stalls for seconds after a question about a pod that is gone.
        doctor = ["exec", PODS[1], "leaseholdd", "doctor"]
        until("all is well", lambda: self.podman(*doctor, code=None).count("the same secret") == 3)

        # A lost volume, as docs/operate/kubernetes.md#replace-a-lost-volume handles it.
        self.delete_pod(PODS[2])
        shutil.rmtree(self.home / PODS[2])
        self.start_pod(PODS[2])
        until("it is refused", lambda: "foreign_disk" in self.podman("logs", PODS[2], merged=True))
        self.assertEqual(self.probe(PODS[2], "readinessProbe"), "503")
        self.delete_pod(PODS[2])
        shutil.rmtree(self.home / PODS[2])
        config = self.home / "leasehold/nodes/all/config.toml"
        config.write_text(config.read_text().replace('"3=', '"4=') + "join = true\n")
        self.mount_secret()
        self.start_pod(PODS[2])
        until("it lives", lambda: self.probe(PODS[2], "livenessProbe") == "200")
        replace = f"member replace 3 4 --peer {PODS[2]}.{DOMAIN}:7401"
        until("it is found", lambda: "node_unreachable" not in self.operator("pods", replace, None))
        self.assertEqual(list(self.healthy("pods")), [1, 2, 4])
        self.assertGreater(self.token("pods"), first)
