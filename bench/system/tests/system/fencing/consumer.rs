//! The example `consumer` with a real database: one worker is paused for longer than its lease lives,
//! one is killed, and one is asked to end.

use std::process::Command;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::process::{Process, beside_others, tool};
use rustix::process::Signal;

use crate::fencing::postgresql::Postgres;
use crate::fencing::support::cluster;

#[test]
fn every_record_is_stored_once_whatever_happens_to_the_workers() {
    let Some(postgres) = Postgres::start() else { return };
    let _slot = beside_others();
    let cluster = cluster();
    let start = || {
        let mut command = Command::new(tool("examples/consumer").expect("it is built"));
        command.arg(cluster.endpoint_list());
        command.arg(format!("host={} user=postgres", postgres.socket_dir()));
        Process::spawn(command).expect("it starts")
    };
    // Waits until this many partitions have got new owners, and all owners have stored results.
    let mut newest = "0".to_owned();
    let mut moved = |count: usize| {
        until("the tables exist", || postgres.ask("SELECT to_regclass('results')") == "results");
        let sql = format!(
            "SELECT count(*) FILTER (WHERE token > {newest}) >= {count} AND count(*) = 16 FROM checkpoints
             WHERE (SELECT count(*) FROM results WHERE results.token = checkpoints.token) > 3"
        );
        until("partitions move", || postgres.ask(&sql) == "t");
        newest = postgres.ask("SELECT max(token) FROM checkpoints");
    };
    let mut first = start();
    moved(16);
    let mut second = start();
    moved(8);
    first.signal(Signal::STOP).expect("it runs");
    moved(8);
    first.signal(Signal::CONT).expect("it runs");
    moved(8);
    second.kill().expect("it runs");
    moved(8);
    let _third = start();
    moved(8);
    first.signal(Signal::TERM).expect("it runs");
    assert!(first.wait(PATIENCE).expect("it ends").success());
    moved(8);

    let wrong = "SELECT count(*) FROM (
            SELECT *, row_number() OVER by_record - 1 AS expected, lag(token) OVER by_record AS before
            FROM results WINDOW by_record AS (PARTITION BY partition ORDER BY record)
        ) AS all_results
        WHERE record <> expected OR token < before OR result <> format('RECORD %s OF %s', record, partition)";
    assert_eq!(
        postgres.ask(wrong),
        "0",
        "a record was skipped, repeated or stored by an old owner"
    );
}
