//! The one table of configuration keys. The TOML file, the flags of the command line and
//! `docs/CONFIG.md` are all made from it, so they cannot drift apart.

use std::path::PathBuf;
use std::str::FromStr;

use leasehold_backup::Folder;
use leasehold_input::file::expand;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::limits::{SHARDS_MAX, TTL_MS_MAX};

use super::address::{parse_listen, parse_peers};
use super::{Config, log_level};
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
    /// What it means, and how it relates to other keys.
    pub meaning: &'static str,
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
        meaning: "The cluster's name, for people. Nodes of different names refuse each other and a \
            data directory keeps its name, so that two clusters cannot mix by a wrong address. The \
            identity that peers and clients check is a random cluster id, generated when the \
            cluster is created.",
        put: put!(cluster.name = name),
    },
    Key {
        name: "peers",
        scope: Scope::Cluster,
        kind: Kind::List,
        placeholder: "1=HOST:PORT,…",
        fallback: Fallback::Unset("a cluster of this node alone"),
        unit: "",
        range: "1, 3 or 5 items NODE=HOST:PORT; IPv6 addresses in brackets",
        meaning: "Every node's peer address, this node's included. Names are \
            resolved again at each connect. A new cluster consists of these nodes. Afterwards \
            the list only tells a node where to look for the others: addresses may change, and \
            `leasehold member` adds, removes and replaces nodes.",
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
        meaning: "Number of Raft groups that share the key space. Fixed when the cluster is \
            created. One is enough for most uses; each further shard has its own leader and costs \
            timers when idle.",
        put: put!(cluster.shards = |text| number(text, 1, SHARDS_MAX)),
    },
    Key {
        name: "secret-file",
        scope: Scope::Cluster,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset(
            "other nodes and operators' commands are refused; allowed for a single node only",
        ),
        unit: "",
        range: "a file with 16..=1024 bytes, blanks at its end not counted, at least 8 of them \
            different; not readable by everybody",
        meaning: "The cluster secret. Peers and operators prove that they know it, without sending it. \
            The same bytes on every node; `leaseholdd cert secret` makes them. Required if `peers` \
            names other nodes.",
        put: put!(cluster.secret_file = |text| path(text).map(Some)),
    },
    Key {
        name: "permissions",
        scope: Scope::Cluster,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset(
            "every client may do everything, and operators prove the cluster secret",
        ),
        unit: "",
        range: "a readable permissions file",
        meaning: "Who the clients are, and which keys each may read, lock and force; see \
            [SECURITY.md](SECURITY.md). With it, every client must show an access token or a \
            certificate. The same file on every node: `leasehold status --json` shows a digest of it, \
            which depends on the cluster secret too, so that no client can test guesses of the \
            others' rights.",
        put: put!(cluster.permissions = |text| path(text).map(Some)),
    },
    Key {
        name: "heartbeat-ms",
        scope: Scope::Cluster,
        kind: Kind::Number,
        placeholder: "MS",
        fallback: Fallback::Value("30"),
        unit: "milliseconds",
        range: "5..=1000",
        meaning: "Time between two heartbeats of a leader. At most a third of `election-min-ms`, \
            so that one lost heartbeat does not start an election. If it is at most a fifth of \
            `election-max-ms`, a leader without new writes leaves out every second heartbeat.",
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
        meaning: "A node that has lost its leader waits for a random time before it stands for \
            election, so that two rarely stand at once. This is the shortest such time. At least \
            three times `heartbeat-ms` and below `election-max-ms`.",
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
        meaning: "The longest such random time, and the time without a heartbeat after which a \
            leader counts as lost. On slow disks, links or machines, nodes wait longer by \
            themselves, up to 1 s. On fast hardware a silent leader is replaced within about \
            twice this time. (One whose process has died is replaced at once.) Leases must outlive \
            that, so a TTL below twice this value, or below 1 s, is refused; 5 s are always allowed.",
        put: put!(cluster.election_max_ms = |text| number(text, 16, 2500)),
    },
    Key {
        name: "ttl-max-s",
        scope: Scope::Cluster,
        kind: Kind::Number,
        placeholder: "SECONDS",
        fallback: Fallback::Value("600"),
        unit: "seconds",
        range: "5..=600",
        meaning: "Longest TTL that a client may ask for. After a \
            [restore](BACKUP.md#restoring), nothing is granted for this time, because clients of the \
            lost cluster may rely on their locks for that long. So restore with the value of the lost \
            cluster. Before you lower it, change the programs that ask for \
            more: their sessions keep what they hold, but may get no further locks. Afterwards make a new \
            backup, so that a restore knows of them. Below 15, clients that choose no TTL of their own may be refused.",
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
        meaning: "Fencing tokens start above it. Read only when the cluster is created; without \
            it they start at the wall clock's Unix milliseconds times 1024, with it at the higher \
            of both. Give it when a cluster replaces a lost one \
            and the clock may be behind; with it, a clock before this build's date is accepted.",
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
        meaning: "Where the cluster keeps [periodic backups](BACKUP.md#periodic-backups) of itself. The \
            leader of the first shard makes them, so let all nodes share the place.",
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
        meaning: "Time between two periodic backups.",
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
        meaning: "Number of periodic backups that are kept. Older ones are deleted after a new one was \
            written and checked.",
        put: put!(cluster.backup_keep = |text| number(text, 1, 10_000)),
    },
    Key {
        name: "node-id",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "N",
        fallback: Fallback::Unset("that of this machine's host name in `peers`; else required"),
        unit: "",
        range: "1..=9223372036854775807",
        meaning: "This node's number, one of those in `peers`. Never reused: a node whose data \
            directory is lost comes back under a new number. Without it, a node on the machine \
            `lock-0` is the item of `peers` with the host `lock-0` or `lock-0.DOMAIN`, so that all \
            nodes can have the same configuration.",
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
        meaning: "This node founds no cluster: with an empty data directory it asks the other nodes \
            of `peers`, any of the cluster's, until `leasehold member add` or `member replace` \
            admits it. `peers` may then have any number of items. Of no effect once the node \
            belongs to a cluster, or if `restore` or `recover` has made its data directory.",
        put: put!(process.join = switch),
    },
    Key {
        name: "data-dir",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "DIR",
        fallback: Fallback::Required,
        unit: "",
        range: "a directory on a local disk; made if it does not exist",
        meaning: "Where this node keeps everything. It belongs to one node of one cluster and one \
            core count, and one process at a time.",
        put: put!(process.data_dir = path),
    },
    Key {
        name: "client-listen",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "IP:PORT",
        fallback: Fallback::Value("127.0.0.1:7400"),
        unit: "",
        range: "IP:PORT, port 1..=65535",
        meaning: "Where clients connect. Other machines can reach an address that is not loopback, so \
            it needs `tls-cert` and `permissions`, or `insecure`.",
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
        meaning: "The address under which clients reach `client-listen`; sent to clients as a hint \
            and to the other nodes. Required if `client-listen` is 0.0.0.0 or [::], unless `node-id` \
            is unset: then the node's host in `peers` is used.",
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
        meaning: "Where the other nodes connect. An address that is not loopback needs `tls-cert`, or \
            `insecure`.",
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
        meaning: "The address under which the other nodes reach `peer-listen`. Required if neither \
            `peers` nor `peer-listen` names one.",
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
        meaning: "HTTP for operators: /metrics, /livez, /readyz. Read-only and without \
            authentication.",
        put: put!(
            process.admin_listen =
                |text| { if text == "off" { Ok(None) } else { parse_listen(text).map(Some) } }
        ),
    },
    Key {
        name: "tls",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "MODE",
        fallback: Fallback::Unset("on if `tls-cert` is given, otherwise off"),
        unit: "",
        range: "on, optional or off",
        meaning: "Whether connections of clients and peers are encrypted (TLS 1.3). With `optional`, the \
            node also accepts and makes connections without encryption. That is for the change-over of a \
            running cluster: first every node to `optional`, then the clients, then every node to `on`.",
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
        meaning: "Clients and nodes must have certificates of one of these CAs. Use a CA of the cluster's \
            own; `leaseholdd cert create-ca` makes one. SIGHUP reads this file and the next two again.",
        put: put!(process.tls_ca = |text| path(text).map(Some)),
    },
    Key {
        name: "tls-cert",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset("none: connections are not encrypted"),
        unit: "",
        range: "a file with a certificate (PEM), followed by those between it and the CA",
        meaning: "This node's certificate. It has the DNS names `node.leasehold` and \
            `node.CLUSTER.leasehold`, not the node's address, and is valid for servers and clients; \
            `leaseholdd cert create-node` makes one. Nodes may share it.",
        put: put!(process.tls_cert = |text| path(text).map(Some)),
    },
    Key {
        name: "tls-key",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "FILE",
        fallback: Fallback::Unset("none; required with `tls-cert`"),
        unit: "",
        range: "a file with a private key (PEM); not readable by everybody",
        meaning: "The private key of `tls-cert`.",
        put: put!(process.tls_key = |text| path(text).map(Some)),
    },
    Key {
        name: "insecure",
        scope: Scope::Process,
        kind: Kind::Switch,
        placeholder: "BOOL",
        fallback: Fallback::Value("false"),
        unit: "",
        range: "true or false",
        meaning: "Accepts that other machines connect without encryption, or without `permissions`. For \
            private networks and tests: whoever reaches the client port can take and read every lock, and \
            whoever is between two nodes can change what they say.",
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
        meaning: "Number of executors; shard s runs on core s modulo `cores`. Fixed when the data \
            directory is made. More than `shards` only spreads connections.",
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
        meaning: "Binds each executor to a CPU of its own, among those that the process may use. For \
            machines that do nothing else; on shared or small ones it makes latency worse. `cores` must not exceed the CPUs then.",
        put: put!(process.pin_cores = switch),
    },
    Key {
        name: "io",
        scope: Scope::Process,
        kind: Kind::Text,
        placeholder: "HOW",
        fallback: Fallback::Value("auto"),
        unit: "",
        range: "auto, uring or epoll",
        meaning: "How the executors wait for sockets and the disk. `auto` uses `io_uring` where it \
            works, and epoll where it is forbidden or too little memory may be locked. With `uring` \
            the node exits there instead. The nodes of a cluster may differ.",
        put: put!(process.io = io),
    },
    Key {
        name: "wal-segment-mib",
        scope: Scope::Process,
        kind: Kind::Number,
        placeholder: "MIB",
        fallback: Fallback::Value("16"),
        unit: "MiB",
        range: "8..=1024",
        meaning: "Size of each segment file of the write-ahead log. Each core keeps at least three. \
            On nodes with little memory they are smaller. An existing segment keeps its size.",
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
        meaning: "Log entries between two snapshots of a shard. \
            Fewer means a faster restart and more writing. A state of 32 MiB or more gets this many \
            for each 16 MiB of its size. A snapshot is also taken when the log has become long.",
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
        meaning: "Log entries kept behind a snapshot. A node that was away for less catches up \
            from the log; and a damaged newest snapshot can be replaced by the one before it.",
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
        meaning: "Maximum size of a shard's state: sessions, locks, queues, values and remembered \
            answers. Beyond it, the leader answers `busy` to everything that adds to the state; \
            renewals, and whatever ends a lock, a wait or a session, are always accepted. Every node \
            needs memory for the states of all shards, and twice that while it receives snapshots. \
            So if the nodes' memory differs, set the smallest node's value on all of them. The \
            metric `leasehold_state_bytes` shows the present size.",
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
        meaning: "Maximum number of client connections; further ones are refused with \
            too_many_connections. A connection whose client has not said hello yet makes room for \
            a new one. The node raises its limit of open files (`ulimit -n`) as far as \
            allowed. If that is too low for all of them, it accepts fewer clients, so that its disk \
            and its peers have enough files, and logs a warning.",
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
        meaning: "Longest time without progress of an executor. Then the process ends with the \
            watchdog's exit code, so that the other nodes take over. More than twice \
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
        range: "off, error, warn, info, debug, trace, or a filter as `info,openraft=debug`",
        meaning: "How much is logged to standard error. The Raft engine (`openraft`) is held at \
            `error` and the runtime (`glommio`) at `warn` unless a filter names them. `warning` means \
            `warn`. A word that is neither a level nor a part of the server gets a warning, and the \
            level is `info` unless the filter has another.",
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
        meaning: "One line per event, as text or as a JSON object.",
        put: put!(process.log_format = log_format),
    },
];
