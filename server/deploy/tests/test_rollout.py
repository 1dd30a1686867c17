"""Rollouts on Kubernetes' own API server and controllers. The test plays the kubelet."""

import json
import shutil
import subprocess
import sys

from rig import DIST, ROOT, Isolated, until

PODS = ["leasehold-0", "leasehold-1", "leasehold-2"]
SERVER = "https://127.0.0.1:6443"
# The address of all pods. The API server connects to no pod on a loopback address.
POD_IP = "192.0.2.1"
# Plays the pods' port 7402, and answers with the code in the file `stopz`.
PORT = f"""
import http.server, pathlib
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(int(pathlib.Path("stopz").read_text()) if self.path == "/stopz" else 500)
        self.end_headers()
http.server.HTTPServer(("{POD_IP}", 7402), Handler).serve_forever()
"""


class Rollout(Isolated):
    def setUp(self):
        super().setUp()
        path = f"{ROOT}/target/tools/kubernetes/bin:{self.environment['PATH']}"
        for program in ["etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "openssl"]:
            if not shutil.which(program, path=path):
                self.skipTest(f"{program} is missing: see docs/contributing/TESTING.md")
        self.environment = {"PATH": path, "HOME": str(self.home), "KUBECONFIG": f"{self.home}/config"}
        (self.home / "tokens").write_text("test,test,test,system:masters\n")
        self.inside("openssl", "genrsa", "-out", "key")
        self.kubectl(f"config set-cluster test --server={SERVER} --insecure-skip-tls-verify")
        self.kubectl("config set-credentials test --token=test")
        self.kubectl("config set-context test --cluster=test --user=test")
        self.kubectl("config use-context test")
        self.serve("etcd")
        self.serve(
            "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=tokens"
            " --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none"
            " --service-account-key-file=key --service-account-signing-key-file=key"
            f" --service-account-issuer={SERVER} --disable-admission-plugins=ServiceAccount"
        )
        until("the API server is ready", lambda: self.kubectl("get --raw /readyz", code=None) == "ok")
        self.serve(
            "kube-controller-manager --kubeconfig=config --controllers=statefulset,disruption"
            " --leader-elect=false --secure-port=0"
        )
        self.kubectl("create namespace locks")
        self.inside("ip", "address", "add", POD_IP, "dev", "lo")
        (self.home / "stopz").write_text("200")
        (self.home / "port.py").write_text(PORT)
        self.serve(f"{sys.executable} port.py")

    def serve(self, line):
        options = {"cwd": self.home, "env": self.environment, "stderr": subprocess.DEVNULL}
        self.start(*self.enter, *line.split(), **options)

    def kubectl(self, line, *more, **options):
        namespace = [] if line.startswith("config") else ["-n", "locks"]
        return self.inside("kubectl", *namespace, *line.split(), *more, **options)

    def get(self, what):
        return json.loads(self.kubectl(f"get {what} -o json"))

    def pods(self):
        return {pod["metadata"]["name"]: pod for pod in self.get("pods")["items"]}

    def uids(self):
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def report(self, pod, ready):
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(ready)}]}
        status |= {"podIP": POD_IP, "podIPs": [{"ip": POD_IP}]}
        self.kubectl(f"patch pod {pod} --subresource=status -p", json.dumps({"status": status}))

    def wait_for_budget(self, healthy):
        until("it is counted", lambda: self.get("pdb/leasehold")["status"]["currentHealthy"] == healthy)

    def change(self, line):
        self.kubectl(line)
        wanted = self.get("sts/leasehold")["metadata"]["generation"]
        until("it is seen", lambda: self.get("sts/leasehold")["status"]["observedGeneration"] == wanted)

    def roll_out(self, timeout, on_start):
        """Returns the exit code and the replaced pods. `on_start` reports on each new pod."""
        known, replaced = self.uids(), []
        environment = {**self.environment, "TIMEOUT": str(timeout)}
        script = self.start(*self.enter, DIST / "rollout.sh", "-n", "locks", env=environment)

        def has_ended():
            code, uids = script.poll(), self.uids()
            for pod, uid in uids.items() - known.items():
                known[pod] = uid
                replaced.append(pod)
                on_start(pod)
            return code is not None and len(uids) == len(PODS)

        until("the rollout ends", has_ended)
        return script.returncode, replaced

    def test_no_rollout_takes_a_second_pod(self):
        # The manifest of 0.2.0 had no strategy.
        lines = (DIST / "kubernetes.yaml").read_text().splitlines()
        self.kubectl("apply -f -", input="\n".join(it for it in lines if "updateStrategy" not in it))
        until("the pods exist", lambda: list(self.pods()) == PODS)
        self.kubectl("apply -f", DIST / "kubernetes.yaml")
        self.change('patch sts/leasehold -p {"spec":{"minReadySeconds":0}}')
        for pod in PODS:
            self.report(pod, pod != PODS[0])
        self.wait_for_budget(2)

        before = self.uids()
        self.change("rollout restart sts/leasehold")
        self.change("set image sts/leasehold leaseholdd=wrong")
        self.assertEqual(self.uids(), before)
        self.assertEqual(self.roll_out(5, lambda pod: self.report(pod, False)), (1, PODS[:1]))

        def another_fails(pod):
            self.report(PODS[1], False)
            self.wait_for_budget(1)
            self.report(pod, True)

        self.change("set image sts/leasehold leaseholdd=right")
        self.assertEqual(self.roll_out(15, another_fails), (1, PODS[:1]))

        order = [PODS[1], PODS[2], PODS[0]]
        self.assertEqual(self.roll_out(60, lambda pod: self.report(pod, True)), (0, order))
        self.assertEqual({pod["spec"]["containers"][0]["image"] for pod in self.pods().values()}, {"right"})

        self.wait_for_budget(3)
        (self.home / "stopz").write_text("503")
        self.assertEqual(self.roll_out(5, lambda pod: self.report(pod, True)), (1, []))
        (self.home / "stopz").write_text("200")
        self.assertEqual(self.roll_out(60, lambda pod: self.report(pod, True)), (0, PODS[::-1]))

        self.kubectl("delete pdb/leasehold")
        self.assertEqual(self.roll_out(5, lambda pod: self.report(pod, True)), (1, []))
