"""The packages on fresh systems. Three containers with systemd are the hosts of docs/operate/secure.md."""

import json

from rig import DIST, Isolated, WithPodman, built, debian, run, until

HOSTS = ["lock-a", "lock-b", "lock-c"]
INSTALL = "apt-get install -y --reinstall /dist/leasehold_*.deb /dist/leasehold-server_*.deb"


class Debs(WithPodman):
    def client(self, name, arguments, **options):
        return self.on("lock-b", f". prod/clients/{name}/env; leasehold {arguments}", **options)

    def token(self, tenant):
        return int(self.client(tenant, f"lock {tenant}/job -- printenv LEASEHOLD_TOKEN"))

    def wait_healthy(self):
        return json.loads(self.client("ops", "status --wait-healthy --timeout 1m --json"))

    def test_from_the_first_start_to_the_removal(self):
        (self.home / "shared").mkdir()
        self.podman("network", "create", "site")
        for host in HOSTS:
            self.boot(host, f"--volume={DIST}:/dist:ro")
            self.on(host, INSTALL)
        self.on("lock-a", f"leaseholdd init --cluster prod --tenant red --tenant green {' '.join(HOSTS)}")
        for host in HOSTS:
            self.on(host, f"umask 077; cp --preserve=mode prod/nodes/{host}/* /etc/leasehold")
            self.assertIn("nothing listens", self.on(host, "leaseholdd doctor"))
            self.on(host, "systemctl enable --now leaseholdd")
        self.assertIn("end-quarantine", self.client("red", "lock red/job --try -- true", code=None))
        self.on("lock-a", "leaseholdd open --dir prod")
        first = self.token("red")
        self.token("green")
        self.assertEqual([node["io"] for node in self.wait_healthy()["nodes"]], ["uring"] * 3)
        self.assertEqual(self.on("lock-c", "leaseholdd doctor").count("has the same secret"), 3)

        self.on("lock-a", "leaseholdd tenant add blue --dir prod")
        for host in HOSTS:
            self.on(host, f"cp prod/nodes/{host}/permissions.toml /etc/leasehold")
            self.on(host, "systemctl reload leaseholdd")
            until("it is read", lambda h=host: "reloaded" in self.on(h, "journalctl -u leaseholdd"))
        self.token("blue")
        self.assertIn("permission_denied", self.client("blue", "lock red/job -- true", code=None))

        self.run_gateway("lock-b")
        self.upgrade("lock-a")
        self.remove_and_install("lock-c")
        self.assertGreater(self.token("red"), first)
        self.on("lock-a", "apt-get install -y /dist/libleasehold*.deb; ldconfig -p | grep libleasehold.so.0")
        self.on("lock-a", "chgrp root /etc/leasehold/secret")
        self.assertIn("cannot read /etc/leasehold/secret", self.on("lock-a", "leaseholdd doctor", code=16))
        self.on("lock-b", "echo '[' >>/etc/leasehold/permissions.toml")
        self.on("lock-b", "systemctl reload leaseholdd", code=1)
        self.on("lock-b", "systemctl is-active leaseholdd")

    def run_gateway(self, host):
        self.on(host, "apt-get install -y /dist/leasehold-grpc_*.deb; test -f /usr/share/leasehold/leasehold.proto")
        self.on(host, "mkdir /etc/systemd/system/leasehold-grpc.service.d")
        self.on(host, "groupadd keys; install -g keys -m 640 /etc/leasehold/ca.pem /etc/private.pem")
        group = r"printf '[Service]\nSupplementaryGroups=keys\n'"
        self.on(host, f"{group} >/etc/systemd/system/leasehold-grpc.service.d/keys.conf")
        options = "--ca /etc/private.pem --listen localhost:7451"
        self.on(host, f"echo 'OPTIONS=\"{options}\"' >/etc/default/leasehold-grpc")
        self.on(host, "systemctl enable --now leasehold-grpc")
        until("it listens", lambda: "on 127.0.0.1:7451" in self.on(host, "journalctl -u leasehold-grpc"))
        self.on(host, "systemctl reload leasehold-grpc; systemctl is-active leasehold-grpc")

        # The node's own CA, and the cluster's variables as `init` wrote them.
        options = "--ca /run/leasehold-grpc/ca.pem --listen localhost:7452"
        self.on(host, f"(cat prod/cluster.env; echo 'OPTIONS=\"{options}\"') >/etc/default/leasehold-grpc")
        self.on(host, "systemctl restart leasehold-grpc")
        until("it listens", lambda: "on 127.0.0.1:7452" in self.on(host, "journalctl -u leasehold-grpc"))
        variables = "cat /proc/$(systemctl show --value --property MainPID leasehold-grpc)/environ"
        self.assertIn("LEASEHOLD_ENDPOINTS=lock-a:7400,", self.on(host, variables))

        # As on a host without a node.
        self.on(host, "mv /etc/leasehold/ca.pem /root; rm /etc/default/leasehold-grpc")
        self.on(host, "systemctl restart leasehold-grpc; mv /root/ca.pem /etc/leasehold")
        until("it listens", lambda: "on 127.0.0.1:7450" in self.on(host, "journalctl -u leasehold-grpc"))
        self.on(host, "apt-get purge -y leasehold-grpc")
        self.on(host, "systemctl is-active leasehold-grpc", code=3)

    def upgrade(self, host):
        pid = "systemctl show --property MainPID leaseholdd"
        before = self.on(host, pid)
        # Ubuntu's mode: needrestart restarts every service whose files were replaced.
        output = self.on(host, f"NEEDRESTART_MODE=a {INSTALL}", merged=True)
        self.assertIn("restart one node at a time", output)
        self.assertRegex(output, r"being deferred:\s+systemctl restart leaseholdd")
        self.assertEqual(self.on(host, pid), before)
        self.on(host, "systemctl restart leaseholdd")
        # The restart has waited for this.
        probe = "exec 3<>/dev/tcp/127.0.0.1/7402; printf 'GET /readyz HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3"
        self.assertIn("200 OK", self.on(host, probe))

    def remove_and_install(self, host):
        kept = "cat /etc/leasehold/* /var/lib/leasehold/{owner,birth} | sha256sum"
        before = self.on(host, f"set -o pipefail; {kept}")
        self.on(host, "apt-get purge -y leasehold-server; test ! -e /usr/bin/leaseholdd")
        self.on(host, "systemctl is-active leaseholdd", code=3)
        self.assertEqual(self.on(host, kept), before)
        self.on(host, f"{INSTALL}; systemctl enable --now leaseholdd")
        self.wait_healthy()


class Rpms(Isolated):
    def test_they_install_take_a_lock_and_keep_the_data(self):
        root = self.home / "root"
        run("cp", "-aH", debian(), root)
        # Debian's own files are not in rpm's database.
        rpm = ["rpm", "--root", root, "--nodeps"]
        run(*rpm, "--install", *DIST.glob("*.rpm"))
        self.assertIn("leasehold:", (root / "etc/passwd").read_text())
        self.assertTrue((root / "usr/lib64/libleasehold.so").exists())
        self.start_node(root / "usr/bin")
        self.assertEqual(self.inside("chroot", root, "leasehold", "status").count("healthy,"), 1)
        self.inside(root / "usr/bin/leasehold", "lock", "job", "--", "true")
        kept = [root / "etc/leasehold/config.toml", root / "var/lib/leasehold/owner"]
        for file in kept:
            file.write_text("kept")
        run(*rpm, "--upgrade", "--replacepkgs", built("leasehold-server-*.rpm"))
        run(*rpm, "--erase", "leasehold-server")
        self.assertFalse((root / "usr/bin/leaseholdd").exists())
        self.assertEqual([file.read_text() for file in kept], ["kept", "kept"])
