//! Backup under load, restore into a different number of shards, and forced recovery: the first new
//! token of every key is above the last old one, nothing is granted too early, and no old session
//! or hold survives.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::{Client, Guard, Session};
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process;
use leasehold_harness::runtime;
use leasehold_harness::wire::Wire;
use leasehold_protocol::backup::{BackupError, BackupHeader, BackupReader, BackupWriter, Found};
use serde_json::{Value, json};

const KEYS: u64 = 40;
const TTL: Duration = Duration::from_mins(1);
/// How long the old cluster is said to have been silent. `WAIT_LEFT` remains of the required
/// waiting time of 600.6 s.
const SILENT_FOR: &str = "598s";
const WAIT_LEFT: Duration = Duration::from_millis(2_600);
/// The same if it is also said that no TTL was longer than `TTL`.
const SILENT_FOR_WITH_TTL: &str = "57s";
const WAIT_LEFT_WITH_TTL: Duration = Duration::from_millis(3_060);

const DATA_DIR_FOREIGN: i32 = 5;
const DATA_DIR_IN_USE: i32 = 4;
const BACKUP_UNUSABLE: i32 = 15;
pub(super) const USAGE: i32 = 2;
// Exit code of `leasehold`.
pub(super) const FAILED: i32 = 125;

fn key(index: u64) -> String {
    format!("job/{}", index % KEYS)
}

/// Runs a test while no other test of this program starts processes.
pub(super) fn alone(test: impl Future<Output = ()>) {
    let _slot = process::beside_others();
    runtime::with_workers(2).block_on(test);
}

pub(super) fn expect(output: &Output, code: i32, words: &[&str]) -> String {
    let text = output.text();
    assert_eq!(output.status.code(), Some(code), "{text}");
    for word in words {
        assert!(text.contains(word), "{word:?} is missing in: {text}");
    }
    text
}

/// Sends requests to `leasehold pipe`, one after the other, and returns the answers in the same
/// order.
fn pipe(cluster: &Cluster, requests: &[Value]) -> Vec<Value> {
    let mut command = cluster.command_line().expect("the command");
    command.arg("pipe");
    ask(command, requests)
}

/// Starts `command`, a `leasehold pipe`, and returns its answers to `requests`.
pub(super) fn ask(command: Command, requests: &[Value]) -> Vec<Value> {
    let mut pipe = Pipe::spawn(command);
    let answers = requests.iter().map(|request| pipe.ask(request.clone())).collect();
    pipe.end();
    answers
}

/// Makes a second backup through the pipe. It must contain the one waiter, and a third backup must
/// not overwrite it.
fn back_up_by_pipe(cluster: &Cluster, place: &str) {
    let request = |id: u32, op: &str| json!({ "id": id, "op": op, "place": place });
    let requests = [(1, "backup_create"), (2, "backup_verify"), (3, "backup_create")];
    let answers = pipe(cluster, &requests.map(|(id, op)| request(id, op)));
    assert_eq!(answers[0]["ok"], true, "{answers:?}");
    let queued: u64 = (0..2).filter_map(|at| answers[1]["shards"][at]["waiters"].as_u64()).sum();
    assert_eq!((queued, &answers[2]["error"]), (1, &json!("usage")), "{answers:?}");
}

/// Runs `restore` or `recover` with the arguments with which the node is started.
pub(super) fn restoring(cluster: &Cluster, node: u64, verb: &str, further: &[&str]) -> Output {
    let start = cluster.command(node).expect("a command");
    let mut command = Command::new(start.get_program());
    command.arg(verb).args(further).args(start.get_args().skip(1));
    command.run()
}

pub(super) fn session(client: &Client) -> Session {
    client.session(TTL).expect("a session")
}

async fn take(session: &Session, key: &str) -> Guard {
    let wait = PATIENCE;
    session.lock(key).wait(wait).await.unwrap_or_else(|error| panic!("{key}: {error}"))
}

/// Acquires and releases `grants` times, cycling through all keys. Returns the highest token.
async fn work(session: &Session, grants: u64) -> u64 {
    let mut highest = 0;
    for index in 0..grants {
        let guard = take(session, &key(index)).await;
        highest = highest.max(guard.token().0);
        guard.release().await.expect("released");
    }
    highest
}

/// Prepares a cluster that is to replace another, without starting its processes.
pub(super) fn replacement(shards: u32) -> Cluster {
    let spec = Spec { name: "restored".into(), shards, ..Spec::default() };
    Cluster::prepare(spec).expect("a directory")
}

/// Checks that the first token of every key is above all old ones and was not granted before the
/// waiting time was over.
async fn check_new_tokens(cluster: &Cluster, began: u64, wait: Duration, old_highest: u64) {
    let client = cluster.client().await;
    let session = session(&client);
    let refused = session.lock("job/0").no_wait().await;
    let elapsed = || Duration::from_nanos(now_ns() - began);
    if elapsed() < wait {
        assert!(refused.is_err(), "granted after {:?}", elapsed());
    }
    drop(refused);
    for index in 0..KEYS {
        let guard = take(&session, &key(index)).await;
        assert!(elapsed() >= wait, "granted after {:?}", elapsed());
        assert!(guard.token().0 > old_highest, "{}: {} again", guard.key(), guard.token());
        guard.release().await.expect("released");
    }
    session.close().await.expect("closed");
    let leases = client.admin().sessions().await.expect("a listing").sessions;
    assert!(leases.is_empty(), "old sessions live on: {leases:?}");
}

/// Changes one bit in the middle of a file.
#[cfg(feature = "s3")]
pub(super) fn damage(path: &Path) {
    let mut bytes = std::fs::read(path).expect("the file");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    std::fs::write(path, bytes).expect("written");
}

fn damaged(backup: &Path, change: impl Fn(&mut Vec<u8>)) -> PathBuf {
    let mut bytes = std::fs::read(backup).expect("the backup");
    change(&mut bytes);
    let path = backup.with_extension("damaged");
    std::fs::write(&path, bytes).expect("written");
    path
}

/// Returns the same backup as a node whose clock is a day ahead would have made it.
fn of_tomorrow(backup: &Path) -> PathBuf {
    let mut bytes = Vec::new();
    let mut writer = None;
    let mut reader = BackupReader::new();
    let read = reader.feed::<BackupError>(&std::fs::read(backup).expect("the backup"), |found| {
        if let Found::Header(header) = found {
            let wall_ms = header.wall_ms + 24 * 60 * 60 * 1_000;
            let (begun, head) = BackupWriter::new(&BackupHeader { wall_ms, ..header });
            writer = Some(begun);
            bytes.extend(head);
            return Ok(());
        }
        let writer: &mut BackupWriter = writer.as_mut().expect("the header is first");
        bytes.extend(match found {
            Found::Shard(about) => writer.shard(&about),
            Found::Piece(piece) => writer.piece(piece),
            Found::Header(_) | Found::ShardEnd => writer.shard_end(),
        });
        Ok(())
    });
    read.expect("sound");
    bytes.extend(writer.expect("it has a header").finish());
    let path = backup.with_extension("tomorrow");
    std::fs::write(&path, bytes).expect("written");
    path
}

/// Reported in another system: a restored backup has locks that nobody can release.
#[test]
fn a_backup_under_load_restored_elsewhere_grants_above_every_old_token() {
    alone(backup_and_restore());
}

async fn backup_and_restore() {
    let mut old = Cluster::start(Spec { shards: 2, ..Spec::default() }).expect("a cluster");
    let client = old.client().await;
    let session = session(&client);
    work(&session, KEYS).await;

    // The backup contains live sessions, holds and a queue, and is made while commands are
    // executed.
    let holder = take(&session, "held").await;
    let other = client.session(TTL).expect("a session");
    let waiter = other.lock("held").wait(PATIENCE * 10).begin();
    let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let load = {
        let (stop, done, client) = (Arc::clone(&stop), Arc::clone(&done), client.clone());
        tokio::spawn(async move {
            let session = client.session(TTL).expect("a session");
            while !stop.load(Ordering::Relaxed) {
                work(&session, 10).await;
                done.fetch_add(10, Ordering::Relaxed);
            }
        })
    };
    while done.load(Ordering::Relaxed) < 20 {
        tokio::time::sleep(process::POLL).await;
    }
    let backup = old.path().join("backup");
    let before = done.load(Ordering::Relaxed);
    let name = backup.to_str().expect("a path");
    expect(&old.cli(&["backup", "create", name]), 0, &["written", "shard 1", "waiters: 1"]);
    expect(&old.cli(&["backup", "create", name]), USAGE, &["exists already"]);
    expect(&old.cli(&["backup", "verify", name]), 0, &["sound", "waiters: 1"]);
    back_up_by_pipe(&old, &format!("{name}-by-pipe"));
    while done.load(Ordering::Relaxed) < before + 10 {
        tokio::time::sleep(process::POLL).await;
    }
    stop.store(true, Ordering::Relaxed);
    load.await.expect("no fault under load");

    // These later grants of the old cluster are not in the backup.
    let old_highest = work(&session, 1_000).await;
    let old_id = old.status_of(1).expect("a status").cluster;
    old.kill_all().expect("killed");
    drop((holder, waiter));

    let mut new = replacement(3);
    let middle = std::fs::metadata(&backup).expect("the backup").len() as usize / 2;
    let refuse = |word: &str, change: &dyn Fn(&mut Vec<u8>)| {
        let path = damaged(&backup, change);
        let path = path.to_str().expect("a path");
        expect(&restoring(&new, 1, "restore", &["--from", path]), BACKUP_UNUSABLE, &[word]);
        let mut verify = Command::new(process::binary("leasehold").expect("the command"));
        verify.args(["backup", "verify", path]);
        expect(&verify.run(), FAILED, &[word]);
        assert!(!new.data_dir(1).exists(), "nothing is made of a damaged backup");
    };
    refuse("is damaged", &|bytes| bytes[middle] ^= 4);
    refuse("cut off", &|bytes| bytes.truncate(middle));
    refuse("not a backup", &|bytes| bytes[0] = 0);
    // A clock of the old cluster that was wrong does not matter.
    let tomorrow = of_tomorrow(&backup);
    let name = tomorrow.to_str().expect("a path");
    let from = ["--from", name, "--old-cluster-silent-for", SILENT_FOR];
    expect(&restoring(&new, 2, "restore", &from), USAGE, &["not the lowest"]);
    let words = ["2 shard(s)", "become 3", "waiters: 1", "no key is granted for 3 s"];
    expect(&restoring(&new, 1, "restore", &from), 0, &words);
    expect(&restoring(&new, 1, "restore", &from), DATA_DIR_FOREIGN, &["is not empty"]);

    let began = now_ns();
    new.start_all().expect("ready");
    let addr = new.addresses(1).client;
    let stranger =
        Wire::connect_to(addr, old_id, PATIENCE).map(|_| ()).expect_err("another cluster");
    assert!(stranger.to_string().contains(ErrorCode::WRONG_CLUSTER.name()), "{stranger}");
    assert_ne!(new.status_of(1).expect("a status").cluster, old_id);
    check_new_tokens(&new, began, WAIT_LEFT, old_highest).await;
}

#[test]
fn one_surviving_disk_makes_a_new_cluster_by_force_and_not_otherwise() {
    alone(forced_recovery());
}

#[test]
fn a_surviving_disk_becomes_a_backup_that_restores_as_safely() {
    alone(salvage_and_restore());
}

async fn salvage_and_restore() {
    let mut old = Cluster::start(Spec { shards: 2, ..Spec::default() }).expect("a cluster");
    let client = old.client().await;
    let session = session(&client);
    let old_highest = work(&session, 3 * KEYS).await;
    let _held = take(&session, "held").await;

    let (survivor, file) =
        (old.data_dir(old.leader(0).expect("one leads")), old.path().join("salvaged"));
    let file = file.to_str().expect("a path");
    let salvage = |to: &str| {
        let mut command = Command::new(process::binary("leaseholdd").expect("built"));
        command
            .args(["salvage", "--to", to, "--from-data"])
            .arg(&survivor)
            .output()
            .expect("it runs")
    };
    expect(&salvage(file), DATA_DIR_IN_USE, &["is in use"]);
    old.kill_all().expect("killed");
    let mut of_parent = Command::new(process::binary("leaseholdd").expect("built"));
    of_parent.args(["salvage", "--to", file, "--from-data"]).arg(old.path());
    expect(&of_parent.output().expect("it runs"), 6, &["lacks the file `owner`", "subdirectory"]);
    let pid = std::fs::read(survivor.join("pid")).expect("the node has written it");
    expect(&salvage(file), 0, &["never come back", "2 shard(s)"]);
    assert_eq!(std::fs::read(survivor.join("pid")).expect("it stays"), pid, "nothing is written");
    let written = std::fs::read(file).expect("it exists");
    assert!(!salvage(file).status.success(), "the only copy is not overwritten");
    assert_eq!(std::fs::read(file).expect("it exists"), written);

    // As through `kubectl exec`.
    std::fs::write(file, salvage("-").stdout).expect("written");
    let mut new =
        Cluster::prepare(Spec { name: "restored".into(), ..Spec::default() }).expect("a directory");
    let from = ["--from", file, "--old-cluster-silent-for", SILENT_FOR_WITH_TTL, "--longest-ttl"];
    expect(
        &restoring(&new, 1, "restore", &[&from[..], &["59s"]].concat()),
        USAGE,
        &["a TTL of 60s"],
    );
    expect(&restoring(&new, 1, "restore", &[&from[..], &["1m"]].concat()), 0, &["for 4 s"]);
    let began = now_ns();
    new.start_all().expect("ready");
    check_new_tokens(&new, began, WAIT_LEFT_WITH_TTL, old_highest).await;
}

async fn forced_recovery() {
    let mut old = Cluster::start(Spec { shards: 2, ..Spec::default() }).expect("a cluster");
    let client = old.client().await;
    let session = session(&client);
    let old_highest = work(&session, 3 * KEYS).await;
    let _held = take(&session, "held").await;

    // As on machines that had joined the old cluster.
    let spec = Spec { name: "restored".into(), ..Spec::default() }.flag("join", true);
    let mut new = Cluster::prepare(spec).expect("a directory");
    let survivor = old.data_dir(3);
    let survivor = survivor.to_str().expect("a path");
    let from = ["--from-data", survivor, "--old-cluster-silent-for", SILENT_FOR_WITH_TTL];
    let forced = [&["--force-from-one-node"], &from[..]].concat();
    expect(&restoring(&new, 1, "recover", &forced), DATA_DIR_IN_USE, &["is in use"]);
    old.kill_all().expect("killed");
    expect(&restoring(&new, 1, "recover", &from), USAGE, &["--force-from-one-node"]);
    let too_short = [&forced[..], &["--longest-ttl", "59s"]].concat();
    expect(&restoring(&new, 1, "recover", &too_short), USAGE, &["59s", "a TTL of 60s"]);
    let words = ["FORCED RECOVERY", "never come back", "become 1", "holds: 1", "for 4 s"];
    let forced = [&forced[..], &["--longest-ttl", "1m"]].concat();
    expect(&restoring(&new, 1, "recover", &forced), 0, &words);
    let began = now_ns();
    new.start_all().expect("ready");
    check_new_tokens(&new, began, WAIT_LEFT_WITH_TTL, old_highest).await;
}
