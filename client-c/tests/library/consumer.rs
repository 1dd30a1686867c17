//! The example `consumer.py`: its workers are killed and replaced, and their group grows.

use std::process::Command;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process::{Process, beside_others};
use rustix::process::Signal;

use crate::support::{command, is_installed, package_dir, run};

#[test]
#[ignore = "external"]
fn asyncio_workers_store_each_record_once() {
    let _slot = beside_others();
    if !is_installed("python3") {
        return;
    }
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).unwrap();
    let database = cluster.path().join("orders.db");
    let start = |partitions: &str| {
        let mut python = command("python3".as_ref());
        python
            .arg("-B")
            .arg(package_dir().join("examples/consumer.py"))
            .arg(&database)
            .arg(partitions);
        python
            .env("PYTHONPATH", package_dir().join("python"))
            .env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
        Process::spawn(python).unwrap()
    };
    let count = |query: &str| -> u64 {
        let script = "import sqlite3, sys; print(*sqlite3.connect(sys.argv[1], timeout=30).execute(sys.argv[2]).fetchone())";
        let output = run(Command::new("python3").args(["-c", script]).arg(&database).arg(query));
        String::from_utf8(output.stdout).unwrap().trim().parse().unwrap()
    };
    let await_records = |partitions: u64| {
        let least = count("SELECT coalesce(max(next), 0) + 2 FROM checkpoints");
        let query = format!("SELECT count(*) FROM checkpoints WHERE next > {least}");
        until("all partitions make progress", || count(&query) == partitions);
    };
    let (mut first, mut second) = (start("4"), start("4"));
    until("the tables exist", || {
        count("SELECT count(*) FROM sqlite_schema WHERE type = 'table'") == 2
    });
    await_records(4);
    first.kill().unwrap();
    let _third = start("6");
    await_records(4);
    assert_eq!(count("SELECT count(*) FROM checkpoints"), 4);
    second.signal(Signal::TERM).unwrap();
    assert!(second.wait(PATIENCE).unwrap().success());
    await_records(6);
    let wrong = "SELECT count(*) FROM (SELECT 1 FROM results GROUP BY part
                 HAVING count(*) != count(DISTINCT record) OR count(*) != max(record) + 1)";
    assert_eq!(count(wrong), 0);
}
