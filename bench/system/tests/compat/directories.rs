//! The directories that each release's `leaseholdd init` wrote, used and extended by today's
//! programs. `capture_init.py` shows what happened to each tenant.

mod first_start;
mod kubernetes;
mod policy;
mod storage;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use leasehold_harness::bare::until;
use leasehold_harness::ports;
use leasehold_harness::process::{beside_others, binary};
use tempfile::TempDir;

use crate::run::{Output, Running, program, run, succeed};

/// The tenants whose earlier credentials the release has withdrawn, and a part of the refusal.
const WITHDRAWN: [(&str, &str); 5] = [
    ("listed", "revoked"),
    ("revoked", "revoked"),
    ("removed", "revoked"),
    ("reused", "certificates-since"),
    ("rotated", "access token"),
];

/// A copy of a frozen directory.
struct Site {
    dir: TempDir,
    /// Free addresses for clients, peers and HTTP, which stand in for the default ones.
    addresses: [String; 3],
}

impl Site {
    /// Unpacks the directory of this name from each release that has it.
    fn all(name: &str) -> Vec<Self> {
        let releases = crate::releases_with(&format!("init/{name}"));
        let sites: Vec<_> = releases.iter().map(|release| Self::unpack(release, name)).collect();
        assert!(!sites.is_empty(), "no release has {name}");
        sites
    }

    fn unpack(release: &str, name: &str) -> Self {
        let frozen = crate::golden().join(release).join("init").join(name);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let modes = fs::read_to_string(frozen.join("modes.txt")).expect("the release was captured");
        for (mode, name) in modes.lines().map(|line| line.split_once(' ').expect("two fields")) {
            let (from, to) = (frozen.join(name), dir.path().join(name));
            if from.is_dir() {
                fs::create_dir(&to).expect(name);
            } else {
                fs::copy(from, &to).expect(name);
            }
            let mode = u32::from_str_radix(mode, 8).expect("a mode");
            fs::set_permissions(to, Permissions::from_mode(mode)).expect(name);
        }
        let mut taken = Vec::new();
        let addresses = [(); 3].map(|()| ports::free(&mut taken).expect("a port").to_string());
        let site = Self { dir, addresses };
        // The commands for the directory ask its cluster.
        let env = site.read("clients/ops/env").replace("127.0.0.1:7400", &site.addresses[0]);
        fs::write(site.path("clients/ops/env"), env).expect("writable");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }

    fn leaseholdd(&self, args: &str) -> Command {
        let mut command = program(&format!("leaseholdd {args}"));
        command.current_dir(&self.dir);
        command
    }

    fn change(&self, args: &str) -> String {
        succeed(self.leaseholdd(args))
    }

    /// Returns a command that uses a host's files where they are, instead of in `/etc`.
    fn on_host(&self, host: &str, verb: &str) -> Command {
        let own = format!("nodes/{host}");
        let mut config = self.read(&format!("{own}/config.toml"));
        config = config.replace("/etc/leasehold", &own).replace("/var/lib/leasehold", "data");
        for (port, address) in (7400..).zip(&self.addresses) {
            config = config.replace(&format!("127.0.0.1:{port}"), address);
        }
        fs::write(self.path("installed.toml"), config).expect("writable");
        self.leaseholdd(&format!("{verb} --config installed.toml --wal-segment-mib 8"))
    }

    fn start(&self) -> Running {
        self.start_with("")
    }

    /// Returns the command line that opens the running cluster as a new installation.
    fn opening(&self) -> String {
        let printed = self.client("clients/ops", "--json status").stdout;
        let status: serde_json::Value = serde_json::from_str(&printed).unwrap_or_default();
        format!(
            "--json end-quarantine --yes {}",
            status["cluster_id"].as_str().unwrap_or("unknown")
        )
    }

    fn start_with(&self, flags: &str) -> Running {
        let is_new = !self.path("data").exists();
        let node = Running::start(self.on_host("127.0.0.1", format!("start {flags}").trim_end()));
        if is_new {
            until("it is open", || self.client("clients/ops", &self.opening()).code == 0);
        }
        until("the node serves", || self.client("clients/ops", "status --wait-healthy").code == 0);
        node
    }

    fn client(&self, credentials: &str, args: &str) -> Output {
        run(self.command(credentials, args))
    }

    /// Returns `leasehold` in a shell that has sourced the `env` of these credentials.
    fn command(&self, credentials: &str, args: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#". ./env && exec "$0" "$@""#]).current_dir(self.path(credentials));
        shell.arg(binary("leasehold").expect("it is built"));
        shell.args(["--endpoints", &self.addresses[0]]).args(args.split(' '));
        shell
    }

    fn assert_admitted(&self, dir: &str, tenants: &[&str]) {
        for tenant in tenants {
            let output =
                self.client(&format!("{dir}/{tenant}"), &format!("lock {tenant}/a -- true"));
            assert_eq!(output.code, 0, "{dir}/{tenant}: {output:?}");
        }
    }

    fn assert_refused(&self, refusals: &[(&str, &str)]) {
        for (tenant, why) in refusals {
            let output = self.client(&format!("earlier/{tenant}"), "whoami");
            assert!(output.code != 0 && output.stderr.contains(why), "{tenant}: {output:?}");
        }
    }
}

#[test]
fn tenants_change_and_withdrawn_credentials_stay_refused() {
    let _slot = beside_others();
    for site in Site::all("single") {
        let node = site.start();
        site.assert_admitted("clients", &["renewed", "listed", "revoked", "reused", "rotated"]);
        site.assert_admitted("earlier", &["renewed"]);
        site.assert_refused(&WITHDRAWN);
        assert_eq!(node.terminate().code, 0);

        // Only the ledger knows this tenant's earlier certificate.
        site.change("tenant remove renewed --no-apply");
        for args in
            ["tenant add removed", "tenant renew listed", "tenant token reused", "node renew 1"]
        {
            site.change(args);
        }
        let _node = site.start();
        site.assert_admitted("clients", &["removed", "listed", "revoked", "reused", "rotated"]);
        site.assert_refused(&WITHDRAWN);
        site.assert_refused(&[("renewed", "revoked")]);
    }
}

#[test]
fn a_directory_without_a_policy_gets_its_first_edition() {
    let _slot = beside_others();
    for site in Site::all("single") {
        let _node = site.start();
        assert!(site.change("tenant add first --apply").contains("edition 1 "));
        site.assert_admitted("clients", &["first", "renewed", "rotated"]);
        site.assert_refused(&WITHDRAWN);
    }
}

#[test]
fn nodes_change_and_their_ids_are_not_reused() {
    for site in Site::all("three") {
        let steps = site.change("node add e --replace 3");
        assert!(steps.contains("member replace 3 5 --peer e:7401"), "{steps}");
        assert!(site.read("clients/ops/env").contains("'a:7400,b:7400,e:7400'"));
        site.change("secret replace");
        for host in ["a", "b", "e"] {
            assert_eq!(site.read(&format!("nodes/{host}/crl.pem")), site.read("ca/crl.pem"));
            succeed(site.on_host(host, "check-config"));
        }
    }
}

#[test]
fn a_configuration_that_all_nodes_share_is_valid() {
    for site in Site::all("shared").into_iter().chain(Site::all("kubernetes")) {
        let config = site.read("nodes/all/config.toml").replace("/etc/leasehold", "nodes/all");
        fs::write(site.path("installed.toml"), config).expect("writable");
        let alone = format!("--node-id 1 --peers 1={}", site.addresses[1]);
        let [client, peer, _] = &site.addresses;
        let own = format!("--data-dir data --client-listen {client} --peer-listen {peer}");
        site.change(&format!(
            "check-config --config installed.toml {alone} {own} --admin-listen off"
        ));
    }
}
