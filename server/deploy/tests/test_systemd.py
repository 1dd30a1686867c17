"""The recipes for systemd and cron, as the manual has them, on two machines that are containers."""

import shutil
import time
from pathlib import Path

from rig import WithPodman, manual, run, until

HOSTS = ["app-a", "app-b"]
NODE = "lock-a"
PAGE = "recipes/jobs"
UNITS = "/etc/systemd/system"


class Recipes(WithPodman):
    def setUp(self):
        super().setUp()
        self.shared = self.home / "shared"
        self.shared.mkdir()
        self.podman("network", "create", "site")
        self.programs = self.unpack("leasehold") / "bin"
        for host in [NODE, *HOSTS]:
            self.boot(host, f"--volume={self.programs}:/programs:ro")
            self.on(host, "ln -s /programs/* /usr/local/bin")
        self.on(NODE, f"leaseholdd init --cluster prod --tenant reports --in-place {NODE}")
        self.start_node()
        self.on(NODE, "leaseholdd open --dir prod")
        shutil.copy(Path(__file__).with_name("scheduler.pl"), self.shared)
        for host in HOSTS:
            self.on(host, manual(PAGE, "Prepare a machine for systemd"))
            self.on(host, "install scheduler.pl /usr/local/bin/scheduler")
            for job in ["report", "backup"]:
                self.write(host, f"/usr/local/bin/{job}", f"#!/bin/sh\necho {host} >>/shared/{job}s\n")
        for job in ["report", "backup"]:
            run("install", "--mode=666", "/dev/null", self.shared / f"{job}s")

    def start_node(self):
        config = f"/shared/prod/nodes/{NODE}/config.toml"
        self.on(NODE, f"systemd-run --unit=node --service-type=notify leaseholdd start --config {config}")

    def stop_node(self):
        self.on(NODE, "systemctl stop node")

    def write(self, host, path, text):
        (self.shared / "file").write_text(text)
        self.on(host, f"install -D --mode={644 if path.startswith('/etc') else 755} file {path}")
        self.on(host, "systemctl daemon-reload")

    def show(self, host, unit, name):
        return self.on(host, f"systemctl show --value --property {name} {unit}").strip()

    def journal(self, host, unit):
        return self.on(host, f"journalctl --quiet --output=cat --unit {unit}")

    def await_leader(self, among=HOSTS):
        def leaders():
            return [host for host in HOSTS if "scheduler" in self.on(host, "cat /proc/[0-9]*/comm", code=None)]

        found = []

        def leads_alone():
            found[:] = leaders()
            return len(found) == 1 and found[0] in among

        until("one leads", leads_alone)
        return found[0], next(host for host in HOSTS if host != found[0])

    def test_a_leader_and_its_standby(self):
        self.stop_node()
        for host in HOSTS:
            self.write(host, f"{UNITS}/scheduler.service", manual(PAGE, "Run a leader under systemd"))
            self.on(host, "systemctl enable --now scheduler")
        self.start_node()
        leader, standby = self.await_leader()

        for stopped in [standby, leader]:
            self.on(stopped, "systemctl stop scheduler")
            self.assertEqual(self.show(stopped, "scheduler", "ActiveState"), "inactive")
            self.on(stopped, "systemctl start scheduler")
        leader, standby = self.await_leader(among=[standby])

        switch_over = (
            ". prod/clients/reports/env; "
            f"leasehold request-release reports/scheduler --to {standby} --reason patching --wait"
        )
        until("it is switched over", lambda: f"{standby} (lease" in self.on(NODE, switch_over, code=None))
        leader, standby = self.await_leader(among=[standby])

        self.stop_node()
        until("the lock is lost", lambda: "status=121" in self.journal(leader, "scheduler"))
        self.start_node()
        self.await_leader()
        self.add_a_watchdog_and_a_socket()

    def add_a_watchdog_and_a_socket(self):
        for host in HOSTS:
            self.on(host, "systemctl stop scheduler")
            drop_in = manual(PAGE, "Add a watchdog or a socket")
            self.write(host, f"{UNITS}/scheduler.service.d/override.conf", drop_in)
            self.write(host, f"{UNITS}/scheduler.socket", "[Socket]\nListenStream=9000\n")
        for host in HOSTS:
            self.on(host, "systemctl start scheduler.socket; systemctl start scheduler")
        leader, standby = self.await_leader()
        processes = [self.show(host, "scheduler", "MainPID") for host in HOSTS]
        # Longer than the watchdog's time.
        time.sleep(13)
        self.assertEqual([self.show(host, "scheduler", "MainPID") for host in HOSTS], processes)
        self.assertIn("I lead with a watchdog and a socket", self.journal(leader, "scheduler"))
        self.on(leader, "touch /tmp/hang")
        self.await_leader(among=[standby])
        self.assertIn("Watchdog timeout", self.journal(leader, "scheduler"))

    def test_a_guarded_program_finds_its_watchdog(self):
        start = "unset LISTEN_PIDFDID; WATCHDOG_PID=$$$$ LISTEN_PID=$$$$ exec /usr/local/bin/scheduler"
        settings = ["Type=notify", "WatchdogSec=5", "NotifyAccess=all", "User=reports"]
        command = f"ExecStart=leasehold guard -- sh -ec 'systemd-notify --ready; {start}'"
        host = HOSTS[0]
        self.write(host, f"{UNITS}/scheduler.service", "\n".join(["[Service]", *settings, command, ""]))
        self.on(host, "systemctl start scheduler")
        time.sleep(7)
        self.assertIn("I lead with a watchdog", self.journal(host, "scheduler"))
        self.on(host, "systemctl is-active scheduler")

    def test_a_timer(self):
        timer, service = (manual(PAGE, "Run a job from a systemd timer", block) for block in range(2))
        self.stop_node()
        for host in HOSTS:
            self.write(host, f"{UNITS}/nightly.service", service)
            self.write(host, f"{UNITS}/nightly.timer", timer.replace("OnCalendar=03:00 UTC", "OnActiveSec=0"))
            self.on(host, "systemctl enable --now nightly.timer")
        for host in HOSTS:
            until("it starts", lambda h=host: self.show(h, "nightly", "ActiveState") == "activating")
        # The cluster is late.
        time.sleep(3)
        self.start_node()
        for host in HOSTS:
            until("it succeeds", lambda h=host: self.show(h, "nightly", "ActiveState") == "inactive")
            self.assertEqual(self.on(host, "journalctl --quiet --identifier leasehold"), "")
        self.assertEqual(len((self.shared / "reports").read_text().split()), 1)

        self.stop_node()
        self.on(HOSTS[0], "systemctl start nightly", code=1)
        self.assertIn("unreachable", self.journal(HOSTS[0], "nightly"))

    def test_a_crontab(self):
        crontab = manual(PAGE, "Run a cron job on one machine").replace("0 3 * * *", "* * * * *").splitlines()
        for host in HOSTS:
            self.write(host, "/usr/sbin/sendmail", "#!/bin/sh\ncat >>/tmp/mail\n")
            variables = self.on(host, "cat /etc/reports/leasehold.env").splitlines()
            lines = [crontab[0], *variables, crontab[-1].replace("jobs/", "reports/"), ""]
            self.write(host, "/etc/reports/crontab", "\n".join(lines))
            self.on(host, "crontab -u reports /etc/reports/crontab")

        def ended(host):
            return self.journal(host, "cron").count("session closed for user reports")

        until("both have run it", lambda: all(ended(host) for host in HOSTS), 150)
        self.assertEqual(len((self.shared / "backups").read_text().split()), 1)
        for host in HOSTS:
            self.on(host, "test ! -e /tmp/mail")

        self.stop_node()
        until("cron mails", lambda: "unreachable" in self.on(HOSTS[0], "cat /tmp/mail", code=None), 150)
