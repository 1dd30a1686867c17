//! Nodes refuse revoked certificates, also on open connections, and no bad list lets them back in.

mod agreement;
mod chains;
mod commands;
mod connections;
mod lasting;
mod lists;
mod older;
mod policy;
mod reopen;
mod slips;
mod waits;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec, token_hash};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::keys::Keys;
use leasehold_harness::process::{self, Process, binary};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationList,
    CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams,
    SanType, date_time_ymd,
};
use rustix::process::Signal;

const NODE: u64 = 0x0100;
const LEAKED: u64 = 0x0abc;
const OTHER: u64 = 0x8def;

/// All of these CAs have the same name, so only signatures tell them apart.
struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Ca {
    fn new() -> Self {
        Self::below(None)
    }

    /// An intermediate CA has the serial number `LEAKED`.
    fn below(parent: Option<&Self>) -> Self {
        Self::with_key(KeyPair::generate().expect("a key"), parent)
    }

    fn with_key(key: KeyPair, parent: Option<&Self>) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "ca");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.serial_number = parent.map(|_| LEAKED.into());
        let signed = parent
            .map_or_else(|| params.self_signed(&key), |it| params.signed_by(&key, &it.issuer));
        let pem = signed.expect("signed").pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Returns a certificate that is valid since 2020 for nodes and the client `tests`, and its key.
    fn issue(&self, serial: u64) -> String {
        let names = ["node.leasehold", "node.bench.leasehold"].map(str::to_owned);
        let mut params = CertificateParams::new(names).expect("names");
        params.subject_alt_names.push(SanType::URI("leasehold:tests".try_into().expect("ASCII")));
        params.serial_number = Some(serial.into());
        params.not_before = date_time_ymd(2020, 1, 1);
        let key = KeyPair::generate().expect("a key");
        params.signed_by(&key, &self.issuer).expect("signed").pem() + &key.serialize_pem()
    }

    fn list_until(&self, year: i32, number: u64, serials: &[u64]) -> CertificateRevocationList {
        list_params(year, number, serials).signed_by(&self.issuer).expect("signed")
    }

    fn list(&self, number: u64, serials: &[u64]) -> String {
        self.list_until(2999, number, serials).pem().expect("encoded")
    }
}

fn list_params(year: i32, number: u64, serials: &[u64]) -> CertificateRevocationListParams {
    let entry = |serial: &u64| RevokedCertParams {
        serial_number: (*serial).into(),
        revocation_time: date_time_ymd(2020, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    CertificateRevocationListParams {
        this_update: date_time_ymd(2020, 1, 1),
        next_update: date_time_ymd(year, 1, 1),
        crl_number: number.into(),
        issuing_distribution_point: None,
        revoked_certs: serials.iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

/// The files of a cluster whose configuration has no `tls-crl` yet.
struct Site {
    ca: Ca,
    keys: Keys,
}

impl Site {
    fn new() -> Self {
        Self::of(Ca::new())
    }

    fn of(ca: Ca) -> Self {
        let site = Self { ca, keys: Keys::temporary("bench").expect("keys") };
        site.write("ca.pem", &site.ca.pem);
        site.write("config.toml", "");
        for (name, serial) in [("node", NODE), ("leaked", LEAKED), ("tests", OTHER)] {
            site.install(name, &site.ca.issue(serial));
        }
        site
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.keys.path(name), bytes).expect("written");
    }

    fn pair(&self, name: &str) -> [PathBuf; 2] {
        ["", "-key"].map(|end| self.keys.path(&format!("{name}{end}.pem")))
    }

    fn install(&self, name: &str, pem: &str) {
        for path in self.pair(name) {
            fs::write(path, pem).expect("written");
        }
    }

    fn publish(&self, list: impl AsRef<[u8]>) {
        self.publish_as("crl", list);
    }

    /// A node learns of another file only at a reload.
    fn publish_as(&self, name: &str, list: impl AsRef<[u8]>) {
        self.write(name, list);
        self.write("config.toml", format!("tls-crl = '{}'", self.keys.path(name).display()));
    }

    /// Restarts a node on its own copies of these files, `own-NAME`. It would follow the shared ones.
    fn set_apart(&self, cluster: &mut Cluster, id: u64, names: &[&str]) {
        let shared = cluster.command(id).expect("a command");
        let mut args: Vec<_> =
            shared.get_args().map(|it| it.to_string_lossy().into_owned()).collect();
        for name in names {
            let own = format!("own-{name}");
            fs::copy(self.keys.path(name), self.keys.path(&own)).expect("copied");
            args = args.iter().map(|arg| arg.replace(name, &own)).collect();
        }
        let mut command = Command::new(shared.get_program());
        command.args(args);
        cluster.terminate(id, PATIENCE).expect("it ends");
        cluster.spawn_as(id, command).expect("started");
        cluster.wait_ready(PATIENCE).expect("ready");
    }

    fn start(&self, nodes: u64, permissions: Option<String>) -> Cluster {
        let spec = Spec { nodes, keys: Some(self.keys.clone()), permissions, ..Spec::default() };
        let spec = spec.flag("config", self.keys.path("config.toml").display());
        Cluster::start(spec).expect("a cluster")
    }

    fn check(&self, code: i32) -> String {
        let mut check = Command::new(binary("leaseholdd").expect("it is built"));
        check.args("check-config --node-id 1 --data-dir d --cluster bench --config".split(' '));
        check.arg(self.keys.path("config.toml")).args(self.keys.flags()).exits(code).text()
    }

    fn client(&self, cluster: &Cluster, name: &str) -> Command {
        let mut command = cluster.command_line().expect("it is built");
        command.envs(["LEASEHOLD_CERT", "LEASEHOLD_CERT_KEY"].into_iter().zip(self.pair(name)));
        command
    }

    fn ask(&self, cluster: &Cluster, name: &str) -> Output {
        self.client(cluster, name).arg("whoami").run()
    }

    /// Only the leaked certificate is refused.
    #[track_caller]
    fn assert_revoked(&self, cluster: &Cluster) {
        assert_has(&self.ask(cluster, "leaked").text(), "(serial number 0abc) is revoked");
        self.client(cluster, "tests").arg("whoami").succeeds();
    }

    /// Starts a client that only listens, and waits until it has connected to node 1.
    fn watch(&self, cluster: &Cluster) -> Process {
        let mut watch = self.client(cluster, "leaked");
        watch.args(["watch", "job"]);
        let log = fs::File::create(self.keys.path("watch.log")).expect("writable");
        watch.stdout(log.try_clone().expect("a descriptor")).stderr(log);
        let watch = Process::spawn(watch).expect("it starts");
        until("it has connected", || cluster.log(1).contains(r#""serial":"0abc""#));
        watch
    }
}

#[test]
fn a_refusal_suspects_another_ca_with_the_same_name() {
    let site = Site::new();
    let namesake = Ca::new();
    let cluster = site.start(1, None);
    site.install("stranger", &namesake.issue(OTHER));
    site.write("namesake.pem", &namesake.pem);
    let mut doubter = site.client(&cluster, "tests");
    doubter.env("LEASEHOLD_CA", site.keys.path("namesake.pem")).arg("whoami");
    let of_clients = [site.ask(&cluster, "stranger").text(), doubter.run().text()];
    site.install("node", &namesake.issue(NODE));
    for refusal in of_clients.into_iter().chain([site.check(2)]) {
        assert_has(&refusal, "another CA with the same name");
    }
}

#[track_caller]
pub(crate) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

/// Sends SIGHUP, and waits until the node logs `says`.
fn reload(cluster: &mut Cluster, id: u64, says: &str) {
    let before = cluster.log(id).matches(says).count();
    cluster.signal(id, Signal::HUP).expect("it runs");
    until(says, || cluster.log(id).matches(says).count() > before);
}

/// Files with which no node starts, and the reason.
fn bad_lists(ca: &Ca) -> [(Vec<u8>, &'static str); 8] {
    let (pem, der) = (ca.list(9, &[]), ca.list_until(2999, 9, &[]).der().to_vec());
    let mut flipped = der.clone();
    flipped[der.len() - 1] ^= 1;
    [
        (Vec::new(), "has no revocation list"),
        (ca.pem.clone().into(), "has no revocation list"),
        (format!("{pem}{}", &pem[..99]).into(), "it is cut off"),
        (format!("{pem}#{pem}").into(), "only 1 of 2 blocks"),
        (der[..99].to_vec(), "is damaged"),
        (flipped, "is not signed by a CA of tls-ca"),
        (Ca::new().list(9, &[]).into(), "is not signed by a CA of tls-ca"),
        (ca.list(9, &[NODE]).into(), "is revoked in tls-crl; `leaseholdd node renew"),
    ]
}

#[test]
fn a_bad_list_fails_the_configuration_check_and_an_outdated_one_warns() {
    let site = Site::new();
    for (list, why) in bad_lists(&site.ca) {
        site.publish(list);
        assert_has(&site.check(2), why);
    }
    fs::remove_file(site.keys.path("crl")).expect("removed");
    assert_has(&site.check(2), "No such file");
    site.publish(site.ca.list_until(2021, 1, &[LEAKED]).der());
    assert_has(&site.check(0), "outdated since 2021-01-01");
}

#[test]
fn a_revoked_intermediate_ca_counts_although_the_chain_omits_it() {
    let site = Site::new();
    let intermediate = Ca::below(Some(&site.ca));
    site.write("ca.pem", site.ca.pem.clone() + &intermediate.pem);
    site.install("node", &intermediate.issue(NODE));
    site.publish(site.ca.list(1, &[OTHER]) + &intermediate.list(1, &[]));
    site.check(0);
    site.publish(site.ca.list(2, &[LEAKED]));
    assert_has(&site.check(2), "is revoked in tls-crl");
}

#[test]
#[ignore = "slow"]
fn slow_only_a_newer_list_takes_a_revocation_back() {
    let (_slot, site) = (process::beside_others(), Site::new());
    site.publish(site.ca.list(2, &[LEAKED]));
    let mut cluster = site.start(1, None);
    let older = (site.ca.list(1, &[]).into(), "older than the one in use");
    for (list, why) in bad_lists(&site.ca).into_iter().chain([older]) {
        site.publish(list);
        reload(&mut cluster, 1, why);
    }
    fs::remove_file(site.keys.path("crl")).expect("removed");
    reload(&mut cluster, 1, "No such file");
    site.write("config.toml", "");
    reload(&mut cluster, 1, "is gone");
    site.assert_revoked(&cluster);
    assert!(cluster.metric(1, "leasehold_reload_errors_total", "").unwrap() >= 11.0);

    site.publish(site.ca.list_until(2021, 3, &[LEAKED]).der());
    reload(&mut cluster, 1, "outdated since 2021-01-01");
    site.assert_revoked(&cluster);
    site.publish(site.ca.list(4, &[]));
    reload(&mut cluster, 1, "were replaced");
    assert!(site.ask(&cluster, "leaked").status.success());
}

#[test]
#[ignore = "slow"]
fn slow_the_first_list_ends_an_open_connection_and_outlasts_a_change_of_ca() {
    let (_slot, site) = (process::beside_others(), Site::new());
    let mut cluster = site.start(1, Some("[tests]\nlock = ['*']".to_owned()));
    let _watch = site.watch(&cluster);
    // The waiter's lease outlasts the test, so only the refusal can end the wait.
    let lockers = [("6s", r#""holders_total":1"#), ("10m", r#""waiters_total":1"#)];
    let lockers = lockers.map(|(ttl, state)| {
        let (mut lock, log) = (site.client(&cluster, "leaked"), site.keys.path(ttl));
        lock.args(["lock", "job", "--ttl", ttl, "--", "sleep", "600"]);
        lock.stderr(fs::File::create(&log).expect("writable"));
        let lock = Process::spawn(lock).expect("it starts");
        let get = || site.client(&cluster, "tests").args(["get", "job", "--json"]).run();
        until(state, || get().text().contains(state));
        (lock, log)
    });
    let list = site.ca.list(5, &[LEAKED]);
    site.publish(&list);
    reload(&mut cluster, 1, "(serial number 0abc) is revoked");
    for (_, log) in &lockers {
        until("it says why", || fs::read_to_string(log).unwrap().contains("certificate_refused"));
    }
    site.assert_revoked(&cluster);
    let get = || site.client(&cluster, "tests").args(["get", "job", "--json"]).run().text();
    until("nobody holds the key or waits", || get().contains(r#""holders_total":0"#));

    let next = Ca::new();
    site.write("ca.pem", site.ca.pem.clone() + &next.pem);
    reload(&mut cluster, 1, "the file has no list of");
    site.publish(next.list(1, &[]));
    reload(&mut cluster, 1, "is gone");
    site.publish(list + &next.list(1, &[]));
    site.install("node", &next.issue(NODE));
    // The same name of the issuer and the same serial number, but another certificate.
    site.install("tests", &next.issue(LEAKED));
    reload(&mut cluster, 1, "were replaced");
    site.assert_revoked(&cluster);
    site.write("ca.pem", &next.pem);
    site.publish(next.list(1, &[]));
    reload(&mut cluster, 1, "were replaced");
    assert!(site.ask(&cluster, "tests").status.success());
}

#[test]
#[ignore = "slow"]
fn slow_a_revoked_node_is_cut_off_until_it_has_a_new_certificate() {
    let (_slot, site) = (process::beside_others(), Site::new());
    let mut cluster = site.start(3, None);
    // Node 3 keeps the first certificate, and does not learn of the list.
    site.set_apart(&mut cluster, 3, &["node.pem", "node-key.pem"]);
    site.install("node", &site.ca.issue(NODE + 1));
    let links = |cluster: &Cluster| {
        [(1, 3), (2, 3), (3, 1), (3, 2)].map(|(from, to)| {
            cluster.metric(from, "leasehold_peer_links", &format!("\"{to}\"")).unwrap() > 0.0
        })
    };
    until("node 3 has links in both directions", || {
        // A status request makes a node ask its peers.
        for id in [1, 3] {
            cluster.cli(&["status", "--endpoints", &cluster.endpoint(id).to_string()]);
        }
        links(&cluster).chunks(2).all(|direction| direction.contains(&true))
    });
    site.publish(site.ca.list(1, &[NODE]));
    for id in [1, 2] {
        reload(&mut cluster, id, "were replaced");
    }
    // An idle link ends with its next ping.
    until("node 3 has no links", || links(&cluster) == [false; 4]);
    until("node 3 knows why", || cluster.log(3).contains("this node's certificate: it is revoked"));
    agreement::status_says(&cluster, 1, "revoked: node 3");
    site.client(&cluster, "tests").args(["lock", "job", "--", "true"]).succeeds();
    assert_eq!(links(&cluster), [false; 4]);
    site.install("own-node", &site.ca.issue(NODE + 2));
    until("node 3 is back", || links(&cluster).contains(&true));
    cluster.wait_ready(PATIENCE).unwrap();
}

#[test]
#[ignore = "slow"]
fn slow_certificates_since_refuses_older_certificates_but_no_access_token() {
    const TOKEN: &str = "an access token that is long enough";
    let (_slot, site, hash) = (process::beside_others(), Site::new(), token_hash(TOKEN));
    let since = |time: &str| {
        format!("[tests]\nlock = ['*']\ntoken-sha256 = '{hash}'\ncertificates-since = {time}")
    };
    // The very second at which the certificates begin.
    let mut cluster = site.start(1, Some(since("2020-01-01T01:30:00+01:30")));
    let _watch = site.watch(&cluster);
    for wrong in ["'2020-02-30T00:00:00Z'", "2020-01-01", "'2020-01-01T00:00:00'", "7"] {
        cluster.write_permissions(&since(wrong)).unwrap();
        reload(&mut cluster, 1, "certificates-since is a time");
    }
    cluster.write_permissions(&since("'2020-01-01T00:00:01Z'")).unwrap();
    reload(&mut cluster, 1, "(serial number 0abc) is revoked");
    assert_has(&site.ask(&cluster, "tests").text(), "(serial number 8def) is revoked");

    site.write("token", TOKEN);
    let mut client = cluster.command_line().unwrap();
    client.env_remove("LEASEHOLD_CERT").env_remove("LEASEHOLD_CERT_KEY");
    client.args(["whoami", "--access-token-file"]).arg(site.keys.path("token")).succeeds();
    let field = format!(r#""token_sha256":"{}""#, &hash[..8]);
    until("the audit trail names the access token", || cluster.log(1).contains(&field));
}
