//! Causes a disaster, and does each step as the manual describes it, but for one part.

#![expect(clippy::disallowed_methods, reason = "real nodes run in real time")]

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use leasehold_harness::bare::{until, until_within};
use leasehold_harness::pipe::Pipe;
use serde_json::json;

use super::{Fate, Kind, Step};
use crate::init::{connected, ended, three_ports};
use crate::site::Site;

const NODES: [usize; 3] = [1, 2, 3];
const OPERATOR: &str = "prod/clients/ops";
/// How long advice must stand. A node that starts looks dead, and a bootstrap waits three seconds for a silent one.
const SETTLED_AFTER: Duration = Duration::from_secs(5);

const LOOK_EVERY: Duration = Duration::from_millis(1_500);

pub(super) struct Operator {
    site: Site,
    kind: Kind,
    running: BTreeSet<usize>,
    /// The nodes whose machines are gone, and have not been replaced.
    dead: BTreeSet<usize>,
    /// It takes `held` before the disaster, and keeps it for as long as it can.
    holder: Pipe,
    last_token: u64,
    /// The names of the parts that were due so far, and the position of the one to skip.
    parts: Vec<&'static str>,
    skipped: Option<usize>,
}

impl Operator {
    /// Starts a cluster, takes a backup, and then revokes the credential `leaked`.
    pub(super) fn before_the_disaster(kind: Kind, skipped: Option<usize>) -> Self {
        let home = tempfile::tempdir().expect("a directory");
        let flags = if kind.has_keep_dir { " --storage local" } else { "" };
        // A lock with this TTL outlasts a recovery that does not wait for it.
        let mut site = Site::start_with(home, 3, flags, "ttl-max-s = 12\nwal-segment-mib = 8\n");
        if kind.has_policy {
            site.run("tenant apply --dir prod");
        }
        site.operate(&format!("backup create '{}'", site.path("backup").display()));
        if kind.has_policy {
            site.run("tenant revoke ci --dir prod");
        } else {
            site.copy(&format!("prod/{}/permissions.toml", site.node(1)), "old-permissions.toml");
            site.run("tenant revoke ci --no-apply --dir prod");
            for node in NODES {
                site.install(node, "prod", &["permissions.toml"], "reloaded");
            }
        }
        until("it is revoked", || !site.admits("leaked"));
        let mut holder = Pipe::spawn(site.command(OPERATOR, "pipe --ttl 12s"));
        holder.done(json!({ "op": "acquire", "key": "held" }));
        let (running, dead) = (NODES.into(), BTreeSet::new());
        let mut operator =
            Self { site, kind, running, dead, holder, last_token: 0, parts: Vec::new(), skipped };
        operator.assert_grants_safely();
        if kind.is_changing {
            operator.begin_change();
        }
        operator
    }

    /// Begins to add a node that cannot reach the others, and kills it.
    fn begin_change(&mut self) {
        let port = three_ports();
        self.site.run(&format!("node add 127.0.0.1:{port} --dir prod"));
        let config = self.site.path(&format!("prod/nodes/127.0.0.1-{port}/config.toml"));
        let text = fs::read_to_string(&config).expect("text");
        let (before, list) = text.split_once("peers = [").expect("a list");
        let (_, after) = list.split_once(']').expect("its end");
        let peers = format!("'1=127.0.0.1:{}', '4=127.0.0.1:{}'", three_ports(), port + 1);
        fs::write(config, format!("{before}peers = [{peers}]{after}")).expect("written");
        self.site.start_added(port);
        let add = format!("member add 4 --peer 127.0.0.1:{} --no-wait", port + 1);
        until("the change begins", || self.site.ask(OPERATOR, &add).0 == 0);
        self.site.kill(4);
    }

    pub(super) fn suffer(&mut self, fates: [Fate; 3]) {
        let struck: Vec<_> =
            NODES.into_iter().zip(fates).filter(|it| it.1 != Fate::Running).collect();
        for &(node, _) in &struck {
            self.stop(node);
            self.remove(node, "data");
        }
        for (node, fate) in struck {
            if fate == Fate::Restored {
                self.restore("backup");
            }
            if fate == Fate::Down {
                self.lose_machine(node);
            } else {
                self.start(node);
            }
        }
    }

    /// The next machine at this address has no `keep-dir`, and the files from the time of the backup.
    fn lose_machine(&mut self, node: usize) {
        self.dead.insert(node);
        self.remove(node, "keep");
        if !self.kind.has_policy {
            self.site.copy("old-permissions.toml", &self.file(node, "permissions.toml"));
        }
    }

    /// Returns the step that `status` keeps naming, or `None` once the cluster is healthy. Meanwhile, clients try.
    pub(super) fn await_advice(&mut self) -> Option<Step> {
        let (mut advice, mut since) = (None, Instant::now());
        let mut last_said = String::new();
        until_within(Duration::from_mins(2), "status names a step", || {
            let (code, said) = self.site.ask(OPERATOR, "status --timeout 2s");
            if said.contains(" nodes healthy") {
                self.try_locks();
            }
            let survivor = self.running.iter().copied().find(|node| self.has_cluster(*node));
            let named = Step::named_by(&said, survivor);
            if named != advice {
                (advice, since) = (named, Instant::now());
            }
            if said != last_said {
                println!("{said}");
            }
            let is_healthy = code == 0 && !said.contains("next: ");
            // A cluster that opened by a timer would do so within its quarantine.
            let patience =
                if advice == Some(Step::Reopen) && self.has_just_skipped() { 3 } else { 1 };
            last_said = said;
            let is_over =
                is_healthy || advice.is_some() && since.elapsed() > patience * SETTLED_AFTER;
            if !is_over {
                std::thread::sleep(LOOK_EVERY);
            }
            is_over
        });
        advice
    }

    /// Returns whether the cluster grants locks, and fails if it grants a wrong one.
    fn try_locks(&mut self) -> bool {
        let try_lock = |credentials, key| {
            let line =
                format!("lock {key} --ttl 5s --try --timeout 2s -- printenv LEASEHOLD_TOKEN");
            let (code, text) = self.site.ask(credentials, &line);
            (code == 0)
                .then(|| text.lines().find_map(|line| line.parse::<u64>().ok()).expect(&text))
        };
        assert_eq!(try_lock("leaked", "ci/job"), None, "the revoked credential works again");
        if try_lock(OPERATOR, "held").is_some() {
            let first = self.holder.ask(json!({ "op": "remaining", "key": "held" }));
            assert!(first["ok"] == false || first["state"] == "lost", "two holders: {first}");
        }
        let Some(token) = try_lock(OPERATOR, "canary") else { return false };
        assert!(token > self.last_token, "token {token} follows {}", self.last_token);
        self.last_token = token;
        true
    }

    pub(super) fn assert_grants_safely(&mut self) {
        until("it grants", || self.try_locks());
        assert!(!self.site.admits("leaked"), "the revoked credential is admitted");
    }

    pub(super) fn parts(&self) -> usize {
        self.parts.len()
    }

    pub(super) fn skipped_part(&self) -> &str {
        self.skipped.and_then(|at| self.parts.get(at)).unwrap_or(&"")
    }

    fn has_just_skipped(&self) -> bool {
        self.skipped.is_some_and(|at| at + 1 == self.parts.len())
    }

    /// Does one part of a step, unless it is the one to skip.
    fn part(&mut self, name: &'static str, act: impl FnOnce(&mut Self)) {
        self.parts.push(name);
        if !self.has_just_skipped() {
            act(self);
        }
    }

    /// Runs `leaseholdd`. After a skipped part, it may refuse, and the operator then looks at `status` again.
    fn run(&self, line: &str) -> String {
        let (code, said) = ended(connected(&self.site.path(""), line));
        let has_skipped = self.skipped.is_some_and(|at| at < self.parts.len());
        let names_files = said.contains("give each node its files");
        assert!(code == 0 || has_skipped || names_files, "{line}: {said}");
        said
    }

    pub(super) fn follow(&mut self, step: &Step) {
        match step {
            Step::Replace(node) => self.replace(*node),
            Step::Abort => {
                self.part("abort", |it| drop(it.site.operate("member abort --timeout 1m")));
            }
            Step::Salvage(survivor) => self.restore_all(Some(*survivor)),
            Step::RestoreBackup => self.restore_all(None),
            Step::Empty(nodes) => {
                self.part("stop", |it| nodes.iter().for_each(|node| it.stop(*node)));
                self.part("empty", |it| nodes.iter().for_each(|node| it.empty(*node)));
                self.part("start", |it| nodes.iter().for_each(|node| it.start(*node)));
            }
            Step::Bootstrap => self.part("bootstrap", |it| {
                let empty = it.running.iter().find(|node| !it.has_cluster(**node));
                it.run(&format!(
                    "bootstrap --config {}",
                    it.file(*empty.expect("one"), "config.toml")
                ));
            }),
            Step::StartMachines => self.start_all(),
            Step::Reopen => self.part("reopen", |it| {
                if it.run("reopen --dir prod").contains("give each node its files") {
                    for node in NODES {
                        it.site.install(node, "prod", &["permissions.toml"], "reloaded");
                    }
                    it.run("reopen --dir prod");
                }
            }),
        }
    }

    fn restore_all(&mut self, survivor: Option<usize>) {
        self.part("stop", |it| NODES.into_iter().for_each(|node| it.stop(node)));
        if let Some(survivor) = survivor {
            self.part("salvage", |it| {
                it.run(&format!("salvage --from-data {} --to survivor", it.file(survivor, "data")));
            });
        }
        self.part("empty", |it| NODES.into_iter().for_each(|node| it.empty(node)));
        let newest = if self.site.path("survivor").exists() { "survivor" } else { "backup" };
        self.part("restore", |it| it.restore(newest));
        self.start_all();
    }

    fn start_all(&mut self) {
        if !self.dead.is_empty() {
            self.part("copy files", |it| {
                for node in &it.dead {
                    let own = it.site.node(*node);
                    it.site.copy(&format!("prod/{own}/permissions.toml"), &format!("hosts/{own}"));
                }
            });
        }
        self.dead.clear();
        self.part("start", |it| NODES.into_iter().for_each(|node| it.start(node)));
    }

    fn replace(&mut self, node: usize) {
        self.part("stop", |it| it.stop(node));
        let port = three_ports();
        let steps = self.run(&format!("node add 127.0.0.1:{port} --replace {node} --dir prod"));
        self.site.start_added(port);
        let admit = steps.lines().find_map(|line| line.strip_prefix("  leasehold "));
        self.site.operate(&format!("{} --yes --timeout 1m", admit.expect(&steps)));
    }

    fn file(&self, node: usize, name: &str) -> String {
        format!("hosts/{}/{name}", self.site.node(node))
    }

    fn has_cluster(&self, node: usize) -> bool {
        self.site.path(&self.file(node, "data/birth")).exists()
    }

    fn remove(&self, node: usize, name: &str) {
        let dir = self.site.path(&self.file(node, name));
        // A running node may create a file meanwhile.
        until("it is removed", || !dir.exists() || fs::remove_dir_all(&dir).is_ok());
    }

    /// A node that still runs exits when it notices.
    fn empty(&mut self, node: usize) {
        self.remove(node, "data");
        if self.running.remove(&node) {
            self.site.await_exit(node);
        }
    }

    fn stop(&mut self, node: usize) {
        if self.running.remove(&node) {
            self.site.kill(node);
        }
    }

    fn start(&mut self, node: usize) {
        if self.running.insert(node) {
            self.site.revive(node);
        }
    }

    fn restore(&self, backup: &str) {
        let said =
            self.run(&format!("restore --from {backup} --config {}", self.file(1, "config.toml")));
        assert!(!said.contains("token-floor"), "{said}");
    }
}
