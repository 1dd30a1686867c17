"""Follows the manual on a real Kubernetes, under `restricted` Pod Security, while a client holds a lock."""

import json
import re
import shutil
import sys
import time

from machines import SANDBOX_IMAGE, Kubernetes, is_supported
from rig import BASE, DIST, ROOT, WithPodman, built, until

IMAGE, OLD_IMAGE = "localhost/leasehold:new", "localhost/leasehold:old"
OLD_MANIFEST = ROOT / "bench/tests/compat/golden/40add644/kubernetes.yaml"
OLD_PROGRAMS = ROOT / "target/releases/40add644"
NODES = "app.kubernetes.io/name=leasehold"
INSTALL, CHANGES, RECIPES = "operate/kubernetes", "operate/kubernetes-changes", "recipes/kubernetes"


def manual(page, heading):
    """Returns the first block of code below a heading."""
    section = (ROOT / f"docs/{page}.md").read_text().split(f"\n## {heading}\n")[1]
    return re.search(r"```\w+\n(.*?)```", section, re.DOTALL)[1].replace("YOUR_IMAGE", IMAGE)


class RealKubernetes(WithPodman):
    def setUp(self):
        if not is_supported():
            self.skipTest("it needs control groups v1")
        super().setUp()
        state = self.home / "state"
        state.mkdir()
        self.build_images(state / "images.tar")
        cluster = self.enterContext(Kubernetes(state, machines=5))
        programs = self.unpack("leasehold") / "bin"
        # podman cleans up after the cluster has ended, where it has worked.
        self.addCleanup(vars(self).update, enter=self.enter, environment=self.environment)
        self.enter = cluster.enter
        self.environment = {**cluster.environment, "PATH": f"{programs}:{cluster.environment['PATH']}"}
        for file in [built("leasehold-*.tgz"), DIST / "rollout.sh"]:
            shutil.copy(file, self.home)
        cluster.wait_until_ready()

    def build_images(self, archive):
        build = ["build", "--network=none", "--quiet", f"--build-arg=BASE={BASE}", "--tag"]
        self.podman(*build, IMAGE, DIST)
        old = f'FROM {BASE}\nCOPY leaseholdd leasehold /usr/local/bin/\nENTRYPOINT ["leaseholdd"]'
        self.podman(*build, OLD_IMAGE, "--file=-", OLD_PROGRAMS, input=old)
        sandbox = f'FROM {BASE}\nUSER 65535\nENTRYPOINT ["sleep", "infinity"]'
        self.podman(*build, SANDBOX_IMAGE, "--file=-", OLD_PROGRAMS, input=sandbox)
        self.podman("save", "--multi-image-archive", "--output", archive, IMAGE, OLD_IMAGE, SANDBOX_IMAGE)

    def shell(self, script):
        return self.inside("bash", "-ec", script)

    def kubectl(self, line, **options):
        return self.inside("kubectl", "-n", "locks", *line.split(), **options)

    def ops(self, line, **options):
        return self.kubectl(f"exec deploy/leasehold-ops -- leasehold {line}", **options)

    def pods(self, selector=NODES):
        return json.loads(self.kubectl(f"get pods -o json -l {selector}"))["items"]

    def assert_healthy(self, ids):
        status = json.loads(self.ops("status --wait-healthy --timeout 2m --json"))
        self.assertEqual(sorted(node["id"] % 1000 for node in status["nodes"]), ids)

    def create_namespace(self):
        self.kubectl("create namespace locks")
        self.kubectl("label namespace locks pod-security.kubernetes.io/enforce=restricted")
        until("pods can be created", lambda: "NotFound" not in self.kubectl("get sa/default", code=None))

    def start_holder(self, pod):
        command = pod.replace("sleep, infinity", "sh, -c, echo held && exec sleep infinity")
        self.kubectl("create -f -", input=command)
        until("it holds the lock", lambda: "held" in self.kubectl("logs holder", code=None).split())

    def holds(self):
        """The holder's pod ends if its lock is lost."""
        return self.kubectl("get pod/holder -o jsonpath={.status.phase}") == "Running"

    def step(self, action):
        began = time.monotonic()
        try:
            action()
            self.assertTrue(self.holds(), self.kubectl("logs holder"))
        except AssertionError:
            print(self.kubectl("get pods -o wide"), self.kubectl(f"logs --prefix -l {NODES}", code=None))
            raise
        print(f"\n{action.__name__}: {time.monotonic() - began:.0f} s", end="", file=sys.stderr)

    def test_the_manual(self):
        for action in [self.upgrade_from_the_old_manifest, self.drain]:
            self.step(action)
        self.kubectl("delete pod/holder")
        self.kubectl("delete namespace locks")
        shutil.rmtree(self.home / "leasehold")
        for action in [
            self.install,
            self.lose_all_volumes,
            *[self.drain] * 3,
            self.grow_and_upgrade,
            self.lose_one_volume,
            self.run_the_recipes_and_renew_certificates,
        ]:
            self.step(action)
        self.restore()

    def test_pods_that_lose_their_data(self):
        self.create_namespace()
        install = manual(INSTALL, "Install").replace("--set ", "--set storage.kind=emptyDir,")
        self.assertIn("I hold the lock", self.shell(install))
        self.start_holder(manual(INSTALL, "Connect an application"))
        for generation in range(1, 4):
            self.step(self.drain)
            self.assertIn(f"{generation}003", self.ops("member list"))
        self.step(self.reinstall_without_volumes)

    def reinstall_without_volumes(self):
        """Nothing that the installation brings along may end the quarantine."""
        helm = next(line for line in manual(INSTALL, "Install").splitlines() if line.startswith("helm"))
        self.kubectl("delete pod/holder")
        self.start_holder(manual(INSTALL, "Connect an application").replace("--,", "--ttl=60s, --,"))
        self.shell("helm -n locks uninstall leasehold")
        self.lose_all_volumes(then=helm)

    def upgrade_from_the_old_manifest(self):
        self.create_namespace()
        manifest = OLD_MANIFEST.read_text().replace("leasehold:0.4.0", OLD_IMAGE)
        self.shell(
            f"{OLD_PROGRAMS}/leaseholdd init --shared leasehold-{{0,1,2}}.leasehold.locks.svc --tenant reports\n"
            "kubectl -n locks create secret generic leasehold --from-file=leasehold/nodes/all\n"
            "kubectl -n locks create secret generic old --from-file=leasehold/clients/reports"
        )
        self.kubectl("apply -f -", input=manifest)
        self.kubectl("wait sts/leasehold --for=jsonpath={.status.readyReplicas}=3 --timeout=3m")
        pod = manual(INSTALL, "Connect an application").replace(IMAGE, OLD_IMAGE)
        pod = re.sub(r".*envFrom.*\n", "", pod).replace("leasehold-client-reports", "old")
        sourced = """[bash, -c, '. /etc/leasehold/env && exec "$@"', bash, leasehold,"""
        self.start_holder(pod.replace("[leasehold,", sourced))
        self.shell(manual(CHANGES, "Upgrade from the manifest of 0.4.0"))
        self.assertEqual({pod["spec"]["containers"][0]["image"] for pod in self.pods()}, {IMAGE})
        self.assertIn("leasehold-0.locks.svc", self.ops("status"))

    def install(self):
        self.create_namespace()
        self.assertIn("I hold the lock", self.shell(manual(INSTALL, "Install")))
        self.start_holder(manual(INSTALL, "Connect an application").replace("--,", "--ttl=60s, --,"))

    def lose_all_volumes(self, then="true"):
        self.kubectl(f"delete pvc,pod -l {NODES}")
        self.shell(then)

        def is_refused():
            answer = self.ops("lock reports/example --try --json --timeout 2s -- echo GRANTED", code=None)
            self.assertNotIn("GRANTED", answer)
            return "quarantined" in answer

        until("the new cluster refuses the key", is_refused)
        until("the holder knows of its loss", lambda: is_refused() and not self.holds())
        self.ops("end-quarantine")
        self.kubectl("delete pod/holder")
        self.start_holder(manual(INSTALL, "Connect an application"))

    def drain(self):
        """As quickly as the budget allows. Pods without a node stay, since the holder is one."""
        for number in range(3):
            machine = self.kubectl(f"get pod/leasehold-{number} -o jsonpath={{.spec.nodeName}}")
            self.kubectl(f"drain {machine} --pod-selector={NODES} --timeout=3m")
            self.kubectl(f"uncordon {machine}")
        self.assert_healthy([1, 2, 3])

    def grow_and_upgrade(self):
        add = manual(CHANGES, "Add a node")
        self.shell(add)
        self.shell(add.replace("add 4 --peer leasehold-3", "add 5 --peer leasehold-4"))
        before = {pod["metadata"]["uid"] for pod in self.pods()}
        self.shell(manual(CHANGES, "Roll out a change").replace("--set ", "--set gateway.enabled=true,"))
        self.assertEqual(len({pod["metadata"]["uid"] for pod in self.pods()} - before), 5)
        self.assert_healthy([1, 2, 3, 4, 5])
        self.kubectl("wait deploy/leasehold-gateway --for=condition=Available")

    def lose_one_volume(self):
        self.kubectl("delete pvc/data-leasehold-2 pod/leasehold-2")
        until("it is refused", lambda: "foreign_disk" in self.kubectl("logs leasehold-2", code=None))
        self.shell(manual(CHANGES, "Replace a lost volume"))
        self.assert_healthy([1, 2, 4, 5, 6])

    def run_the_recipes_and_renew_certificates(self):
        """Together, because both mostly wait."""

        def processes():
            return [
                (pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"])
                for pod in self.pods()
            ]

        def expiry(pod):
            page = self.kubectl(f"get --raw /api/v1/namespaces/locks/pods/{pod}:7402/proxy/metrics")
            return re.search(r"^leasehold_certificate_expires_seconds\S* (\S+)", page, re.MULTILINE)[1]

        before, old_expiry = processes(), expiry("leasehold-0")
        self.shell(manual(CHANGES, "Renew certificates"))
        self.run_the_recipes()
        until("all use it", lambda: old_expiry not in {expiry(f"leasehold-{n}") for n in range(5)}, 150)
        self.assertEqual(processes(), before)

    def run_the_recipes(self):
        def logs(selector):
            return self.kubectl(f"logs -l {selector}", code=None)

        self.kubectl("create -f -", input=manual(RECIPES, "Elect one leader among a Deployment's pods"))
        job = manual(RECIPES, "Run a CronJob once").replace("0 3 * * *", "* * * * *")
        self.kubectl("create -f -", input=f"{job}---\n{job.replace('name: nightly', 'name: twin')}")
        until("one leads", lambda: logs("app=scheduler").splitlines().count("I lead") == 1)
        jobs = "batch.kubernetes.io/job-name"

        def have_both_ended():
            ended = [pod for pod in self.pods(jobs) if pod["status"]["phase"] in ["Succeeded", "Failed"]]
            return len({pod["metadata"]["name"].split("-")[0] for pod in ended}) == 2

        until("both have run", have_both_ended, 150)
        self.assertNotIn("Failed", [pod["status"]["phase"] for pod in self.pods(jobs)])
        self.assertEqual(logs(jobs).count("the report is done"), 1)
        self.kubectl("delete cronjobs --all")

    def restore(self):
        self.shell(
            manual(CHANGES, "Use the cluster from your machine").replace(
                "7400 &", "7400 >/dev/null 2>&1 &\ntrap 'kill $!' EXIT"
            )
        )
        config = self.home / "leasehold/nodes/all/config.toml"
        config.write_text(config.read_text().replace("join = true", ""))
        self.shell(
            "leaseholdd kubernetes --dir leasehold; kubectl -n locks apply -f leasehold/kubernetes/secrets"
        )
        self.shell(manual(CHANGES, "Restore"))
        until("it is restored", lambda: "QUARANTINE" in self.ops("status", code=None))
        self.assertIn("restored from a backup", self.ops("end-quarantine", code=None))
