//! The configuration of a node.

use leasehold_harness::cluster::PATIENCE;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::*;

const MINIMAL: &str = "node-id = 1\ndata-dir = \"data\"\n";

/// Runs `check-config` with a file for this flag.
#[track_caller]
fn check(code: i32, flag: &str, file: impl AsRef<[u8]>) -> String {
    let dir = tempfile::tempdir().unwrap();
    write_private(&dir.path().join("file"), file);
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -v 1000000; exec \"$@\"", "sh"]).arg(binary("leaseholdd").unwrap());
    command.args(["check-config", flag, "file"]).current_dir(&dir);
    if flag != "--config" {
        command.args(["--node-id=1", "--data-dir=data"]);
    }
    exits(code, &mut command)
}

#[test]
fn toml_may_be_saved_in_other_encodings() {
    for (flag, text) in [("--config", MINIMAL), ("--permissions", "[ops]\nadmin = true\n")] {
        check(0, flag, utf16(text));
        check(0, flag, [b"# Z\xfcrich\n", text.as_bytes()].concat());
        let said = check(2, flag, [text.as_bytes(), b"a = \"Z\xfcrich\""].concat());
        assert_has(&said, "line 3 is not in UTF-8");
        assert_has(&check(2, flag, format!("{text}a =\u{a0}1")), "U+00A0");
    }
}

#[test]
fn a_refusal_names_the_cause_and_nothing_else() {
    check(0, "--config", "node_id = 1\ndata_dir = \"data\"");
    for (text, part) in [
        ("data-dir = \"data\"\nnode-id = \"1\"".to_owned(), "without quotes"),
        (format!("{MINIMAL}node_id = 2"), "did you mean node-id?"),
        (format!("{MINIMAL}shard = 2"), "did you mean shards?"),
        (format!("{MINIMAL}tls = true"), "on, optional or off"),
        (format!("{MINIMAL}peers = \"1=https://a:7401\""), "a scheme is not expected"),
        (format!("{MINIMAL}peers = \"1=a\""), "7401 for peers"),
    ] {
        let said = check(2, "--config", text);
        assert_has(&said, "1 problem");
        assert_has(&said, part);
    }
}

#[test]
#[ignore = "slow"]
fn messages_are_short_whatever_a_file_has() {
    let long = "a".repeat(900_000);
    let many: Vec<_> = (0..20_000).map(|number| format!("k{number} = 1")).collect();
    for text in [
        "a".repeat(4 << 20),
        format!("{long} = 1"),
        format!("{MINIMAL}cluster = \"{long}\""),
        format!("[a]\nlock = [\"*{long}\"]"),
        many.join("\n"),
        format!("a = [{}]", "{a=1},".repeat(690_000)),
    ] {
        for flag in ["--config", "--permissions"] {
            let said = check(2, flag, &text);
            assert!(said.len() < 4_000, "{} bytes: {said:.2000}", said.len());
        }
    }
}

#[test]
fn a_doubtful_log_level_keeps_the_log() {
    let _slot = process::beside_others();
    for (level, is_doubtful, has_info) in
        [("Warning", false, false), ("verbose", true, true), (" info , openraft=off,", false, true)]
    {
        // More cores than shards are worth a warning.
        let mut cluster =
            Cluster::start(single().flag("log-level", level).flag("cores", 2)).unwrap();
        cluster.terminate(1, PATIENCE).unwrap();
        let log = cluster.log(1);
        assert_has(&log, "only 1 of 2 executors");
        assert_eq!(log.contains("is neither a level"), is_doubtful, "{log}");
        assert_eq!(log.contains(" INFO "), has_info, "{log}");
    }
}

#[test]
fn the_home_directory_is_expanded_unless_a_directory_has_its_name() {
    let _slot = process::beside_others();
    for (name, exists) in [("~", false), ("$HOME", false), ("~", true)] {
        let mut cluster = Cluster::prepare(single()).unwrap();
        let (home, literal) = (cluster.path().join("home"), cluster.path().join(name));
        if exists {
            fs::create_dir_all(literal.join("data")).unwrap();
            fs::create_dir_all(home.join("data")).unwrap();
        }
        let usual = cluster.command(1).unwrap();
        let mut command = Command::new(usual.get_program());
        command.args(usual.get_args().filter(|flag| !flag.to_string_lossy().contains("data-dir")));
        command.arg(format!("--data-dir={name}/data")).env("HOME", &home);
        command.current_dir(cluster.path());
        cluster.spawn_as(1, command).unwrap();
        cluster.wait_ready(PATIENCE).unwrap();
        cluster.terminate(1, PATIENCE).unwrap();
        let is_used = |dir: &Path| fs::read_dir(dir.join("data")).is_ok_and(|all| all.count() > 0);
        assert_eq!((is_used(&literal), is_used(&home)), (exists, !exists), "{name}");
        assert_eq!(cluster.log(1).contains("is taken literally"), exists, "{name}");
    }
}

#[test]
fn a_pinned_core_stays_on_the_allowed_cpus() {
    let _slot = process::beside_others();
    let allowed = sched_getaffinity(None).unwrap();
    let last = (0..CpuSet::MAX_CPU).rfind(|cpu| allowed.is_set(*cpu)).unwrap();
    let mut only = CpuSet::new();
    only.set(last);
    // The nodes inherit it from this thread.
    sched_setaffinity(None, &only).unwrap();
    for io in ["auto", "epoll"] {
        let cluster = Cluster::start(single().flag("pin-cores", true).flag("io", io)).unwrap();
        for task in fs::read_dir(format!("/proc/{}/task", cluster.pid(1).unwrap())).unwrap() {
            // A thread may have ended since.
            let Ok(status) = fs::read_to_string(task.unwrap().path().join("status")) else {
                continue;
            };
            // Some kernels give their own workers for io_uring all CPUs.
            if status.starts_with("Name:\tiou-") {
                continue;
            }
            assert_has(&status, &format!("Cpus_allowed_list:\t{last}\n"));
        }
    }
    sched_setaffinity(None, &allowed).unwrap();
}

#[test]
fn a_node_survives_a_filter_that_kills_for_scheduling_calls() {
    let _slot = process::beside_others();
    let backups = tempfile::tempdir().unwrap();
    for io in ["auto", "epoll"] {
        let dir = backups.path().join(io);
        fs::create_dir(&dir).unwrap();
        let spec = single().flag("io", io).flag("backup-to", dir.display());
        let mut cluster = Cluster::prepare(spec).unwrap();
        let mut command = cluster.command(1).unwrap();
        leasehold_harness::deny::kill_on_scheduling_calls(&mut command);
        cluster.spawn_as(1, command).unwrap();
        cluster.wait_ready(PATIENCE).unwrap();
        until("a backup is made", || fs::read_dir(&dir).unwrap().next().is_some());
        exits(0, cluster.command_line().unwrap().args(["lock", "k", "--", "true"]));
        assert!(cluster.terminate(1, PATIENCE).unwrap().success());
    }
}
