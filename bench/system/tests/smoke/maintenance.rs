//! A secure cluster under load is maintained with the manual's commands, and nobody loses a lock.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::thread::{self, JoinHandle};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::doctor::Report;
use leasehold_harness::process::{self, Process};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::init::{client, connected, ended, files, leaseholdd, succeeds, three_ports};

/// The clients work for as long as this file exists.
const WORKING: &str = "working";

struct Site {
    running: BTreeMap<usize, Process>,
    /// The first port of each node, in the order of the ids.
    ports: Vec<u16>,
    home: TempDir,
}

impl Site {
    fn new() -> Self {
        let (ports, home) = ([(); 3].map(|()| three_ports()), tempfile::tempdir().expect("made"));
        let hosts = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
        let mut site = Self { running: BTreeMap::new(), ports: ports.into(), home };
        site.run(&format!("init {hosts} --dir . --in-place --tenant ci --tenant shop"));
        site.run("tenant add web --token");
        fs::write(site.path(WORKING), "").expect("written");
        (1..=3).for_each(|id| site.start(id));
        until("it is founded", || client("bash", &site.path("clients/ops"), "member list").0 == 0);
        succeeds(connected(site.home.path(), "open"));
        site.operate("status --wait-healthy");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn run(&self, line: &str) {
        succeeds(leaseholdd(self.home.path(), line));
    }

    fn operate(&self, line: &str) -> String {
        let (code, text) =
            client("bash", &self.path("clients/ops"), &format!("{line} --timeout 1m"));
        assert_eq!(code, 0, "{line}: {text}");
        text
    }

    fn on_node(&self, id: usize, verb: &str) -> std::process::Command {
        let line = format!("{verb} --config nodes/127.0.0.1-{}/config.toml", self.ports[id - 1]);
        leaseholdd(self.home.path(), &line)
    }

    fn start(&mut self, id: usize) {
        // A small log opens faster.
        let mut node = self.on_node(id, "start --wal-segment-mib 8");
        node.stderr(File::create(self.path(&format!("{id}.log"))).expect("writable"));
        self.running.insert(id, Process::spawn(node).expect("it starts"));
    }

    fn stop(&mut self, id: usize) {
        let mut node = self.running.remove(&id).expect("it was started");
        node.signal(Signal::TERM).expect("it runs");
        assert!(node.wait(PATIENCE).expect("it ends").success());
    }

    fn restart(&mut self, id: usize) {
        self.stop(id);
        self.start(id);
        self.operate("status --wait-healthy");
    }

    /// Reloads every node as the service does.
    fn reload(&mut self) {
        for id in self.running.keys().copied().collect::<Vec<_>>() {
            succeeds(self.on_node(id, "check-config"));
            let log = self.path(&format!("{id}.log"));
            let reloads = || {
                let text = fs::read_to_string(&log).expect("text");
                text.matches("the certificates were replaced").count()
            };
            let before = reloads();
            self.running.get_mut(&id).expect("started").signal(Signal::HUP).expect("it runs");
            until("it has reloaded", || reloads() > before);
        }
    }

    fn apply(&mut self, line: &str) {
        self.run(line);
        self.reload();
    }

    fn copy(&self, from: &str, to: &str) {
        fs::create_dir(self.path(to)).expect("made");
        for file in files(&self.path(from)).keys() {
            fs::copy(file, self.path(to).join(file.file_name().expect("a name"))).expect("copied");
        }
    }

    /// Waits until every node answers `whoami` with this text.
    fn answers(&self, credentials: &str, expected: &str) {
        for id in self.running.keys() {
            let line = format!("whoami --endpoints 127.0.0.1:{}", self.ports[id - 1]);
            until(&format!("node {id} answers {credentials} with {expected}"), || {
                client("bash", &self.path(credentials), &line).1.contains(expected)
            });
        }
    }

    /// Holds a lock until the work ends. The thread returns the exit code and the output.
    fn hold(&self, credentials: &str, tenant: &str) -> JoinHandle<(i32, String)> {
        let (dir, held) = (self.path(credentials), self.path(&format!("{tenant}.held")));
        let line = format!(
            "lock {tenant}/held --ttl 10s -- sh -c 'touch {}; while [ -e {} ]; do sleep 0.2; done'",
            held.display(),
            self.path(WORKING).display()
        );
        let holder = thread::spawn(move || client("bash", &dir, &line));
        until("the lock is held", || held.exists());
        holder
    }

    /// Takes a contended lock again and again. The thread returns how often.
    fn contend(&self) -> JoinHandle<usize> {
        let (dir, working) = (self.path("clients/shop"), self.path(WORKING));
        let line = format!(
            "lock shop/busy --timeout 1m -- sh -c 'mkdir {0} && sleep 0.05 && rmdir {0}'",
            self.path("inside").display()
        );
        thread::spawn(move || {
            let mut grants = 0;
            while working.exists() {
                let (code, text) = client("bash", &dir, &line);
                assert_eq!(code, 0, "{text}");
                grants += 1;
            }
            grants
        })
    }
}

#[test]
#[ignore = "slow"]
fn slow_credentials_and_members_change_under_load() {
    let _slot = process::beside_others();
    let mut site = Site::new();
    let (shop, workers) = (site.hold("clients/shop", "shop"), [site.contend(), site.contend()]);

    site.copy("clients/ci", "leaked");
    let thief = site.hold("leaked", "ci");
    site.apply("tenant revoke ci --no-apply");
    site.answers("leaked", "revoked");
    site.run("tenant remove ci --no-apply");
    site.apply("tenant add ci");
    site.restart(1);
    site.answers("clients/ci", "ci/");

    site.copy("clients/web", "old-token");
    site.apply("tenant token web");
    site.answers("clients/web", "web/");
    site.answers("old-token", "web/");
    let web = site.hold("clients/web", "web");
    site.apply("tenant token web --finish --no-apply");
    site.restart(2);

    for step in ["secret replace", "secret replace --finish"] {
        site.run(step);
        (1..=3).for_each(|id| site.restart(id));
    }

    for id in [4, 5] {
        let port = three_ports();
        site.ports.push(port);
        site.run(&format!("node add 127.0.0.1:{port}"));
        site.start(id);
        site.operate(&format!("member add {id} --peer 127.0.0.1:{}", port + 1));
        site.reload();
        site.restart(id - 1);
    }
    assert!(site.operate("status --wait-healthy").contains("5 of 5"));
    for id in [1, 2] {
        site.operate(&format!("member remove {id} --yes"));
        site.stop(id);
        site.apply(&format!("node remove {id}"));
        site.restart(id + 2);
    }
    assert!(site.operate("status --wait-healthy").contains("3 of 3"));

    site.answers("leaked", "revoked");
    site.answers("old-token", "identity_refused");
    until("the leaked certificate has lost its lock", || thief.is_finished());
    assert_ne!(thief.join().unwrap().0, 0);
    fs::remove_file(site.path(WORKING)).unwrap();
    for (code, text) in [shop, web].map(|holder| holder.join().unwrap()) {
        assert_eq!(code, 0, "{text}");
    }
    assert!(workers.into_iter().all(|worker| worker.join().unwrap() > 1));
}

#[test]
#[ignore = "slow"]
fn slow_three_commands_replace_the_ca_and_revive_nobody() {
    let _slot = process::beside_others();
    let mut site = Site::new();
    let shop = site.hold("clients/shop", "shop");
    site.run("cert create-gateway grpc.example 10.0.0.9 --dir ca");
    fs::create_dir(site.path("gateway")).unwrap();
    for name in ["gateway.pem", "gateway-key.pem"] {
        fs::rename(site.path("ca").join(name), site.path("gateway").join(name)).unwrap();
    }
    let old_gateway = fs::read(site.path("gateway/gateway.pem")).unwrap();
    site.apply("tenant revoke ci --no-apply");
    site.copy("clients/shop", "old-shop");

    let (code, text) = ended(leaseholdd(site.home.path(), "ca finish"));
    assert!(code == 2 && text.contains("the next step is `leaseholdd ca add"), "{text}");
    for step in ["ca add", "ca switch", "ca finish"] {
        site.apply(step);
        site.operate("status --wait-healthy");
        site.answers("clients/web", "web/");
        assert_ne!(client("bash", &site.path("clients/ci"), "whoami --timeout 2s").0, 0, "{step}");
    }
    site.restart(1);
    fs::copy(site.path("ca/ca.pem"), site.path("old-shop/ca.pem")).unwrap();
    assert_ne!(client("bash", &site.path("old-shop"), "whoami --timeout 2s").0, 0);
    let gateway = succeeds(leaseholdd(site.home.path(), "cert show gateway/gateway.pem"));
    assert!(gateway.contains("grpc.example") && gateway.contains("10.0.0.9"), "{gateway}");
    assert_ne!(fs::read(site.path("gateway/gateway.pem")).unwrap(), old_gateway);
    fs::remove_file(site.path(WORKING)).unwrap();
    assert_eq!(shop.join().unwrap(), (0, String::new()));

    site.apply("cert revoke clients/shop/client.pem --no-apply");
    site.answers("clients/shop", "revoked");
}

#[test]
#[ignore = "slow"]
fn slow_the_doctor_fails_for_a_revoked_node() {
    let _slot = process::beside_others();
    let mut site = Site::new();
    site.stop(3);
    fs::copy(site.path("ca/crl.pem"), site.path("earlier.pem")).unwrap();
    site.apply("node revoke 3 --no-apply");
    let remedy = ["revoked", "node renew"];
    Report::of(site.on_node(3, "doctor")).has("certificates", "failure", &remedy);
    // Usually, only the other nodes get the new list.
    Report::of(site.on_node(3, "doctor --tls-crl earlier.pem")).has("peers", "failure", &remedy);
    site.run("node renew 3");
    Report::of(site.on_node(3, "doctor")).has("membership", "ok", &[]);
}
