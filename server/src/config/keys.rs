//! The one table of configuration keys. The TOML file, the flags of the command line and
//! `docs/reference/configuration.md` are all made from it, so they cannot drift apart.

use std::path::PathBuf;
use std::str::FromStr;

use leasehold_backup::Folder;
use leasehold_input::file::expand;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::limits::{SHARDS_MAX, TTL_MS_MAX};

use super::address::{parse_listen, parse_peers};
use super::{Config, log_level};
use crate::prefixes::Prefixes;
use crate::rt::runtime::Io;
use crate::tls::Mode;
use crate::trace::LogFormat;

/// Who must agree on a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Every node of the cluster.
    Cluster,
    /// This process alone.
    Process,
}

/// The TOML type of a key; a flag is always text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A whole number.
    Number,
    /// `true` or `false`.
    Switch,
    /// A string.
    Text,
    /// A string with commas, or an array of strings.
    List,
}

/// A key's default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// The key must be given.
    Required,
    /// The key may be absent; the text says what happens then.
    Unset(&'static str),
    /// This value, as it would be written on the command line.
    Value(&'static str),
}

/// One configuration key.
pub struct Key {
    /// Its name in the file; `--name` is its flag.
    pub name: &'static str,
    /// Who must agree on it.
    pub scope: Scope,
    /// Its TOML type.
    pub kind: Kind,
    /// Placeholder of the value in the help.
    pub placeholder: &'static str,
    /// Its default.
    pub fallback: Fallback,
    /// Its unit, or "" if it has none.
    pub unit: &'static str,
    /// The accepted values.
    pub range: &'static str,
    /// Its line in the help: plain text that stands alone, without a final full stop.
    pub summary: &'static str,
    /// What the manual adds to the summary, in Markdown.
    pub details: &'static str,
    /// Parses a value into the configuration; the error says what is accepted.
    pub(super) put: fn(&mut Config, &str) -> Result<(), String>,
}

/// Returns the key with this name.
pub fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

fn number<T>(text: &str, low: T, high: T) -> Result<T, String>
where
    T: FromStr + PartialOrd + Copy + std::fmt::Display,
{
    text.parse()
        .ok()
        .filter(|value| (&low..=&high).contains(&value))
        .ok_or_else(|| format!("\"{text}\" is not a whole number of {low}..={high}"))
}

fn switch(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| format!("\"{text}\" is neither true nor false"))
}

/// Parses the name of a cluster or a client.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let fits = (1..=64).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    if fits {
        Ok(text.to_owned())
    } else {
        Err(format!("\"{text}\" is not 1..=64 characters of a-z, A-Z, 0-9, '-', '_', '.'"))
    }
}

/// Parses a leader priority.
pub(crate) fn leader_priority(text: &str) -> Result<u32, String> {
    number(text, 0, 1000)
}

fn path(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() { Err("the path is empty".to_owned()) } else { Ok(expand(text.as_ref())) }
}

fn folder(text: &str) -> Result<Option<Folder>, String> {
    match Folder::parse(text).map_err(|error| error.to_string())? {
        Folder::Directory(path) => Ok(Some(Folder::Directory(expand(&path)))),
        store @ Folder::Objects(_) => Ok(Some(store)),
    }
}

fn io(text: &str) -> Result<Option<Io>, String> {
    match text {
        "auto" => Ok(None),
        "uring" | "io_uring" => Ok(Some(Io::Uring)),
        "epoll" => Ok(Some(Io::Epoll)),
        _ => Err(format!("\"{text}\" is not auto, uring or epoll")),
    }
}

/// Refuses a release whose rules no shard can keep. To ignore it would end a rollback in silence.
fn keeps_old_rules(text: &str) -> Result<bool, String> {
    let numbers: Result<Vec<u32>, _> =
        text.trim_start_matches('v').split('.').map(str::parse).collect();
    match numbers.as_deref() {
        Ok(&[0, 7..=11] | &[0, 7..=11, _]) => Ok(true),
        Ok(&[0, 1..7] | &[0, 1..7, _]) => Err(format!(
            "this release cannot keep the way back to {text}; stay on your release, or remove the setting there \
             and restart each node before you upgrade"
        )),
        _ => Err(format!("\"{text}\" is no earlier release, such as 0.11.0")),
    }
}

fn log_format(text: &str) -> Result<LogFormat, String> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err(format!("\"{text}\" is neither text nor json")),
    }
}

fn tls_mode(text: &str) -> Result<Option<Mode>, String> {
    match text {
        "off" => Ok(Some(Mode::Off)),
        "optional" => Ok(Some(Mode::Optional)),
        "on" => Ok(Some(Mode::On)),
        _ => Err(format!("\"{text}\" is neither on, optional nor off")),
    }
}

macro_rules! put {
    ($group:ident . $field:ident = $parse:expr) => {
        |config: &mut Config, text: &str| {
            let parse: fn(&str) -> Result<_, String> = $parse;
            config.$group.$field = parse(text)?;
            Ok(())
        }
    };
}

/// Every key, in the order of the documents.
pub const KEYS: &[Key] = &[
    Key {
        name: "cluster",
        scope: Scope::Cluster,
        kind: Kind::Text,
        placeholder: "NAME",
        fallback: Fallback::Value("leasehold"),
        unit: "",
        range: "1..=64 characters of a-z, A-Z, 0-9, '-', '_', '.'",
        summary: "Name of the cluster",
        details: "Nodes with different names refuse each other, and a data directory remembers its \
            name, so a wrong address cannot mix two clusters. Nodes and clients also check a \
            random cluster id, which is generated when the cluster is created.",
        put: put!(cluster.name = name),
    },
    Key {
        name: "peers",
        scope: Scope::Cluster,
        kind: Kind::List,
        placeholder: "1=HOST:PORT,…",
        fallback: Fallback::Unset("a single-node cluster"),
        unit: "",
        range: "items NODE=HOST:PORT, 1, 3 or 5 for a new cluster; IPv6 addresses in brackets",
        summary: "Peer addresses of all nodes, including this node",
        details: "A new cluster consists of these nodes. Afterwards, the list only tells a node \
            where to find the others: addresses may change, and you [change the \
            members](../operate/upgrade.md#change-the-members) with `leasehold member`. Host names are resolved again \
            for every connection.",
        put: put!(cluster.peers = parse_peers),
    },
    Key {
        name: "shards",
        scope: Scope::Cluster,
        kind: Kind::Number,
        placeholder: "N",
        fallback: Fallback::Value("1"),
        unit: "",
        range: "1..=64",
        summary: "Number of shards, the Raft groups among which the keys are divided",
        details: "You cannot change the number after the cluster is created. One shard is enough \
            for most uses. Each further shard has its own leader, and its timers use some \
            processor time even when it is idle.",
        put: put!(cluster.shards = |text| number(text, 1, SHARDS_MAX)),
    },
    Key {
        name: "secret-file",
        scope: Scope::Cluster,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset("other nodes and operator commands are refused"),
        unit: "",
        range: "a file with 16..=1024 bytes, at least 8 of them distinct, not counting trailing \
            whitespace; not world-readable",
        summary: "File with the cluster secret, required for more than one node",
        details: "Nodes and operators prove that they know the secret without sending it. Create \
            the file with `leaseholdd cert secret`, and copy it to every node.",
        put: put!(cluster.secret_file = |text| path(text).map(Some)),
    },
    Key {
        name: "permissions",
        scope: Scope::Cluster,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset(
            "clients may use every key, and operators need the cluster secret",
        ),
        unit: "",
        range: "a readable permissions file",
        summary: "File that lists the clients and the keys that each may use",
        details: "With a [permissions file](../operate/access.md), every client must present an \
            access token or a certificate. Use the same file on every node. Once the cluster has a \
            [policy](../operate/access.md#the-access-policy), the key must stay, but the file's contents are ignored.",
        put: put!(cluster.permissions = |text| path(text).map(Some)),
    },
    Key {
        name: "record-prefixes",
        scope: Scope::Cluster,
        kind: Kind::List,
        placeholder: "PREFIX,…",
        fallback: Fallback::Unset("only the keys of audit-prefixes have a record"),
        unit: "",
        range: "up to 64 beginnings of keys, without commas, of which none covers another",
        summary: "Keys whose changes are written to the audit trail, and get no metrics or alerts",
        details: "See [Record and watch elections](../operate/elections.md). A prefix may end with `*`, \
            and may overlap those of `audit-prefixes`.",
        put: put!(cluster.record_prefixes = Prefixes::parse),
    },
    Key {
        name: "audit-prefixes",
        scope: Scope::Cluster,
        kind: Kind::List,
        placeholder: "PREFIX,…",
        fallback: Fallback::Unset("no key has metrics"),
        unit: "",
        range: "up to 64 beginnings of keys, without commas, of which none covers another",
        summary: "Keys whose changes are written to the audit trail and shown in metrics",
        details: "See [Record and watch elections](../operate/elections.md). Whoever can reach \
            `admin-listen` sees the names of these keys. A prefix may end with `*`.",
        put: put!(cluster.audit_prefixes = Prefixes::parse),
    },
    Key {
        name: "heartbeat-ms",
        scope: Scope::Cluster,
        kind: Kind::Number,
        placeholder: "MS",
        fallback: Fallback::Value("30"),
        unit: "milliseconds",
        range: "5..=1000",
        summary: "Interval between a shard leader's heartbeats",
        details: "The interval must be at most a third of `election-min-ms`, so that one lost \
            heartbeat does not start an election. If it is at most a fifth of `election-max-ms`, \
            an idle leader skips every second heartbeat.",
        put: put!(cluster.heartbeat_ms = |text| number(text, 5, 1000)),
    },
    Key {
        name: "election-min-ms",
        scope: Scope::Cluster,
        kind: Kind::Number,
        placeholder: "MS",
        fallback: Fallback::Value("100"),
        unit: "milliseconds",
        range: "15..=2499",
        summary: "Shortest wait before a node without a shard leader starts an election",
        details: "Nodes that have just lost their leader take turns instead. At a start, or after a \
            failed election, each waits for a random time. The value must be at least three times \
            `heartbeat-ms`, and less than `election-max-ms`.",
        put: put!(cluster.election_min_ms = |text| number(text, 15, 2499)),
    },
    Key {
        name: "election-max-ms",
        scope: Scope::Cluster,
        kind: Kind::Number,
        placeholder: "MS",
        fallback: Fallback::Value("150"),
        unit: "milliseconds",
        range: "16..=2500",
        summary: "Time without a heartbeat after which a shard leader counts as lost",
        details: "A silent leader is replaced one or two heartbeats after this time, and a leader \
            whose process has died immediately. On slow disks, networks or machines, nodes \
            automatically wait longer, up to 1 s. Because leases must outlast a failover, nodes \
            refuse a TTL below twice this value. A TTL of 5 s is always allowed. Values up to 40 \
            allow [TTLs from 250 ms](../operate/tune.md#fast-failover).",
        put: put!(cluster.election_max_ms = |text| number(text, 16, 2500)),
    },
    Key {
        name: "auto-transfer",
        scope: Scope::Cluster,
        kind: Kind::Switch,
        placeholder: "BOOL",
        fallback: Fallback::Value("true"),
        unit: "",
        range: "true or false",
        summary: "Let a shard leader hand over by itself to a faster or preferred node",
        details: "With `false`, a [sick leader](../operate/tune.md#when-a-leader-moves) keeps leading until you \
            run `leasehold transfer-leader`, and `leader-priority` has no effect. Nodes still \
            report problems, and still replace a leader that fails.",
        put: put!(cluster.auto_transfer = switch),
    },
    Key {
        name: "rejoin",
        scope: Scope::Cluster,
        kind: Kind::Switch,
        placeholder: "BOOL",
        fallback: Fallback::Value("false"),
        unit: "",
        range: "true or false",
        summary: "Let a node that has lost its data replace itself",
        details: "A node that starts with an empty data directory \
            [returns under a new id](../operate/storage.md#when-a-node-comes-back-empty): node 3 as 1003, \
            then as 2003. This needs at least three members with ids below 1000.",
        put: put!(cluster.rejoin = switch),
    },
    Key {
        name: "ephemeral",
        scope: Scope::Cluster,
        kind: Kind::Switch,
        placeholder: "BOOL",
        fallback: Fallback::Value("false"),
        unit: "",
        range: "true or false",
        summary: "State that the data of an empty node never comes back",
        details: "An empty majority then [bootstraps the next cluster](../operate/restore.md#a-majority-is-empty) \
            by itself, and the other nodes delete their data and join it. This needs `rejoin` and `keep-dir`. \
            With both, a data directory on a tmpfs always counts as ephemeral.",
        put: put!(cluster.ephemeral = switch),
    },
    Key {
        name: "ttl-max-s",
        scope: Scope::Cluster,
        kind: Kind::Number,
        placeholder: "SECONDS",
        fallback: Fallback::Value("600"),
        unit: "seconds",
        range: "5..=600",
        summary: "Longest TTL that a client may request",
        details: "After a [restore](../operate/restore.md), no lock is granted for this long, \
            because clients of the lost cluster may still rely on their locks. Always restore with \
            the lost cluster's value. Before you lower the value, change the programs that request \
            a longer TTL: their sessions keep their locks, but may be refused new ones. Then take \
            a new backup, so that a restore knows about those sessions. A value below 15 may shut \
            out clients that use their default TTL.",
        put: put!(cluster.ttl_max_s = |text| number(text, 5, u64::from(TTL_MS_MAX / 1_000))),
    },
    Key {
        name: "token-floor",
        scope: Scope::Cluster,
        kind: Kind::Number,
        placeholder: "TOKEN",
        fallback: Fallback::Value("0"),
        unit: "",
        range: "0..=4611686018427387904 (2^62)",
        summary: "Lower limit of the fencing tokens",
        details: "Fencing tokens follow the clock. With this setting they are also above this value, from the \
            creation of the cluster or its next change of leader on. A cluster that is created \
            later with the same value starts higher still. Set \
            it when you replace a lost cluster and the clock may be behind, or when `restore`, `status` or `doctor` \
            names a value. The node then also \
            accepts a clock that is earlier than its build date.",
        put: put!(cluster.token_floor = |text| number(text, 0, 1 << 62)),
    },
    Key {
        name: "backup-to",
        scope: Scope::Cluster,
        kind: Kind::Text,
        placeholder: "PLACE",
        fallback: Fallback::Unset("no periodic backups"),
        unit: "",
        range: "a directory that exists, not below `data-dir`; or s3://BUCKET/PREFIX",
        summary: "Directory or S3 location for periodic backups",
        details: "The leader of the first shard writes the [backups](../operate/backup.md). Any \
            node can become that leader, so choose a location that all nodes share.",
        put: put!(cluster.backup_to = folder),
    },
    Key {
        name: "backup-every-s",
        scope: Scope::Cluster,
        kind: Kind::Number,
        placeholder: "SECONDS",
        fallback: Fallback::Value("3600"),
        unit: "seconds",
        range: "1..=2592000 (30 days)",
        summary: "Interval between periodic backups",
        details: "It applies only if `backup-to` is set.",
        put: put!(cluster.backup_every_s = |text| number(text, 1, 30 * 24 * 3600)),
    },
    Key {
        name: "backup-keep",
        scope: Scope::Cluster,
        kind: Kind::Number,
        placeholder: "N",
        fallback: Fallback::Value("24"),
        unit: "",
        range: "1..=10000",
        summary: "Number of periodic backups to keep",
        details: "Older backups are deleted after a new backup has been written and verified.",
        put: put!(cluster.backup_keep = |text| number(text, 1, 10_000)),
    },
    Key {
        name: "node-id",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "N",
        fallback: Fallback::Unset("the entry of `peers` with this machine's host name"),
        unit: "",
        range: "1..=9223372036854775807",
        summary: "Id of this node in `peers`",
        details: "An id is never reused: a node that loses its data directory returns under a new \
            id, by itself if `rejoin` is set. If you omit the id, a node on the machine `lock-0` takes the entry of `peers` \
            whose host is `lock-0` or `lock-0.DOMAIN`, so all nodes can share one configuration. \
            Without such an entry, the id is required.",
        put: put!(process.node_id = |text| number(text, 1, i64::MAX as u64).map(NodeId)),
    },
    Key {
        name: "join",
        scope: Scope::Process,
        kind: Kind::Switch,
        placeholder: "BOOL",
        fallback: Fallback::Value("false"),
        unit: "",
        range: "true or false",
        summary: "Join an existing cluster instead of creating one",
        details: "A node with an empty data directory contacts the nodes in `peers` until \
            `leasehold member add` or `member replace` admits it. In this case, `peers` may list \
            any number of the cluster's nodes. The key has no effect once the node is a member, or \
            if `restore` or `recover` created its data directory.",
        put: put!(process.join = switch),
    },
    Key {
        name: "first-start-file",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset("none"),
        unit: "",
        range: "a path",
        summary: "Has no effect",
        details: "No file opens a new cluster: run `leaseholdd open`.",
        put: |_, _| Ok(()),
    },
    Key {
        name: "rollback-to",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "VERSION",
        fallback: Fallback::Unset("none"),
        unit: "",
        range: "a release from 0.7.0 to 0.11.0",
        summary: "Keep the cluster able to return to this release",
        details: "While any member has this setting, no shard takes the rules of 0.12.0. It cannot undo a switch \
            that has happened. Set it as you upgrade the first node, and remove it before you start the older release.",
        put: put!(process.keeps_old_rules = keeps_old_rules),
    },
    Key {
        name: "zone",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "NAME",
        fallback: Fallback::Unset("no zone"),
        unit: "",
        range: "up to 64 characters of a-z, A-Z, 0-9, '-', '_', '.'",
        summary: "Availability zone, rack or site of this node",
        details: "`leasehold status` and `leaseholdd doctor` warn if losing one \
            [zone](../operate/storage.md#spread-a-cluster-over-zones) would lose the quorum. \
            An empty name means no zone.",
        put: put!(
            process.zone = |text| if text.is_empty() { Ok(String::new()) } else { name(text) }
        ),
    },
    Key {
        name: "leader-priority",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "N",
        fallback: Fallback::Value("0"),
        unit: "",
        range: "0..=1000",
        summary: "Preference for this node as a shard leader; the highest value wins",
        details: "Leadership moves to the healthy node with the highest priority. Give the nodes \
            [beside your clients](../operate/storage.md#put-the-leader-beside-the-clients) \
            a higher value than the others.",
        put: put!(process.leader_priority = leader_priority),
    },
    Key {
        name: "data-dir",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "DIR",
        fallback: Fallback::Required,
        unit: "",
        range: "a directory on a local disk; created if necessary",
        summary: "Directory in which this node stores its data",
        details: "The directory is tied to one cluster, one node id and one value of `cores`. Only \
            one process can use it at a time.",
        put: put!(process.data_dir = path),
    },
    Key {
        name: "keep-dir",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "DIR",
        fallback: Fallback::Unset("nothing outlives the data directory"),
        unit: "",
        range: "a directory on a persistent disk; created if necessary",
        summary: "Directory for the few files that outlive the data directory",
        details: "If [all nodes lose their data](../operate/restore.md#a-majority-is-empty), \
            the new cluster takes the members, the access policy, the starting token and the longest TTL from here. \
            No grant waits for this disk. Set it on every node.",
        put: put!(process.keep_dir = |text| path(text).map(Some)),
    },
    Key {
        name: "client-listen",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "IP:PORT",
        fallback: Fallback::Value("127.0.0.1:7400"),
        unit: "",
        range: "IP:PORT, port 1..=65535",
        summary: "Address on which to listen for clients",
        details: "An address other than loopback requires either `tls-cert` and `permissions`, or \
            `insecure`.",
        put: put!(process.client_listen = parse_listen),
    },
    Key {
        name: "client-advertise",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "HOST:PORT",
        fallback: Fallback::Unset("`client-listen`"),
        unit: "",
        range: "HOST:PORT, port 1..=65535",
        summary: "Address at which clients can reach this node",
        details: "The node announces this address to clients and to the other nodes. You must set \
            it if `client-listen` is `0.0.0.0` or `[::]`, unless you omit `node-id`, in which case \
            the node uses its host from `peers`.",
        put: put!(process.client_advertise = |text| text.parse().map(Some)),
    },
    Key {
        name: "peer-listen",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "IP:PORT",
        fallback: Fallback::Value("127.0.0.1:7401"),
        unit: "",
        range: "IP:PORT, port 1..=65535",
        summary: "Address on which to listen for other nodes",
        details: "An address other than loopback requires `tls-cert` or `insecure`.",
        put: put!(process.peer_listen = parse_listen),
    },
    Key {
        name: "peer-advertise",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "HOST:PORT",
        fallback: Fallback::Unset("this node's address in `peers`, else `peer-listen`"),
        unit: "",
        range: "HOST:PORT, port 1..=65535",
        summary: "Address at which other nodes can reach this node",
        details: "You must set it if neither `peers` nor `peer-listen` gives a specific address.",
        put: put!(process.peer_advertise = |text| text.parse().map(Some)),
    },
    Key {
        name: "admin-listen",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "IP:PORT",
        fallback: Fallback::Value("127.0.0.1:7402"),
        unit: "",
        range: "IP:PORT, port 1..=65535, or `off`",
        summary: "Address on which to serve metrics and health checks over HTTP",
        details: "The [routes](metrics.md) are read-only and have no authentication.",
        put: put!(
            process.admin_listen =
                |text| { if text == "off" { Ok(None) } else { parse_listen(text).map(Some) } }
        ),
    },
    Key {
        name: "previous-secret-file",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset("only the secret in secret-file is accepted"),
        unit: "",
        range: "as for secret-file",
        summary: "File with a cluster secret that is being replaced",
        details: "The node still accepts this secret from peers and operators, so that you can \
            [replace the secret](../operate/certificates.md#replace-the-cluster-secret) one node at a time.",
        put: put!(process.previous_secret_file = |text| path(text).map(Some)),
    },
    Key {
        name: "rescue-token-file",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset("only the permissions decide who is admitted"),
        unit: "",
        range: "as for secret-file, with at least 32 bytes",
        summary: "File with an access token that this node accepts as an administrator's",
        details: "Use this to [get back in](../operate/access.md#get-back-in) if no administrator's \
            credential is left, and remove it afterwards.",
        put: put!(process.rescue_token_file = |text| path(text).map(Some)),
    },
    Key {
        name: "tls",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "MODE",
        fallback: Fallback::Unset("on if `tls-cert` is given, otherwise off"),
        unit: "",
        range: "on, optional or off",
        summary: "Whether to encrypt client and peer connections with TLS 1.3",
        details: "With `optional`, the node also accepts and opens unencrypted connections. This \
            lets you encrypt a running cluster: set every node to `optional`, switch the clients \
            to TLS, and then set every node to `on`.",
        put: put!(process.tls = tls_mode),
    },
    Key {
        name: "tls-ca",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset("none; required with `tls-cert`"),
        unit: "",
        range: "a file with one or more certificates of CAs (PEM)",
        summary: "File with the CAs that sign the certificates of nodes and clients",
        details: "Use a CA that serves only this cluster; `leaseholdd cert create-ca` creates one. \
            The node reloads `tls-ca`, `tls-cert` and `tls-key` when they change.",
        put: put!(process.tls_ca = |text| path(text).map(Some)),
    },
    Key {
        name: "tls-cert",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset("connections are not encrypted"),
        unit: "",
        range: "a file with a certificate (PEM), followed by any intermediate certificates",
        summary: "File with this node's certificate",
        details: "The certificate must be valid for both servers and clients. It carries the DNS \
            names `node.leasehold` and `node.CLUSTER.leasehold` instead of the node's address, so \
            all nodes may share it. Create it with `leaseholdd cert create-node`.",
        put: put!(process.tls_cert = |text| path(text).map(Some)),
    },
    Key {
        name: "tls-key",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset("none; required with `tls-cert`"),
        unit: "",
        range: "a file with a private key (PEM); not world-readable",
        summary: "File with the private key of `tls-cert`",
        details: "`leaseholdd cert create-node` writes the key next to the certificate.",
        put: put!(process.tls_key = |text| path(text).map(Some)),
    },
    Key {
        name: "tls-crl",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset("no certificate is revoked"),
        unit: "",
        range: "a file with one or more certificate revocation lists (PEM or DER)",
        summary: "File that lists the revoked certificates of clients and nodes",
        details: "Each list must be signed by a CA in `tls-ca` or `tls-cert`. Delta and indirect \
            lists are not supported. The node reloads the file when it changes, and closes the \
            connections of revoked certificates. After you change this setting, send SIGHUP.",
        put: put!(process.tls_crl = |text| path(text).map(Some)),
    },
    Key {
        name: "insecure",
        scope: Scope::Process,
        kind: Kind::Switch,
        placeholder: "BOOL",
        fallback: Fallback::Value("false"),
        unit: "",
        range: "true or false",
        summary: "Let other machines connect without encryption or without `permissions`",
        details: "Use this only on private networks and in tests. Anyone who can reach the client \
            port can then take and read every lock, and anyone on the path between two nodes can \
            alter their messages.",
        put: put!(process.insecure = switch),
    },
    Key {
        name: "cores",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "N",
        fallback: Fallback::Value("1"),
        unit: "threads",
        range: "1..=64",
        summary: "Number of executor threads",
        details: "Shard number `s` runs on core `s` modulo `cores`, and cores without a shard only \
            serve connections. You cannot change the number after the data directory is created.",
        put: put!(process.cores = |text| number(text, 1, 64)),
    },
    Key {
        name: "pin-cores",
        scope: Scope::Process,
        kind: Kind::Switch,
        placeholder: "BOOL",
        fallback: Fallback::Value("false"),
        unit: "",
        range: "true or false",
        summary: "Pin each executor thread to its own CPU",
        details: "The process must be allowed to use at least `cores` CPUs. Pin threads only on \
            dedicated machines: on shared or small machines, pinning increases latency.",
        put: put!(process.pin_cores = switch),
    },
    Key {
        name: "poll",
        scope: Scope::Process,
        kind: Kind::Switch,
        placeholder: "BOOL",
        fallback: Fallback::Value("false"),
        unit: "",
        range: "true or false",
        summary: "Poll for work instead of sleeping",
        details: "This lowers latency, but each executor thread keeps a CPU busy. A thread sleeps as \
            usual while others need its CPU, and under a real-time scheduling policy.",
        put: put!(process.poll = switch),
    },
    Key {
        name: "io",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "HOW",
        fallback: Fallback::Value("auto"),
        unit: "",
        range: "auto, uring or epoll",
        summary: "Kernel interface for network and disk I/O: auto, uring or epoll",
        details: "`auto` uses `io_uring`, and falls back to epoll if `io_uring` is forbidden or \
            the process may not lock enough memory. With `uring`, the node exits instead of \
            falling back. The nodes of a cluster may use different interfaces.",
        put: put!(process.io = io),
    },
    Key {
        name: "overlap-syncs",
        scope: Scope::Process,
        kind: Kind::Switch,
        placeholder: "BOOL",
        fallback: Fallback::Value("true"),
        unit: "",
        range: "true or false",
        summary: "Run several syncs of the log at once on a slow disk",
        details: "A node does this only while it shortens commits. Turn it off to save writes, or \
            to avoid the occasional trial on a volume with a low limit of writes.",
        put: put!(process.overlap_syncs = switch),
    },
    Key {
        name: "wal-segment-mib",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "MIB",
        fallback: Fallback::Value("16"),
        unit: "MiB",
        range: "8..=1024",
        summary: "Size of each segment file of the write-ahead log",
        details: "Each core keeps at least three segments. A node with little memory uses smaller \
            segments, and existing segments keep their size.",
        put: put!(process.wal_segment_mib = |text| number(text, 8, 1024)),
    },
    Key {
        name: "snapshot-entries",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "N",
        fallback: Fallback::Value("10000"),
        unit: "log entries",
        range: "10..=10000000",
        summary: "Number of log entries between two snapshots of a shard",
        details: "A lower value makes restarts faster, but writes more to disk. For a state of 32 \
            MiB or more, the interval is this many entries per 16 MiB of state. The node also \
            takes a snapshot when its log grows large.",
        put: put!(process.snapshot_entries = |text| number(text, 10, 10_000_000)),
    },
    Key {
        name: "snapshot-keep-entries",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "N",
        fallback: Fallback::Unset("twice `snapshot-entries`"),
        unit: "log entries",
        range: "20..=20000000, at least twice `snapshot-entries`",
        summary: "Number of log entries to keep from before the newest snapshot",
        details: "A node that has missed fewer entries catches up from the log. These entries also \
            let a node fall back to its previous snapshot if the newest snapshot is damaged.",
        put: put!(process.snapshot_keep_entries = |text| number(text, 20, 20_000_000).map(Some)),
    },
    Key {
        name: "state-max-mib",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "MIB",
        fallback: Fallback::Unset(
            "an eighth of the node's memory, divided by `shards`, and at most 1024",
        ),
        unit: "MiB",
        range: "1..=1048576",
        summary: "Maximum size of a shard's state",
        details: "The state consists of sessions, locks, queues, values and remembered results. At \
            the limit, the shard leader answers `busy` to requests that would add to the state. It \
            still accepts renewals, and requests that end a lock, a wait or a session. Every node \
            needs memory for the states of all shards, and twice as much while it receives \
            snapshots. If your nodes have different amounts of memory, set the smallest node's \
            value on all of them. The metric `leasehold_state_bytes` shows the current size.",
        put: put!(process.state_max_mib = |text| number(text, 1, 1 << 20).map(Some)),
    },
    Key {
        name: "client-connections-max",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "N",
        fallback: Fallback::Value("10000"),
        unit: "connections",
        range: "1..=1000000",
        summary: "Maximum number of client connections",
        details: "At the limit, the node closes an idle connection. If there is none, it refuses a new client with \
            `too_many_connections`. Renewals, releases and administrators use a reserve beyond the limit. The node raises its limit \
            on open files (`ulimit -n`) as far as it may. If that is not enough, it logs a warning \
            and accepts fewer clients, to leave file descriptors for its disk and its peers.",
        put: put!(process.client_connections_max = |text| number(text, 1, 1_000_000)),
    },
    Key {
        name: "watchdog-ms",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "MS",
        fallback: Fallback::Value("10000"),
        unit: "milliseconds",
        range: "1000..=600000",
        summary: "Time after which a stalled executor thread makes the node exit",
        details: "The other nodes then take over. The value must be more than twice \
            `election-max-ms`.",
        put: put!(process.watchdog_ms = |text| number(text, 1000, 600_000)),
    },
    Key {
        name: "log-level",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "LEVEL",
        fallback: Fallback::Value("info"),
        unit: "",
        range: "off, error, warn, info, debug, trace, or a filter such as `info,openraft=debug`",
        summary: "How much to log to standard error",
        details: "Unless a filter names them, the Raft library (`openraft`) logs at `error` and \
            the runtime (`glommio`) at `warn`. You may write `warning` for `warn`. The node warns \
            about a word that is neither a level nor a part of the server, and uses `info` unless \
            the filter gives another level.",
        put: log_level::put,
    },
    Key {
        name: "log-format",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "FORMAT",
        fallback: Fallback::Value("text"),
        unit: "",
        range: "text or json",
        summary: "Format of the log: text or json",
        details: "Both formats write one line per event.",
        put: put!(process.log_format = log_format),
    },
];
