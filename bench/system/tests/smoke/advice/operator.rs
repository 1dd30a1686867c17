//! Causes a disaster, and does each step as the manual describes it.

use std::fs;

use leasehold_harness::bare::until;

use super::{Fate, Step};
use crate::init::{connected, ended, three_ports};
use crate::revocation::assert_has;
use crate::site::Site;

const NODES: [usize; 3] = [1, 2, 3];

pub(super) struct Operator {
    site: Site,
    has_policy: bool,
    down: Vec<usize>,
}

impl Operator {
    /// Starts a cluster, takes a backup, and then revokes the credential `leaked`.
    pub(super) fn before_the_disaster(has_policy: bool) -> Self {
        let home = tempfile::tempdir().expect("a directory");
        // The shortest quarantine that leaves a busy machine the time to see it.
        let mut site = Site::start_with(home, 3, "", "ttl-max-s = 10\nwal-segment-mib = 8\n");
        if has_policy {
            site.run("tenant apply --dir prod");
        }
        site.operate(&format!("backup create '{}'", site.path("backup").display()));
        site.run("tenant revoke ci --dir prod");
        if !has_policy {
            for node in NODES {
                site.install(node, "prod", &["permissions.toml"], "reloaded");
            }
        }
        until("it is revoked", || !site.admits("leaked"));
        Self { site, has_policy, down: Vec::new() }
    }

    pub(super) fn suffer(&mut self, fates: [Fate; 3]) {
        let struck: Vec<_> =
            NODES.into_iter().zip(fates).filter(|it| it.1 != Fate::Running).collect();
        for &(node, _) in &struck {
            self.site.kill(node);
            self.empty(node);
        }
        for (node, fate) in struck {
            if fate == Fate::Restored {
                self.restore("backup");
            }
            if fate == Fate::Down {
                self.down.push(node);
            } else {
                self.site.revive(node);
            }
        }
    }

    pub(super) fn status(&self) -> String {
        self.site.ask("prod/clients/ops", "status --timeout 2s").1
    }

    /// Returns a new fencing token, after any quarantine.
    pub(super) fn token(&self) -> u64 {
        let line = "lock canary --ttl 5s --wait 2m --quiet -- printenv LEASEHOLD_TOKEN";
        self.site.operate(line).trim().parse().expect("a number")
    }

    pub(super) fn follow(&mut self, step: Step) {
        match step {
            Step::Replace(node) => self.replace(node),
            Step::Salvage(survivor) => {
                self.stop_all();
                self.site
                    .run(&format!("salvage --from-data {} --to survivor", self.data(survivor)));
                self.restore_all("survivor");
            }
            Step::RestoreBackup => {
                self.stop_all();
                self.restore_all("backup");
            }
            Step::StartMachines => self.down.drain(..).for_each(|node| self.site.revive(node)),
            Step::ApplyPolicy if self.has_policy => self.apply_policy(),
            // The step is only for clusters that had a policy.
            Step::ApplyPolicy => {}
        }
    }

    pub(super) fn assert_healthy_with_the_revocation(&self) {
        self.site.await_health();
        assert!(!self.site.admits("leaked"), "the revoked credential works again");
        let status = self.status();
        assert!(!status.contains("next: "), "{status}");
    }

    fn data(&self, node: usize) -> String {
        format!("hosts/{}/data", self.site.node(node))
    }

    fn config(&self, node: usize) -> String {
        format!("hosts/{}/config.toml", self.site.node(node))
    }

    fn empty(&self, node: usize) {
        let data = self.site.path(&self.data(node));
        if data.exists() {
            fs::remove_dir_all(data).expect("removable");
        }
    }

    fn stop_all(&mut self) {
        for node in NODES.into_iter().filter(|node| !self.down.contains(node)) {
            self.site.stop(node);
        }
    }

    fn restore(&self, backup: &str) {
        let said = self.site.run(&format!("restore --from {backup} --config {}", self.config(1)));
        let floor = said.lines().find(|line| line.starts_with("  token-floor")).expect("a setting");
        for node in NODES {
            let config = self.site.path(&self.config(node));
            let text = fs::read_to_string(&config).expect("text");
            let others: Vec<_> =
                text.lines().filter(|line| !line.contains("token-floor")).collect();
            fs::write(config, format!("{}\n{floor}\n", others.join("\n"))).expect("written");
        }
    }

    fn restore_all(&mut self, backup: &str) {
        self.site.operate(&format!("backup verify '{}'", self.site.path(backup).display()));
        for node in NODES {
            self.empty(node);
        }
        self.restore(backup);
        for node in NODES {
            self.site.revive(node);
        }
    }

    fn replace(&mut self, node: usize) {
        if !self.down.contains(&node) {
            self.site.stop(node);
        }
        let port = three_ports();
        let steps =
            self.site.run(&format!("node add 127.0.0.1:{port} --replace {node} --dir prod"));
        self.site.start_added(port);
        let admit =
            steps.lines().find_map(|line| line.strip_prefix("  leasehold ")).expect("a step");
        self.site.operate(&format!("{admit} --yes --timeout 1m"));
    }

    fn apply_policy(&self) {
        let has_none = self.site.operate("policy show --json").contains(r#""edition":0"#);
        if has_none {
            assert_has(
                &self.site.run("tenant list --dir prod"),
                "the cluster has no access policy",
            );
        }
        let (code, said) = ended(connected(&self.site.path(""), "tenant apply --dir prod"));
        if code != 0 {
            let (_, rest) = said.split_once("--replace ").unwrap_or_else(|| panic!("{said}"));
            let edition: String = rest.chars().take_while(char::is_ascii_alphanumeric).collect();
            self.site.run(&format!("tenant apply --dir prod --replace {edition}"));
        }
    }
}
