//! Certificates, keys, secrets and access tokens.

use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustix::process::Signal;

use super::*;

#[test]
fn joined_and_converted_pem_files_serve_nodes_and_clients() {
    let _slot = process::beside_others();
    let spec = single().secure().unwrap();
    let (keys, other) = (spec.keys.clone().unwrap(), Keys::temporary("other").unwrap());
    let text = |keys: &Keys, name| fs::read_to_string(keys.path(name)).unwrap();
    let (first, own) = (text(&other, "ca.pem"), text(&keys, "ca.pem"));
    let save = |name, bytes: &[u8]| write_private(&keys.path(name), bytes);
    save("ca-key.pem", &utf16(&text(&keys, "ca-key.pem")));
    keys.make(&["create-client", "another"]).unwrap();
    save("node-key.pem", &utf16(&text(&keys, "node-key.pem")));
    save("tests.pem", &utf16(&text(&keys, "tests.pem")));
    save("tests-key.pem", format!("\u{feff}{}", text(&keys, "tests-key.pem")).as_bytes());
    save("ca.pem", format!("{first}{own}").as_bytes());
    let cluster = Cluster::start(spec).unwrap();
    let whoami = |code| exits(code, cluster.command_line().unwrap().arg("whoami"));
    assert_has(&whoami(0), "tests");
    save("ca.pem", format!("{first}\u{feff}{own}").as_bytes());
    assert_has(&whoami(0), "tests");

    let check = |code| {
        let start = cluster.command(1).unwrap();
        let mut check = Command::new(start.get_program());
        exits(code, check.arg("check-config").args(start.get_args().skip(1)))
    };
    for (second, why) in [
        (format!("# retired{first}"), "only 1 of 2 blocks"),
        (format!("  {first}"), "only 1 of 2 blocks"),
        (first[..100].to_owned(), "cut off"),
    ] {
        save("ca.pem", format!("{own}{second}").as_bytes());
        assert_has(&check(2), why);
        assert_has(&whoami(2), why);
    }
    fs::set_permissions(keys.path("node-key.pem"), fs::Permissions::from_mode(0o644)).unwrap();
    assert_has(&check(2), "defaultMode: 0440");
}

#[test]
fn a_token_is_known_by_its_bytes_or_else_by_its_visible_text() {
    let _slot = process::beside_others();
    let exact = format!("\u{feff} {TOKEN}");
    let entry = |name, token| format!("[{name}]\ntoken-sha256 = \"{}\"\n", token_hash(token));
    let permissions = Some(entry("visible", TOKEN) + &entry("exact", &exact));
    let cluster = Cluster::start(Spec { permissions, ..single() }).unwrap();
    let whoami = |code, token: &[u8]| {
        let file = cluster.path().join("token");
        write_private(&file, token);
        exits(
            code,
            cluster.command_line().unwrap().args(["whoami", "--access-token-file"]).arg(file),
        )
    };
    assert_has(&whoami(0, exact.as_bytes()), "exact");
    assert_has(&whoami(0, &utf16(&format!("{TOKEN}\n"))), "visible");
    for start in ["\u{feff}", " ", "\r\n"] {
        assert_has(&whoami(0, format!("{start}{TOKEN}\r\n").as_bytes()), "visible");
    }
    assert_has(&whoami(123, format!("\u{feff}x{TOKEN}").as_bytes()), "identity_refused");
}

/// Nodes of earlier releases prove all bytes of the file, so none may be dropped.
#[test]
fn a_byte_order_mark_is_a_part_of_the_secret_and_both_sides_say_so() {
    let _slot = process::beside_others();
    let marked = "\u{feff}0123456789abcdef\r\n";
    let write = |cluster: &mut Cluster| fs::write(cluster.secret_file(), marked);
    let cluster = Cluster::start_with(single(), write).unwrap();
    until("the node warns", || cluster.log(1).contains("byte order mark"));
    let backup = |code, secret: &str| {
        write_private(&cluster.secret_file(), secret);
        let mut command = cluster.command_line().unwrap();
        exits(code, command.args(["backup", "create"]).arg(cluster.path().join("backup")))
    };
    assert_has(&backup(123, "0123456789abcdef"), "auth_failed");
    assert_has(&backup(123, "\u{feff}0123456789abcdeg"), "byte order mark");
    assert_has(&backup(123, " 0123456789abcdef"), "begins with a blank");
    backup(0, marked.trim_end());
}

const DAY_S: u64 = 86_400;

/// A certificate that ends at `end_s` after 1970; that of a CA if it has no `names`.
fn params(subject: &str, names: &[&str], end_s: u64) -> CertificateParams {
    let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
    let is_ca = names.is_empty();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name.push(DnType::CommonName, subject);
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(end_s);
    if is_ca {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    params
}

/// Replaces a node's files by a chain of three certificates with these ends. Its CA's file also has
/// an expired CA of the same name, which signs nothing.
fn write_chain(keys: &Keys, [root, between, node]: [u64; 3]) {
    let key = || KeyPair::generate().unwrap();
    let unused = params("root", &[], 10_000 * DAY_S).self_signed(&key()).unwrap();
    let root = CertifiedIssuer::self_signed(params("root", &[], root), key()).unwrap();
    let between =
        CertifiedIssuer::signed_by(params("between", &[], between), key(), &root).unwrap();
    let (names, own) = (["node.leasehold", "node.bench.leasehold"], key());
    let node = params("node", &names, node).signed_by(&own, &between).unwrap();
    write_private(&keys.path("ca.pem"), unused.pem() + &root.pem());
    write_private(&keys.path("node.pem"), node.pem() + &between.pem());
    write_private(&keys.path("node-key.pem"), own.serialize_pem());
}

#[test]
fn the_metric_and_the_warning_follow_the_first_end_in_the_chain() {
    let _slot = process::beside_others();
    #[expect(clippy::disallowed_methods, reason = "certificates have dates")]
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let keys = Keys::temporary("bench").unwrap();
    let mut cluster = Cluster::start(Spec { keys: Some(keys.clone()), ..single() }).unwrap();
    for (days, key, subject) in [
        ([900, 2, 365], "tls-cert", "CN=between"),
        ([3, 800, 365], "tls-ca", "CN=root"),
        ([900, 800, 4], "tls-cert", "CN=node"),
    ] {
        let ends = days.map(|days| now + days * DAY_S);
        write_chain(&keys, ends);
        cluster.signal(1, Signal::HUP).unwrap();
        let metric = || cluster.metric(1, "leasehold_certificate_expires_seconds", "").unwrap();
        until("the metric shows it", || Some(metric() as u64) == ends.into_iter().min());
        let warning = format!("the certificate of {key} expires in");
        until("the node warns", || {
            cluster.log(1).lines().any(|line| line.contains(&warning) && line.contains(subject))
        });
    }
    write_chain(&keys, [900, 2, 365].map(|days| now + days * DAY_S));
    let mut show = Command::new(binary("leaseholdd").unwrap());
    let shown = exits(0, show.args(["cert", "show"]).arg(keys.path("node.pem")));
    assert_has(&shown, "first to expire: CN=between");
}

/// What `openssl x509 -req` signs without extensions.
const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIHEMHgCAQEwBQYDK2VwMA4xDDAKBgNVBAMMA29sZDAgFw0yNjEyMzEwNzQwNDla
GA8yMTkxMDQxMDA3NDA0OVowDjEMMAoGA1UEAwwDb2xkMCowBQYDK2VwAyEAr/+t
xNiTsqBQqN9ZKqHyBGU7QbLtUUdSaWU1zJhtSI0wBQYDK2VwA0EAwUgC/tDEiRkr
RHPI5KrnsBYrSL+PDZi70rCbsDY5tqyavbcJga+sq70egPShCCvlWlGWFB/P91++
TCyou4HEBA==
-----END CERTIFICATE-----
";

#[test]
fn a_certificate_of_version_1_is_named_by_every_program() {
    let keys = Keys::temporary("leasehold").unwrap();
    write_private(&keys.path("old.pem"), VERSION_1);
    let node = "leaseholdd check-config --node-id 1 --data-dir data --tls-ca ca.pem";
    for line in [
        format!("{node} --tls-cert old.pem --tls-key node-key.pem"),
        "leasehold --endpoints 127.0.0.1:1 ping --ca ca.pem --cert old.pem --cert-key node-key.pem"
            .into(),
        "leasehold-grpc --listen 127.0.0.1:0 --tls-cert old.pem --tls-key node-key.pem".into(),
    ] {
        let (program, arguments) = line.split_once(' ').unwrap();
        let mut command = Command::new(binary(program).unwrap());
        let text = exits(2, command.args(arguments.split(' ')).current_dir(keys.path("")));
        assert_has(&text, "old.pem: the certificate has version 1; it needs version 3");
        assert!(!text.contains("node-key.pem"), "{text}");
    }
}

#[test]
fn an_empty_variable_counts_as_unset() {
    let _slot = process::beside_others();
    let cluster = Cluster::start(single()).unwrap();
    let names =
        "CLUSTER CA CERT CERT_KEY ACCESS_TOKEN_FILE SECRET_FILE CPUS THREAD_PRIORITY SCHEDULING";
    let empty = || names.split(' ').map(|name| (format!("LEASEHOLD_{name}"), ""));
    exits(0, cluster.command_line().unwrap().envs(empty()).args(["lock", "k", "--", "true"]));

    // The gateway finds fault with this flag only after it has accepted the variables.
    let mut gateway = Command::new(binary("leasehold-grpc").unwrap());
    gateway.envs(empty()).env("LEASEHOLD_ENDPOINTS", "").args(["--listen", "no-port"]);
    assert_has(&exits(2, &mut gateway), "cannot listen on no-port");
}
