//! A cluster from `init`, whose nodes have their own copy of the files, as they would on other hosts.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::http;
use leasehold_harness::process::{self, Process};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::init::{client, connected, ended, files, succeeds, three_ports};
use crate::revocation::assert_has;

/// `leaseholdd`'s exit code if the cluster has not confirmed a change.
pub(crate) const NOT_APPLIED: i32 = 18;

/// The nodes run from `hosts`, and the operator's directory is `prod`. The tenant `ci` has an access
/// token, of which `leaked` is a copy.
pub(crate) struct Site {
    nodes: Vec<Process>,
    ports: Vec<u16>,
    home: TempDir,
}

impl Site {
    pub(crate) fn start(nodes: usize) -> Self {
        Self::start_in(tempfile::tempdir().expect("a directory"), nodes, "")
    }

    /// The same in this directory, with further `flags` of `init`.
    pub(crate) fn start_in(home: TempDir, nodes: usize, flags: &str) -> Self {
        Self::start_with(home, nodes, flags, "")
    }

    /// The same with further lines in each node's configuration.
    pub(crate) fn start_with(home: TempDir, nodes: usize, flags: &str, settings: &str) -> Self {
        let site = Self::closed(home, nodes, flags, settings);
        site.run("open --dir prod");
        site.await_health();
        site
    }

    /// The same before the cluster is opened.
    pub(crate) fn closed(home: TempDir, nodes: usize, flags: &str, settings: &str) -> Self {
        let ports: Vec<_> = (0..nodes).map(|_| three_ports()).collect();
        let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut site = Self { nodes: Vec::new(), ports, home };
        site.run(&format!(
            "init {} --in-place --tenant ci --token --dir hosts{flags}",
            hosts.join(" ")
        ));
        for id in 1..=nodes {
            let config = site.path(&format!("hosts/{}/config.toml", site.node(id)));
            let text = fs::read_to_string(&config).expect("text");
            let is_replaced = |line: &str| {
                line.split_once(" = ")
                    .is_some_and(|(key, _)| settings.contains(&format!("{key} = ")))
            };
            let text: String =
                text.split_inclusive('\n').filter(|line| !is_replaced(line)).collect();
            fs::write(config, text + settings).expect("written");
        }
        // Only the original opens the cluster.
        fs::rename(site.path("hosts"), site.path("prod")).expect("moved");
        site.copy("prod", "hosts");
        site.copy("prod/clients/ci", "leaked");
        site.nodes = (1..=nodes).map(|id| site.spawn(id)).collect();
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Returns a node's directory within `hosts` or `prod`.
    pub(crate) fn node(&self, id: usize) -> String {
        format!("nodes/127.0.0.1-{}", self.ports[id - 1])
    }

    pub(crate) fn log(&self, id: usize) -> String {
        fs::read_to_string(self.path(&format!("{id}.log"))).expect("text")
    }

    pub(crate) fn on_host(&self, id: usize, verb: &str) -> Command {
        connected(self.home.path(), &format!("{verb} --config hosts/{}/config.toml", self.node(id)))
    }

    fn spawn(&self, id: usize) -> Process {
        let mut node = self.on_host(id, "start");
        node.stderr(File::create(self.path(&format!("{id}.log"))).expect("writable"));
        Process::spawn(node).expect("it starts")
    }

    /// Starts the node that `node add` has written to `prod` for this port, as the next node.
    pub(crate) fn start_added(&mut self, port: u16) {
        self.ports.push(port);
        let own = self.node(self.ports.len());
        self.copy(&format!("prod/{own}"), "hosts/nodes");
        let config = self.path(&format!("hosts/{own}/config.toml"));
        let text = fs::read_to_string(&config).expect("text");
        fs::write(config, text.replace("/prod/", "/hosts/")).expect("written");
        self.nodes.push(self.spawn(self.ports.len()));
    }

    pub(crate) fn kill(&mut self, id: usize) {
        self.nodes[id - 1].kill().expect("it ends");
    }

    /// Stops a node as its service manager would.
    pub(crate) fn stop(&mut self, id: usize) {
        self.nodes[id - 1].signal(Signal::TERM).expect("it runs");
        self.await_exit(id);
    }

    pub(crate) fn await_exit(&mut self, id: usize) {
        self.nodes[id - 1].wait(PATIENCE).expect("it ends");
    }

    pub(crate) fn revive(&mut self, id: usize) {
        self.nodes[id - 1] = self.spawn(id);
    }

    pub(crate) fn is_ready(&self, id: usize) -> bool {
        let admin = ([127, 0, 0, 1], self.ports[id - 1] + 2).into();
        matches!(http::get(admin, "/readyz", Duration::from_secs(2)), Ok((200, _)))
    }

    pub(crate) fn await_health(&self) {
        until("all nodes are healthy", || {
            self.ask("prod/clients/ops", "status --wait-healthy").0 == 0
        });
    }

    /// Gives a node files from a directory, reloads it, and waits until it logs `says`.
    pub(crate) fn install(&mut self, id: usize, from: &str, names: &[&str], says: &str) {
        let (own, before) = (self.node(id), self.log(id).matches(says).count());
        for name in names {
            let [from, to] = [from, "hosts"].map(|dir| self.path(&format!("{dir}/{own}/{name}")));
            fs::write(to, fs::read(from).expect("readable")).expect("written");
        }
        self.nodes[id - 1].signal(Signal::HUP).expect("it runs");
        until(says, || self.log(id).matches(says).count() > before);
    }

    pub(crate) fn copy(&self, from: &str, to: &str) {
        let mut copy = Command::new("cp");
        copy.args(["-Rp", from, to]).current_dir(self.home.path());
        succeeds(copy);
    }

    #[track_caller]
    pub(crate) fn exits(&self, line: &str, expected: i32) -> String {
        let (code, text) = ended(connected(self.home.path(), line));
        assert_eq!(code, expected, "{line}: {text}");
        text
    }

    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        self.exits(line, 0)
    }

    /// The command must fail, and leave every file of `dir` as it was.
    #[track_caller]
    pub(crate) fn leaves_nothing(&self, dir: &str, line: &str, code: i32, why: &str) -> String {
        let before = files(&self.path(dir));
        let text = self.exits(&format!("{line} --dir {dir}"), code);
        assert_has(&text, why);
        assert!(files(&self.path(dir)) == before, "{line} has changed {dir}");
        text
    }

    pub(crate) fn ask(&self, credentials: &str, line: &str) -> (i32, String) {
        client("bash", &self.path(credentials), line)
    }

    #[track_caller]
    pub(crate) fn operate(&self, line: &str) -> String {
        let (code, text) = self.ask("prod/clients/ops", line);
        assert_eq!(code, 0, "{line}: {text}");
        text
    }

    /// Whether the cluster accepts these credentials.
    #[track_caller]
    pub(crate) fn admits(&self, credentials: &str) -> bool {
        let (code, text) = self.ask(credentials, "whoami");
        assert!(code == 0 || text.contains("_refused"), "{text}");
        code == 0
    }

    /// Returns the command line with a client's credentials.
    pub(crate) fn command(&self, credentials: &str, line: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!(r#". ./env && exec "$0" {line}"#)]);
        shell.arg(process::binary("leasehold").expect("it is built"));
        shell.current_dir(self.path(credentials));
        shell
    }

    /// Runs a script before the next `leasehold policy apply` from `prod`, which follows unless
    /// the script exits.
    pub(crate) fn before_next_apply(&self, script: &str) {
        let (env, once) = (self.path("prod/clients/ops/env"), self.path("once"));
        fs::write(&once, "").expect("written");
        let plain = fs::read_to_string(self.path("hosts/clients/ops/env")).expect("text");
        let once = once.display();
        let hook = format!(r#"if [ "$2" = apply ] && rm '{once}' 2>/dev/null; then {script}; fi"#);
        fs::write(env, format!("{plain}{hook}\n")).expect("written");
    }
}
