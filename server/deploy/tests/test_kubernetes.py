"""Follows the manual on a real Kubernetes, under `restricted` Pod Security, while a client holds a lock."""

import json
import re
import shutil
import subprocess
import sys
import time

import rig
from machines import API, SANDBOX_IMAGE, TOOLS, Kubernetes, is_supported
from rig import BASE, DIST, ROOT, WithPodman, built, end_quarantine, run, until

IMAGE = "localhost/leasehold:new"
LAST, LAST_IMAGE = "d7bb92dc", "localhost/leasehold:last"
APP_IMAGE = "localhost/scheduler:1"
LAST_PROGRAMS = ROOT / "target/releases" / LAST
NODES = "app.kubernetes.io/name=leasehold"
PAGE, RECIPES = "operate/kubernetes", "recipes/jobs"


def manual(page, heading, block=0):
    return rig.manual(page, heading, block).replace("YOUR_IMAGE", IMAGE)


def until_its_end(script):
    """Lets a script's forwarded port end with it."""
    return script.replace("7400 &", "7400 >/dev/null 2>&1 &\ntrap 'kill $!' EXIT")


class RealKubernetes(WithPodman):
    def setUp(self):
        if not is_supported():
            self.skipTest("it needs control groups v1")
        super().setUp()
        state = self.home / "state"
        state.mkdir()
        self.build_images(state / "images.tar")
        self.cluster = cluster = self.enterContext(Kubernetes(state, machines=5))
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
        self.podman(*build, LAST_IMAGE, "--file=-", LAST_PROGRAMS, input=old)
        sandbox = f'FROM {BASE}\nUSER 65535\nENTRYPOINT ["sleep", "infinity"]'
        self.podman(*build, SANDBOX_IMAGE, "--file=-", LAST_PROGRAMS, input=sandbox)
        app = f"FROM {IMAGE}\nCOPY scheduler.pl /usr/local/bin/scheduler"
        self.podman(*build, APP_IMAGE, "--file=-", ROOT / "server/deploy/tests", input=app)
        images = [IMAGE, LAST_IMAGE, SANDBOX_IMAGE, APP_IMAGE]
        self.podman("save", "--multi-image-archive", "--output", archive, *images)

    def shell(self, script, **options):
        return self.inside("bash", "-ec", script, **options)

    def start_again(self):
        self.kubectl("delete pod/holder")
        self.kubectl("delete namespace locks")
        shutil.rmtree(self.home / "leasehold")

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
        for action in [
            self.install,
            self.lose_all_volumes,
            *[self.drain] * 3,
            self.grow_and_upgrade,
            self.lose_one_volume,
            self.run_the_recipes_and_renew_certificates,
        ]:
            self.step(action)

    def test_restores(self):
        self.create_namespace()
        tenants = "--tenant first --tenant second --tenant third --tenant"
        self.assertIn("I hold the lock", self.shell(until_its_end(manual(PAGE, "Install")).replace("--tenant", tenants)))
        self.forwarded("leaseholdd tenant apply --dir leasehold --from-env")
        for tenant, has_survivor in [("first", True), ("second", False)]:
            with self.subTest(has_survivor=has_survivor):
                self.restore_after_revoking(tenant, has_survivor)
        with self.subTest(uses_helm=False):
            self.restore_after_revoking("third", has_survivor=True, uses_helm=False)

    def test_a_rolling_update_and_a_late_network(self):
        self.install()
        for action in [self.update_the_deployment, self.run_a_job_before_its_network]:
            self.step(action)

    def test_pods_that_lose_their_data(self):
        self.create_namespace()
        # The changelog's step for a chart that used to pass these settings.
        configure = (
            "sed -i -e '/^data-dir/d' -e '1i rejoin = true' -e '1i keep-dir = \"/var/lib/leasehold\"' "
            "-e '1i data-dir = \"/var/lib/leasehold/data\"' leasehold/nodes/all/config.toml\n"
            "echo 'storage: { kind: emptyDir, configured: true }' > leasehold/kubernetes/storage.yaml\n"
            "leaseholdd kubernetes --dir leasehold\n"
        )
        install = until_its_end(manual(PAGE, "Install")).replace("\nkubectl ", f"\n{configure}kubectl ", 1)
        self.assertIn("I hold the lock", self.shell(install))
        self.start_holder(manual(PAGE, "Connect an application"))
        for generation in range(1, 4):
            self.step(self.drain)
            self.assertIn(f"{generation}003", self.ops("member list"))
        self.step(self.reinstall_without_volumes)

    def test_slips_and_platforms(self):
        for action in [
            self.upgrade_from_the_last_chart,
            self.run_init_again,
            self.grow_and_roll_back,
            self.upgrade_to_what_cannot_run,
        ]:
            self.step(action)
        self.shell(manual(PAGE, "Uninstall"))
        self.assertEqual(self.kubectl("get pvc,secret,sts -o name"), "")
        self.start_again()
        for action in [self.install_as_a_subchart, self.await_a_backup, self.lose_a_machine]:
            self.step(action)

    def helm(self, line, **options):
        return self.inside("helm", "-n", "locks", *line.split(), **options)

    def upgrade(self, flags, **options):
        return self.helm(f"upgrade leasehold {built('leasehold-*.tgz')} {flags}", **options)

    def upgrade_from_the_last_chart(self):
        self.create_namespace()
        released = f"git archive {LAST} server/deploy/chart docs/monitoring | tar -x -C {self.home}"
        run("sh", "-c", released, cwd=ROOT)
        self.shell(
            f"{LAST_PROGRAMS}/leaseholdd init --kubernetes locks --tenant reports\n"
            "kubectl -n locks apply -f leasehold/kubernetes/secrets\n"
            "helm -n locks install leasehold server/deploy/chart -f leasehold/kubernetes/values.yaml"
            f" --set image={LAST_IMAGE} --wait"
        )
        self.ops("end-quarantine --timeout 4m")
        self.start_holder(manual(PAGE, "Connect an application").replace(IMAGE, LAST_IMAGE))
        self.shell(manual(PAGE, "Roll out a change"))
        self.assertEqual({pod["spec"]["containers"][0]["image"] for pod in self.pods()}, {IMAGE})

    def run_init_again(self):
        before = self.kubectl("get secret/leasehold -o jsonpath={.data}")
        advice = self.shell("leaseholdd init --kubernetes locks --dir second")
        create = next(line for line in advice.splitlines() if "secrets" in line)
        self.assertIn("already exists", self.shell(create, code=1))
        self.assertIn("immutable", self.kubectl("apply -f second/kubernetes/secrets", code=1))
        self.assertEqual(self.kubectl("get secret/leasehold -o jsonpath={.data}"), before)

    def grow_and_roll_back(self):
        self.shell(manual(PAGE, "Add a node"))
        self.kubectl("wait pod/leasehold-3 --for=condition=Ready")
        self.assertIn("`members` is not set", self.upgrade(f"--set image={IMAGE}", code=1))
        keeping = "--reset-then-reuse-values"
        self.assertIn("still a member", self.upgrade(f"{keeping} --set members=3", code=1))
        self.assertIn("cannot change", self.upgrade(f"{keeping} --set storage.kind=memory,storage.configured=true", code=1))
        self.helm("rollback leasehold")
        until("it is missed", lambda: "unreachable: node 4" in self.ops("status", code=None))
        # `LeaseholdMemberMissing` counts these series.
        page = self.kubectl("get --raw /api/v1/namespaces/locks/pods/leasehold-0:7402/proxy/metrics")
        self.assertEqual(page.count("\nleasehold_peer_silence_seconds"), 3)
        self.upgrade(f"{keeping} -f leasehold/kubernetes/values.yaml")
        self.assert_healthy([1, 2, 3, 4])
        steps = self.shell("leaseholdd node remove 4 --dir leasehold").splitlines()
        self.shell("\n".join(step for step in steps if step.startswith("  ")))
        self.assert_healthy([1, 2, 3])

    def upgrade_to_what_cannot_run(self):
        check = "./rollout.sh --check -n locks"
        self.shell(check)
        self.upgrade("--reset-then-reuse-values --set resources.requests.cpu=64")
        self.assertIn("leasehold-0 leasehold-1 leasehold-2", self.shell(check, code=1))
        self.helm("rollback leasehold")
        self.shell(check)

    def install_as_a_subchart(self):
        """Under a quota and as another user. The first attempt has a wrong image."""
        self.create_namespace()
        self.start_store()
        self.kubectl("create quota memory --hard=limits.memory=4Gi")
        self.kubectl("create serviceaccount backups")
        self.shell("leaseholdd init --kubernetes locks --tenant reports; mkdir -p parent/charts")
        with (self.home / "leasehold/nodes/all/config.toml").open("a") as config:
            config.write('backup-to = "s3://backups/locks"\nbackup-every-s = 60\n')
        self.shell(f"leaseholdd kubernetes --dir leasehold; {manual(PAGE, 'Install').splitlines()[1]}")
        shutil.copy(built("leasehold-*.tgz"), self.home / "parent/charts")
        dependency = "{name: leasehold, version: '*', condition: leasehold.enabled}"
        chart = f"{{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{dependency}]}}"
        (self.home / "parent/Chart.yaml").write_text(chart)
        values = (ROOT / "server/deploy/tests/platform.yaml").read_text()
        (self.home / "parent/values.yaml").write_text("leasehold:\n  " + values.replace("\n", "\n  "))
        self.helm("install parent parent --set leasehold.image=localhost/wrong:1")
        until("the pods exist", lambda: len(self.pods()) == 3)
        self.helm(f"upgrade parent parent --set leasehold.image={IMAGE}")
        self.assertIn("at once", self.shell("./rollout.sh -n locks"))
        end_quarantine(self.ops)
        self.assertEqual(self.kubectl("exec leasehold-0 -- id -u").strip(), "1000680000")
        limited = "resources: { limits: { memory: 64Mi } }\n      envFrom:"
        self.start_holder(manual(PAGE, "Connect an application").replace("envFrom:", limited))

    def start_store(self):
        (self.home / "store/backups").mkdir(parents=True)
        user, password = "backups", "a-test-password"
        environment = {**self.environment, "MINIO_ROOT_USER": user, "MINIO_ROOT_PASSWORD": password}
        minio = shutil.which("minio") or TOOLS / "conda/bin/minio"
        server = [minio, "server", "--address", f"{API}:9000", self.home / "store"]
        self.start(*self.enter, *server, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        variables = [
            f"AWS_ACCESS_KEY_ID={user}",
            f"AWS_SECRET_ACCESS_KEY={password}",
            f"AWS_ENDPOINT_URL=http://{API}:9000",
            "AWS_ALLOW_HTTP=true",
        ]
        self.kubectl("create secret generic store --from-literal=" + " --from-literal=".join(variables))

    def await_a_backup(self):
        until("the store has a backup", lambda: any((self.home / "store/backups").glob("locks/*.backup")), 150)

    def lose_a_machine(self):
        holder = self.kubectl("get pod/holder -o jsonpath={.spec.nodeName}")
        pod = next(pod for pod in self.pods() if pod["spec"]["nodeName"] != holder)
        machine = pod["spec"]["nodeName"]
        self.cluster.cut_power(machine)
        self.kubectl(f"wait node/{machine} --for=condition=Ready=Unknown --timeout=2m")
        self.shell(manual(PAGE, "Give up a dead machine").replace("MACHINE", machine))
        until("no pod is left there", lambda: machine not in self.kubectl("get pods -o wide"), 120)
        self.kubectl("wait deploy/leasehold-ops --for=condition=Available --timeout=2m")
        self.assert_healthy([1, 2, 3])

    def reinstall_without_volumes(self):
        """Nothing that the installation brings along may end the quarantine."""
        helm = next(line for line in manual(PAGE, "Install").splitlines() if line.startswith("helm"))
        self.kubectl("delete pod/holder")
        self.start_holder(manual(PAGE, "Connect an application").replace("--,", "--ttl=60s, --,"))
        self.shell("helm -n locks uninstall leasehold")
        self.lose_all_volumes(then=helm)

    def install(self):
        self.create_namespace()
        self.assertIn("I hold the lock", self.shell(manual(PAGE, "Install")))
        self.start_holder(manual(PAGE, "Connect an application").replace("--,", "--ttl=60s, --,"))

    def lose_all_volumes(self, then="true"):
        self.kubectl(f"delete pvc,pod -l {NODES}")
        self.shell(then)

        def is_refused():
            answer = self.ops("lock reports/example --try --json --timeout 2s -- echo GRANTED", code=None)
            self.assertNotIn("GRANTED", answer)
            return "quarantined" in answer

        until("the new cluster refuses the key", is_refused)
        until("the holder knows of its loss", lambda: is_refused() and not self.holds())
        end_quarantine(self.ops)
        self.kubectl("delete pod/holder")
        self.start_holder(manual(PAGE, "Connect an application"))

    def drain(self):
        """As quickly as the budget allows. Pods without a node stay, since the holder is one."""
        for number in range(3):
            machine = self.kubectl(f"get pod/leasehold-{number} -o jsonpath={{.spec.nodeName}}")
            self.kubectl(f"drain {machine} --pod-selector={NODES} --delete-emptydir-data --timeout=3m")
            self.kubectl(f"uncordon {machine}")
        self.assert_healthy([1, 2, 3])

    def grow_and_upgrade(self):
        add = manual(PAGE, "Add a node")
        self.shell(add)
        self.shell(add.replace("add 4 --peer leasehold-3", "add 5 --peer leasehold-4"))
        before = {pod["metadata"]["uid"] for pod in self.pods()}
        self.shell(manual(PAGE, "Roll out a change").replace("--set ", "--set gateway.enabled=true,"))
        self.assertEqual(len({pod["metadata"]["uid"] for pod in self.pods()} - before), 5)
        self.assert_healthy([1, 2, 3, 4, 5])
        self.kubectl("wait deploy/leasehold-gateway --for=condition=Available")

    def lose_one_volume(self):
        self.kubectl("delete pvc/data-leasehold-2 pod/leasehold-2")
        until("it is refused", lambda: "foreign_disk" in self.kubectl("logs leasehold-2", code=None))
        self.shell(manual(PAGE, "Replace a lost volume"))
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
        self.shell(manual(PAGE, "Renew certificates"))
        self.run_the_recipes()
        until("all use it", lambda: old_expiry not in {expiry(f"leasehold-{n}") for n in range(5)}, 150)
        self.assertEqual(processes(), before)

    def run_the_recipes(self):
        def logs(selector):
            return self.kubectl(f"logs -l {selector}", code=None)

        self.deploy_the_scheduler()
        job = manual(RECIPES, "Run a Kubernetes CronJob once").replace("0 3 * * *", "* * * * *")
        self.kubectl("create -f -", input=f"{job}---\n{job.replace('name: nightly', 'name: twin')}")
        jobs = "batch.kubernetes.io/job-name"

        def have_both_ended():
            ended = [pod for pod in self.pods(jobs) if pod["status"]["phase"] in ["Succeeded", "Failed"]]
            return len({pod["metadata"]["name"].split("-")[0] for pod in ended}) == 2

        until("both have run", have_both_ended, 150)
        self.assertNotIn("Failed", [pod["status"]["phase"] for pod in self.pods(jobs)])
        self.assertEqual(logs(jobs).count("the report is done"), 1)
        self.kubectl("delete cronjobs --all")

    def deploy_the_scheduler(self):
        deployment = manual(RECIPES, "Run a leader on Kubernetes")
        self.kubectl("create -f -", input=deployment.replace(IMAGE, APP_IMAGE))
        self.await_one_scheduler()

    def await_one_scheduler(self):
        """Returns the leader's pod."""
        self.kubectl("rollout status deploy/scheduler --timeout=3m")
        until("the old pods are gone", lambda: len(self.pods("app=scheduler")) == 2)
        until("one leads", lambda: self.kubectl("logs -l app=scheduler").splitlines().count("I lead") == 1)
        return self.ops("observe reports/scheduler --once").split()[0]

    def update_the_deployment(self):
        def restarts():
            statuses = (pod["status"]["containerStatuses"][0] for pod in self.pods("app=scheduler"))
            return sum(status["restartCount"] for status in statuses)

        self.deploy_the_scheduler()
        self.kubectl("rollout restart deploy/scheduler")
        leader = self.await_one_scheduler()
        # Longer than a liveness probe may fail.
        time.sleep(40)
        self.assertEqual(restarts(), 0)
        self.kubectl(f"exec {leader} -- touch /tmp/hang")
        until("the probe ends the leader", lambda: restarts() == 1, 120)
        self.assertNotEqual(self.await_one_scheduler(), leader)

    def run_a_job_before_its_network(self):
        """A Service refuses connections until it selects a pod."""
        self.kubectl("create service clusterip late --tcp=7400")
        late = "env: [{ name: LEASEHOLD_ENDPOINTS, value: 'late:7400' }]\n              envFrom:"
        self.kubectl("create -f -", input=manual(RECIPES, "Run a Kubernetes CronJob once").replace("envFrom:", late))
        self.kubectl("create job early --from=cronjob/nightly")
        until("it runs", lambda: [pod["status"]["phase"] for pod in self.pods("job-name=early")] == ["Running"])
        time.sleep(3)
        self.kubectl(f"set selector service late {NODES}")
        self.kubectl("wait job/early --for=condition=Complete --timeout=1m")
        self.assertIn("the report is done", self.kubectl("logs job/early"))

    def forwarded(self, script, **options):
        """Runs commands as the operator, through a forwarded port."""
        connect = manual(PAGE, "Use the cluster from your machine").splitlines()[:2]
        return self.shell(until_its_end("\n".join([*connect, script])), **options)

    def token(self):
        return int(self.ops("lock demo --wait 2m --timeout 2m -- printenv LEASEHOLD_TOKEN").split()[-1])

    def restore_after_revoking(self, tenant, has_survivor, uses_helm=True):
        def step(block):
            script = manual("operate/restore", "Restore on Kubernetes", block)
            if uses_helm:
                return script
            script = re.sub("helm .*maintenance=true\n", lambda _: step_without_helm(5), script)
            return re.sub("helm .*maintenance=false\n", lambda _: step_without_helm(6), script)

        def step_without_helm(block):
            return manual("operate/restore", "Restore on Kubernetes", block)

        self.shell(f"cp -r leasehold/clients/{tenant} .")
        if not has_survivor:
            self.forwarded("leasehold backup create monday.backup")
        self.forwarded(f"leaseholdd tenant revoke {tenant} --dir leasehold --apply --from-env")
        self.kubectl("apply -f leasehold/kubernetes/secrets")
        old_token = self.token()
        for pod in range(2 if has_survivor else 3):
            self.kubectl(f"delete pvc/data-leasehold-{pod} pod/leasehold-{pod}")

        choose_backup = step(1) if has_survivor else "backup=monday.backup\n"
        restored = self.shell(step(0) + choose_backup + step(2).replace(" --from ", " --longest-ttl 30s --from "))
        self.assertNotIn("token-floor", restored)
        self.shell(step(3))
        self.assertIn("cannot be ended", self.ops("end-quarantine", code=None))
        self.shell(until_its_end(step(4)))

        self.assertGreater(self.token(), old_token)
        as_tenant = f"--cert {tenant}/client.pem --cert-key {tenant}/client-key.pem"
        self.assertIn("revoked", self.forwarded(f"leasehold whoami {as_tenant}", code=None))
        self.assertEqual(json.loads(self.ops("status --wait-healthy --timeout 2m --json"))["problems"], [])
