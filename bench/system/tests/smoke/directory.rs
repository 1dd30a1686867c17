//! `leaseholdd tenant`, `node` and `cert revoke` change the directory of `init`, and nodes accept the
//! result.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::process::Command;

use leasehold_harness::bare::until;
use leasehold_harness::process::{self, Process};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::init::{client, connected, ended, files, leaseholdd, succeeds, three_ports};

/// A directory that `init` wrote.
struct Site(TempDir);

impl Site {
    fn new(arguments: &str) -> Self {
        let site = Self(tempfile::tempdir().expect("a directory"));
        site.run(&format!("init {arguments} --dir ."));
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn run(&self, line: &str) -> String {
        succeeds(leaseholdd(self.0.path(), line))
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect("text")
    }

    #[track_caller]
    fn has(&self, name: &str, part: &str) {
        assert!(self.read(name).contains(part), "{name} lacks {part}: {}", self.read(name));
    }

    #[track_caller]
    fn replace(&self, name: &str, old: &str, new: &str) {
        self.has(name, old);
        fs::write(self.path(name), self.read(name).replace(old, new)).expect("written");
    }

    /// Copies the present credentials of the tenant `ci`.
    fn copy_ci(&self, to: &str) {
        fs::create_dir(self.path(to)).expect("made");
        for file in files(&self.path("clients/ci")).keys() {
            fs::copy(file, self.path(to).join(file.file_name().expect("a name"))).expect("copied");
        }
    }

    /// Removes what release 0.2.0 did not write.
    fn make_old(&self, node: &str) {
        for name in ["ca/ledger", "ca/crl.pem", &format!("{node}/crl.pem")] {
            fs::remove_file(self.path(name)).expect("removed");
        }
        self.remove_key(node, "tls-crl");
    }

    fn remove_key(&self, node: &str, key: &str) {
        let (file, start) = (format!("{node}/config.toml"), format!("{key} = "));
        let text = self.read(&file);
        let line = text.split_inclusive('\n').find(|line| line.starts_with(&start));
        self.replace(&file, line.expect("the key is set"), "");
    }

    fn start(&self, port: u16) -> Process {
        let line = format!("start --config nodes/127.0.0.1-{port}/config.toml");
        let mut node = leaseholdd(self.0.path(), &line);
        node.stderr(File::create(self.path(&format!("{port}.log"))).expect("writable"));
        Process::spawn(node).expect("it starts")
    }

    fn operate(&self, line: &str) {
        until(line, || client("bash", &self.path("clients/ops"), line).0 == 0);
    }

    fn admits(&self, credentials: &str) {
        until(credentials, || client("bash", &self.path(credentials), "whoami").0 == 0);
    }

    fn refuses(&self, credentials: &str, why: &str) {
        until(&format!("{credentials} is refused: {why}"), || {
            let (code, text) = client("bash", &self.path(credentials), "whoami");
            code != 0 && text.contains(why)
        });
    }
}

/// Returns a directory with the tenant `ci` and one node, the node's directory and its port.
fn one_node() -> (Site, String, u16) {
    let port = three_ports();
    let site = Site::new(&format!("127.0.0.1:{port} --in-place --tenant ci"));
    (site, format!("nodes/127.0.0.1-{port}"), port)
}

#[test]
#[ignore = "slow"]
fn slow_a_name_that_is_used_again_revives_no_certificate() {
    let _slot = process::beside_others();
    let (site, own, port) = one_node();
    site.make_old(&own);
    let mut node = site.start(port);
    fs::rename(site.path("clients/ci"), site.path("leaked")).unwrap();
    site.admits("leaked");
    site.replace(&format!("{own}/permissions.toml"), "[ci]\nlock = [\"ci/*\"]\n", "");
    site.run("tenant add ci --token");
    // Nodes of that release would refuse these keys.
    assert!(!site.read(&format!("{own}/permissions.toml")).contains("\ncertificates-since"));
    assert!(!site.read(&format!("{own}/config.toml")).contains("tls-crl"));
    node.signal(Signal::HUP).unwrap();
    site.admits("clients/ci");
    site.refuses("leaked", "revoked");
}

#[test]
#[ignore = "slow"]
fn slow_unrecorded_certificates_stay_out_too() {
    let _slot = process::beside_others();
    let (site, own, port) = one_node();
    site.copy_ci("unrecorded");
    site.run("tenant renew ci");
    site.copy_ci("known");
    site.make_old(&own);
    let mut node = site.start(port);
    site.admits("unrecorded");
    site.run("tenant remove ci --no-apply");
    site.run("tenant add ci");
    node.signal(Signal::HUP).unwrap();
    site.refuses("unrecorded", "certificates-since");
    site.refuses("known", "revoked");
    site.admits("clients/ci");
}

#[test]
#[ignore = "slow"]
fn slow_credentials_overlap_until_they_are_withdrawn() {
    let _slot = process::beside_others();
    let (site, _, port) = one_node();
    let mut node = site.start(port);
    site.admits("clients/ci");
    let mut apply = |line: &str| {
        site.run(line);
        node.signal(Signal::HUP).unwrap();
    };
    site.copy_ci("first");
    apply("tenant renew ci");
    site.admits("first");
    apply("cert revoke first/client.pem --dir ca --no-apply");
    site.refuses("first", "revoked");
    site.admits("clients/ci");
    site.copy_ci("second");

    apply("tenant token ci");
    site.copy_ci("old-token");
    apply("tenant token ci");
    for credentials in ["clients/ci", "old-token", "second"] {
        site.admits(credentials);
    }
    apply("tenant token ci --finish --no-apply");
    site.refuses("old-token", "access token");
    site.admits("clients/ci");

    apply("tenant revoke ci --no-apply");
    site.refuses("clients/ci", "access token");
    site.refuses("second", "revoked");
    site.run("tenant renew ci");
    site.admits("clients/ci");
}

#[test]
#[ignore = "slow"]
fn slow_once_a_policy_is_applied_no_change_needs_a_reload() {
    let _slot = process::beside_others();
    let (site, own, port) = one_node();
    let _node = site.start(port);
    let run = |line: &str| succeeds(connected(site.0.path(), line));
    succeeds(connected(site.0.path(), "open"));
    site.operate("status --wait-healthy");
    site.copy_ci("certificate");
    run("tenant token ci --apply");
    site.copy_ci("old-token");
    site.admits("old-token");
    for line in ["tenant token ops", "tenant token ops", "tenant token ci"] {
        run(line);
    }
    run("tenant token ci --finish");
    site.refuses("old-token", "access token");
    site.admits("clients/ci");

    let edition = site.read("policy-edition");
    assert!(run("tenant add web --no-apply").contains("until you run"));
    run("cert revoke certificate/client.pem --no-apply");
    site.replace(&format!("{own}/permissions.toml"), "web/*", "shop/*");
    assert_eq!(site.read("policy-edition"), edition);
    fs::rename(site.path("clients/ops"), site.path("admin")).unwrap();
    let mut apply = Command::new("bash");
    apply.args(["-c", r#". admin/env && "$0" tenant apply"#]).current_dir(site.0.path());
    apply.arg(process::binary("leaseholdd").unwrap());
    succeeds(apply);
    site.refuses("certificate", "revoked");
    assert_eq!(client("bash", &site.path("clients/web"), "lock shop/job -- true").0, 0);
}

#[test]
#[ignore = "slow"]
fn slow_new_nodes_join_by_the_printed_steps_and_clients_find_them() {
    let _slot = process::beside_others();
    let (site, _, port) = one_node();
    let first = site.start(port);
    succeeds(connected(site.0.path(), "open"));
    site.operate("status --wait-healthy");
    let _others = [(); 2].map(|()| {
        let port = three_ports();
        let steps = site.run(&format!("node add 127.0.0.1:{port}"));
        let node = site.start(port);
        site.operate(steps.lines().find_map(|line| line.strip_prefix("  leasehold ")).unwrap());
        node
    });
    site.run("node remove 1");
    site.operate("member remove 1 --yes");
    drop(first);
    assert_eq!(client("bash", &site.path("clients/ci"), "lock ci/job -- true").0, 0);
}

#[test]
fn members_change_and_edits_survive() {
    let site = Site::new("a b c");
    site.replace("nodes/a/config.toml", "node-id = 1", "node_id = 1 # mine\nshards = 2");
    site.replace("nodes/a/config.toml", "\"2=b:7401\",", "\n\"2=b.lan:7401\", # rack 2\n");
    site.replace("nodes/a/config.toml", "\n", "\r\n");
    let steps = site.run("node add d");
    assert!(steps.contains("member add 4 --peer d:7401"), "{steps}");
    assert!(steps.contains("keep that file and change only: peers\n"), "{steps}");
    site.has("nodes/a/config.toml", "# rack 2\r\npeers = [\"1=a:7401\", \"2=b.lan:7401\",");
    site.has("nodes/d/config.toml", "node_id = 4 # mine\r\nshards = 2");
    let key = site.path("nodes/d/node-key.pem");
    let mode = || fs::metadata(&key).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o640);
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    site.run("node renew 4");
    assert_eq!(mode(), 0o640);
    assert_eq!(site.run("node remove 4").matches("revoked certificate").count(), 2);
    assert!(site.run("node add c --replace 3").contains("member replace 3 5 --peer c:7401"));
    site.has("nodes/b/config.toml", "[\"1=a:7401\", \"2=b:7401\", \"5=c:7401\"]");
    assert_eq!(site.read("nodes/c/crl.pem"), site.read("ca/crl.pem"));
    assert_eq!(files(&site.path("nodes/c")).len(), files(&site.path("nodes/b")).len());
    site.run("node remove 1");
    for name in ["cluster.env", "clients/ops/env"] {
        site.has(name, "LEASEHOLD_ENDPOINTS='b:7400,c:7400'");
    }
}

#[test]
fn a_new_node_inherits_settings_or_the_operator_is_told() {
    let site = Site::new("10.0.0.1 10.0.0.2 10.0.0.3 --zones x,y,z");
    site.replace("nodes/10.0.0.1/config.toml", "0.0.0.0:", "10.0.0.1:");
    site.replace("nodes/10.0.0.1/config.toml", "127.0.0.1:7402", "10.0.0.1:9100");
    site.replace("nodes/10.0.0.1/config.toml", "node-id = 1", "rescue-token-file = 'rescue'");
    assert!(!site.run("node add 10.0.0.4 --zone x").contains("check ./nodes"));
    site.has("nodes/10.0.0.4/config.toml", "peer-listen = \"10.0.0.4:7401\"");
    site.has("nodes/10.0.0.4/config.toml", "admin-listen = \"10.0.0.4:9100\"");
    assert!(!site.read("nodes/10.0.0.4/config.toml").contains("rescue"));
    let steps = site.run("node add e");
    assert!(steps.contains("client-listen is 0.0.0.0:7400, because 10.0.0.1:7400"), "{steps}");

    site.replace("nodes/10.0.0.3/config.toml", "0.0.0.0:7401\"", "192.168.0.3:7401\"\ncores = 4");
    site.run("node add 10.0.0.3 --replace 3");
    for line in ["node-id = 6", "peer-listen = \"192.168.0.3:7401\"", "cores = 4", "zone = \"z\""] {
        site.has("nodes/10.0.0.3/config.toml", line);
    }
}

#[test]
fn lines_may_end_with_crlf_and_no_edit_loses_a_cut_off() {
    const CUT_OFF: &str = "#!certificates-since web 2020-01-01T00:00:00Z\n";
    let site = Site::new("a --tenant ci --tenant web");
    site.replace("nodes/a/permissions.toml", "[ci]\n", &format!("[ci]\n{CUT_OFF}"));
    for file in ["nodes/a/config.toml", "nodes/a/permissions.toml", "cluster.env"] {
        site.replace(file, "\n", "\r\n");
    }
    for line in ["tenant remove ci --no-apply", "tenant add shop", "node add b"] {
        site.run(line);
    }
    site.has("nodes/b/permissions.toml", CUT_OFF.trim_end());
    site.has("nodes/b/config.toml", "\nnode-id = 2");
    site.has("clients/shop/env", "='a:7400,b:7400' #\nexport LEASEHOLD_CLUSTER=leasehold #\n");
}

#[test]
fn the_commands_say_which_credentials_count() {
    let site = Site::new("a --tenant ci --gateway grpc.example");
    let current = || {
        let list = site.run("tenant list");
        let mut lines = list.lines().filter(|it| it.starts_with("ci") && it.ends_with("current"));
        let line = lines.next().unwrap().to_owned();
        assert_eq!(lines.next(), None, "{list}");
        line
    };
    let serial = current().split_whitespace().nth(2).unwrap().to_owned();
    let revoke = format!("cert revoke {serial}");
    assert!(site.run("tenant renew ci").contains(&revoke));
    assert!(!current().contains(&serial));
    site.run("tenant token ci");
    assert!(current().contains("access token"));
    assert!(site.run("tenant token ci --finish --no-apply").contains(&revoke));
    site.run(&format!("{revoke} --no-apply"));
    assert!(!site.run("tenant renew ci").contains(&revoke));
    assert!(site.run("cert show ca/crl.pem").contains(&format!("revoked: {serial} on ")));
    assert!(
        site.run("cert revoke gateway/gateway.pem --no-apply").contains("do not read the list")
    );
}

#[test]
fn a_replacement_gets_the_first_revocation_list() {
    for host in ["c", "d"] {
        let site = Site::new("a b c");
        for node in ["nodes/a", "nodes/b", "nodes/c"] {
            site.has(&format!("{node}/config.toml"), "tls-crl = \"/etc/leasehold/crl.pem\"");
            site.remove_key(node, "tls-crl");
        }
        let steps = site.run(&format!("node add {host} --replace 3"));
        // On another host, the old node may still run.
        assert_eq!(steps.contains("stays valid"), host == "d", "{steps}");
        if host == "d" {
            site.run("node revoke 3 --no-apply");
        }
        site.has(&format!("nodes/{host}/config.toml"), "tls-crl");
        assert_eq!(site.read(&format!("nodes/{host}/crl.pem")), site.read("ca/crl.pem"));
    }
}

#[test]
fn the_printed_command_revokes_a_replaced_node_that_the_ledger_lacks() {
    let site = Site::new("a b c");
    fs::remove_file(site.path("ca/ledger")).unwrap();
    let steps = site.run("node add d --replace 3");
    let revoke = steps.split("`leaseholdd ").nth(1).unwrap().split('`').next().unwrap();
    assert!(site.run(&format!("{revoke} --no-apply")).contains("revoked certificate"));
}

#[test]
#[ignore = "slow"]
fn slow_a_read_only_ca_issues_with_a_warning() {
    let site = Site::new("a --tenant ci");
    fs::remove_dir_all(site.path("clients/ci")).unwrap();
    site.replace("nodes/a/permissions.toml", "[ci]\nlock = [\"ci/*\"]\n", "");
    fs::set_permissions(site.path("ca/ledger"), fs::Permissions::from_mode(0o444)).unwrap();
    let mut add = Command::new("setpriv");
    if rustix::process::geteuid().is_root() {
        add.args(["--bounding-set=-dac_override", "--inh-caps=-dac_override"]);
    }
    add.arg(process::binary("leaseholdd").unwrap()).args(["tenant", "add", "ci"]);
    add.current_dir(site.0.path());
    let (code, text) = ended(add);
    assert!(code == 0 && text.contains("is not recorded"), "{text}");
    assert_eq!(site.run("tenant list").matches("revoked").count(), 1);
}

#[test]
fn a_shared_certificate_outlives_a_node() {
    let site = Site::new("a b c --shared");
    assert!(site.run("node add c --replace 3").contains("certificate of node 3 stays valid"));
    site.has("nodes/all/config.toml", "\"2=b:7401\", \"4=c:7401\"]");
    site.has("nodes/all/config.toml", "join = true");
    let (code, refusal) = ended(leaseholdd(site.0.path(), "node revoke 4 --no-apply"));
    assert!(code != 0 && refusal.contains("other nodes use the certificate"), "{refusal}");
    let serial = refusal.split("cert revoke ").nth(1).unwrap().split_whitespace().next().unwrap();
    let warning = site.run(&format!("cert revoke {serial} --no-apply"));
    assert!(warning.contains("nodes/all has a revoked certificate"), "{warning}");
}

#[test]
fn links_and_comments_survive_and_a_lost_list_revives_nothing() {
    let site = Site::new("a b c --tenant ci --tenant web.eu");
    let (file, link) = ("nodes/a/permissions.toml", site.path("nodes/b/permissions.toml"));
    fs::remove_file(&link).unwrap();
    symlink(site.path(file), &link).unwrap();
    site.replace(file, "[\"web.eu\"]", "# the shop\n[\"web.eu\"]");
    site.run("tenant token web.eu");
    let list = site.run("tenant list");
    site.run(&format!("cert revoke {} --no-apply", list.split_whitespace().nth(2).unwrap()));
    fs::remove_file(site.path("ca/crl.pem")).unwrap();
    assert!(!site.run("tenant remove ci --no-apply").contains("revoked certificate"));
    site.has(file, "admin = true\n\n# the shop\n[\"web.eu\"]\nlock = [\"web.eu/*\"]\ntoken-sha256");
    assert!(link.is_symlink() && !site.path("clients/ci").exists());
}

#[test]
fn init_issues_access_tokens_and_a_certificate_for_gateways() {
    let site = Site::new("a --tenant ci --token --gateway grpc.example");
    assert!(site.run("tenant list").starts_with("ci   access token"));
    assert!(site.run("cert show gateway/gateway.pem").contains("names:   grpc.example\n"));
    let (code, text) = ended(leaseholdd(site.0.path(), "cert revoke gateway/gateway.pem"));
    assert!(code == 2 && text.contains("its callers do not read the list"), "{text}");
}

#[test]
fn a_refused_command_changes_nothing() {
    let site = Site::new("a b c --tenant ci");
    site.run("cert create-ca --dir other");
    site.run("cert create-client ci --dir other");
    let refused = |line: &str, why: &str| {
        let before = files(site.0.path());
        let (code, text) = ended(leaseholdd(site.0.path(), line));
        assert!(code == 2 && text.contains(why), "{line}: {text}");
        assert!(files(site.0.path()) == before, "{line}");
    };
    refused("tenant renew nobody", "there is no tenant");
    refused("tenant revoke nobody --no-apply", "there is no tenant");
    refused("tenant remove ops --no-apply", "the only admin");
    refused("tenant token ci --finish --no-apply", "no new access token");
    refused("node add b", "give --replace 2");
    refused("node add d --id 3", "never reused");
    refused("node remove 4", "there is no node 4");
    refused("cert revoke other/ci.pem", "was not issued by");
    refused("cert revoke ca/ca.pem", "was not issued by");
    refused("cert create-gateway NODE.leasehold --dir ca", "reserved for nodes");
    refused("cert revoke other/ci.pem --dir other", "needs the directory that `init`");
    site.replace("nodes/c/crl.pem", "-----END", "");
    refused("tenant revoke ci --no-apply", "the list is damaged");
    refused("cert show nodes/c/crl.pem", "it is cut off");
    site.replace("nodes/a/config.toml", "node-id = 1", "node-id = \"1\"");
    refused("node add d", "node-id: expected a whole number");
    site.replace("nodes/c/permissions.toml", "ci/*", "other/*");
    refused("tenant apply", "differ; choose one");
}
