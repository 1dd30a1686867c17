use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::*;
use crate::cli::cert::{self, Request};

fn write_secret(path: &Path, text: &str, mode: u32) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn from_toml(text: &str, flags: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    write_secret(&secret, "0123456789abcdef\n", 0o600);
    let file = dir.path().join("leasehold.toml");
    fs::write(&file, text.replace("SECRET", secret.to_str().unwrap())).unwrap();
    let mut settings = Settings::new();
    settings.add_file(&file)?;
    for (name, value) in flags {
        settings.add_flag(name, value);
    }
    Config::resolve(&settings)
}

const THREE: &str = "
    node-id = 2
    data-dir = \"d\"
    peers = [\"1=a:7401\", \"2=b:7401\", \"3=c:7401\"]
    secret-file = \"SECRET\"
";

/// Returns the problems of `THREE` with a line added, as `key: what`.
fn problems(line: &str) -> Vec<String> {
    match from_toml(&format!("{THREE}\n{line}"), &[]) {
        Err(ConfigError::Problems(list)) => list.iter().map(ToString::to_string).collect(),
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn two_keys_are_enough_for_a_single_node() {
    let config = from_toml("node-id = 7\ndata-dir = \"d\"", &[]).unwrap();
    assert_eq!(config.cluster.shards, 1);
    assert_eq!(config.peer_advertise().to_string(), "127.0.0.1:7401");
    assert_eq!(config.client_advertise().to_string(), "127.0.0.1:7400");
    assert_eq!(config.cluster.peers.keys().copied().collect::<Vec<_>>(), [NodeId(7)]);
    assert_eq!(config.snapshot_keep_entries(), 20_000);
    assert_eq!(config.secret().unwrap(), None);
    assert!(config.process.client_listen.ip().is_loopback());
    assert!(config.process.peer_listen.ip().is_loopback());
    assert!(config.process.admin_listen.unwrap().ip().is_loopback());
}

#[test]
fn three_nodes_take_their_advertised_address_from_the_list() {
    let line =
        "client-listen = \"0.0.0.0:1\"\nclient-advertise = \"b:1\"\npeer-listen = \"0.0.0.0:2\"";
    let config = from_toml(&format!("{THREE}{line}"), &[("insecure", "true")]).unwrap();
    assert_eq!(config.peer_advertise().to_string(), "b:7401");
    assert_eq!(config.client_advertise().to_string(), "b:1");
}

#[test]
fn a_flag_wins_over_the_file() {
    let config = from_toml(&format!("{THREE}shards = 4"), &[("shards", "8")]).unwrap();
    assert_eq!(config.cluster.shards, 8);
    let config = from_toml(THREE, &[("admin-listen", "off"), ("pin-cores", "true")]).unwrap();
    assert_eq!(config.process.admin_listen, None);
    assert!(config.process.pin_cores);
}

#[test]
fn the_secret_is_read_without_its_line_end() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    write_secret(&path, " 0123456789abcdef \r\n", 0o640);
    assert_eq!(check::read_secret(&path).unwrap(), b" 0123456789abcdef");
}

#[test]
fn a_secret_that_others_could_know_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    for (text, mode, parts) in [
        ("0123456789abcde \n", 0o600, ["15 bytes", "16..=1024"]),
        ("changemechangeme", 0o600, ["7 of them different", "cert secret"]),
        ("0123456789abcdef", 0o644, ["everybody on this machine", "chmod 600"]),
        ("0123456789abcdef", 0o602, ["everybody on this machine", "mode 602"]),
    ] {
        write_secret(&path, text, mode);
        let error = check::read_secret(&path).unwrap_err();
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    }
}

/// Every port and every mode.
///
/// GHSA-3wh4-j44w-pg92 (etcd): a setting counted on one port only.
#[test]
fn other_machines_connect_encrypted_or_by_decision() {
    for port in
        ["client-listen = \"0.0.0.0:1\"\nclient-advertise = \"b:1\"", "peer-listen = \"[::]:2\""]
    {
        let list = problems(port).join("\n");
        for way_out in ["are not encrypted", "tls-cert", "127.0.0.1", "insecure = true"] {
            assert!(list.contains(way_out), "{list}");
        }
        assert!(from_toml(&format!("{THREE}{port}\ninsecure = true"), &[]).is_ok());
        let list = problems(&format!("{port}\ntls = \"off\"")).join("\n");
        assert!(list.contains("insecure = true"), "{list}");
        let list = problems(&format!("{port}\ntls = \"on\"")).join("\n");
        assert!(list.contains("tls-ca: required"), "{list}");
    }
}

#[test]
fn a_certificate_switches_encryption_on_and_permissions_are_needed_too() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    cert::run(&Request::Ca(dir.to_owned(), None)).unwrap();
    cert::run(&Request::Node(dir.to_owned(), "leasehold".to_owned())).unwrap();
    let path = |name: &str| dir.join(name).display().to_string();
    let (ca, cert, key) = (path("ca.pem"), path("node.pem"), path("node-key.pem"));
    let line = "client-listen = \"0.0.0.0:1\"\nclient-advertise = \"b:1\"";
    let permissions = path("permissions.toml");
    fs::write(&permissions, "[ops]\nadmin = true").unwrap();
    let files = [
        ("tls-ca", ca.as_str()),
        ("tls-cert", cert.as_str()),
        ("tls-key", key.as_str()),
        ("permissions", permissions.as_str()),
    ];
    let with = |flags: &[(&str, &str)]| {
        from_toml(&format!("{THREE}{line}"), &[&files[..], flags].concat())
    };
    let config = with(&[]).unwrap();
    assert_eq!(config.tls_mode(), Mode::On);
    assert!(config.warnings().is_empty());
    let error = from_toml(&format!("{THREE}{line}"), &files[..3]).unwrap_err().to_string();
    for way_out in ["name a permissions file", "127.0.0.1", "insecure = true"] {
        assert!(error.contains(way_out), "{error}");
    }
    // Plain connections are still accepted.
    let error = with(&[("tls", "optional")]).unwrap_err().to_string();
    assert!(error.contains("insecure = true"), "{error}");
    assert!(!with(&[("tls", "optional"), ("insecure", "true")]).unwrap().warnings().is_empty());
    let error = with(&[("cluster", "orders")]).unwrap_err().to_string();
    assert!(error.contains("node.orders.leasehold"), "{error}");
}

#[test]
fn every_problem_is_reported_at_once() {
    let list = problems("shard = 3\nheartbeat-ms = 0\nlog-format = \"xml\"\ncores = \"two\"");
    let keys: Vec<_> = list.iter().map(|line| line.split(':').next().unwrap()).collect();
    assert_eq!(keys, ["cores", "shard", "heartbeat-ms", "log-format"]);
    let text = ConfigError::Problems(vec![
        Problem { key: "a".into(), what: "b".into() },
        Problem { key: "c".into(), what: "d".into() },
    ])
    .to_string();
    assert!(text.ends_with("2 problem(s):\n  a: b\n  c: d"), "{text}");
}

#[test]
fn problems_name_the_source_and_the_rule() {
    for (line, parts) in [
        ("shard = 3", &["shard: no such key", "leasehold.toml"][..]),
        ("shards = 65", &["shards: \"65\"", "1..=64", "leasehold.toml"]),
        ("shards = -1", &["shards: \"-1\"", "1..=64"]),
        ("shards = \"2\"", &["shards: expected a whole number, found string"]),
        ("pin-cores = 1", &["pin-cores: expected true or false, found integer"]),
        ("cluster = \"a b\"", &["cluster: \"a b\""]),
        ("log-level = \"loud=nonsense\"", &["log-level: \"loud=nonsense\""]),
        ("heartbeat-ms = 34", &["heartbeat-ms: 34", "third of election-min-ms (100)"]),
        ("election-min-ms = 150", &["election-min-ms: 150", "below election-max-ms (150)"]),
        ("election-max-ms = 2501", &["election-max-ms", "16..=2500"]),
        ("watchdog-ms = 3000\nelection-max-ms = 1500", &["watchdog-ms: 3000", "twice"]),
        ("client-listen = \"0.0.0.0:1\"", &["client-advertise: 0.0.0.0:1"]),
        ("peer-advertise = \"0.0.0.0:1\"", &["peer-advertise: 0.0.0.0:1"]),
        ("admin-listen = \"0.0.0.0:7401\"", &["admin-listen: 0.0.0.0:7401", "peer-listen"]),
        ("backup-to = \"\"", &["backup-to: the path is empty"]),
        ("backup-to = \"s3:///x\"", &["backup-to: s3:///x", "s3://BUCKET"]),
        ("backup-to = \"s3://b/a//c\"", &["backup-to: s3://b/a//c"]),
        ("backup-to = \"d/backups\"", &["backup-to: d/backups is in data-dir (d)"]),
        ("backup-every-s = 0", &["backup-every-s: \"0\"", "1..=2592000"]),
        ("backup-keep = 0", &["backup-keep: \"0\"", "1..=10000"]),
        (
            "admin-listen = \"example.org:1\"",
            &["admin-listen: \"example.org:1\"", "not a host name"],
        ),
    ] {
        let list = problems(line).join("\n");
        for part in parts {
            assert!(list.contains(part), "{line}: {list}");
        }
    }
}

#[test]
fn what_cannot_work_is_refused() {
    for (text, part) in [
        ("node-id = 1\ndata-dir = \"d\"\npeers = \"\"", "peers: the list is empty"),
        ("node-id = 9\ndata-dir = \"d\"\npeers = \"1=a:1\"", "node-id: 9 is not among"),
        ("node-id = 1\ndata-dir = \"d\"\npeers = \"1=a:1,2=b:1\"", "peers: 2 nodes"),
        ("node-id = 1\ndata-dir = \"d\"\npeers = \"1=a:1,2=b:1,3=c:1\"", "secret-file: required"),
        ("node-id = 1\ndata-dir = \"d\"\nsecret-file = \"/no/such\"", "secret-file: /no/such"),
        ("node-id = 1\ndata-dir = \"d\"\npeers = [1]", "peers: expected an array of strings"),
        ("data-dir = \"d\"", "node-id: required"),
        ("node-id = 1\ndata-dir = \"/dev/null\"", "data-dir: /dev/null is not a directory"),
    ] {
        let error = from_toml(text, &[]).unwrap_err().to_string();
        assert!(error.contains(part), "{text}: {error}");
    }
}

#[test]
fn a_missing_or_broken_file_is_named() {
    let error = Settings::new().add_file(Path::new("/no/such.toml")).unwrap_err().to_string();
    assert!(error.contains("/no/such.toml"), "{error}");
    let error = from_toml("node-id = ", &[]).unwrap_err().to_string();
    assert!(error.contains("is not TOML") && error.contains("line 1"), "{error}");
}

#[test]
fn warnings_name_what_is_probably_not_meant() {
    let line =
        "cores = 64\nclient-listen = \"0.0.0.0:1\"\nclient-advertise = \"b:1\"\ninsecure = true";
    let text = from_toml(&format!("{THREE}{line}"), &[]).unwrap().warnings().join("\n");
    assert!(text.contains("only 1 of 64") && text.contains("without encryption"), "{text}");
    let warnings = |max| from_toml(&format!("{THREE}election-max-ms = {max}"), &[]);
    let warnings = |max| warnings(max).unwrap().warnings().join("\n");
    assert!(warnings(501).contains("up to 1002 ms"), "{}", warnings(501));
    assert_eq!(warnings(500), "");
    assert!(from_toml(THREE, &[]).unwrap().warnings().is_empty());
    let text = from_toml(THREE, &[("backup-to", "/no/such")]).unwrap().warnings().join("\n");
    assert!(text.contains("backup-to: /no/such is no directory"), "{text}");
}

#[test]
fn every_default_is_accepted_by_its_own_key() {
    for key in KEYS {
        if let Fallback::Value(value) = key.fallback {
            assert_eq!((key.put)(&mut Config::blank(), value), Ok(()), "{}", key.name);
        }
    }
    let mut names: Vec<_> = KEYS.iter().map(|key| key.name).collect();
    names.sort_unstable();
    assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "{names:?}");
}

#[test]
fn a_node_that_founds_needs_an_odd_number_whatever_join_says() {
    let two = THREE.replace(", \"3=c:7401\"", "") + "join = true";
    let config = from_toml(&two, &[("insecure", "true")]).unwrap();
    let refused = config.check_founder().unwrap_err().to_string();
    assert!(refused.contains("2 nodes; a cluster has 1, 3 or 5"), "{refused}");
}
