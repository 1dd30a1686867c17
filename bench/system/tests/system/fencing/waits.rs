//! The SQL function ends only a transaction that is stuck, and none of its waits lasts for ever.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use leasehold_harness::bare::until;
use leasehold_harness::process::{Process, beside_others};

use crate::fencing::postgresql::{Postgres, unprivileged};
use crate::fencing::successors::{ROLE, start};
use crate::fencing::support::are_installed;

const POOL_PORT: u16 = 6432;
const TAKEOVERS: u64 = 300;

fn await_waiter(postgres: &Postgres) {
    until("it waits", || postgres.ask("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1");
}

/// Starts `PgBouncer` in transaction mode, with fewer server connections than the test has clients.
fn start_pool(postgres: &Postgres) -> Process {
    let dir = postgres.socket_dir();
    let settings = format!(
        "[databases]\npostgres = host={dir} user={ROLE}\n[pgbouncer]\nlisten_addr =\nlisten_port = {POOL_PORT}\n\
         unix_socket_dir = {dir}\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 5\n"
    );
    fs::write(format!("{dir}/pool.ini"), settings).expect("writable");
    let mut pool = unprivileged(Path::new("pgbouncer"), Path::new(dir));
    pool.arg("pool.ini");
    let pool = Process::spawn(pool).expect("it starts");
    until("it answers", || postgres.session_at(ROLE, POOL_PORT).run("SELECT 1;").is_ok());
    pool
}

#[test]
fn behind_a_pool_only_a_frozen_holder_loses_its_connection() {
    let _slot = beside_others();
    let Some(postgres) = &start().filter(|_| are_installed(&["pgbouncer"])) else { return };
    let _pool = start_pool(postgres);
    let (connect, token) = (|| postgres.session_at(ROLE, POOL_PORT), &AtomicU64::new(1));
    let present = || Some(token.load(Ordering::Relaxed)).filter(|token| *token <= TAKEOVERS);
    let holders_ended = &AtomicU64::new(0);
    // The highest token under which the holder has committed.
    let committed = &AtomicU64::new(0);
    let endings: Vec<String> = thread::scope(|scope| {
        let clients: Vec<_> = (0..8)
            .map(|client| {
                scope.spawn(move || {
                    let mut session = connect();
                    while let Some(token) = present() {
                        // Two of them are the holder, who is soon a former one.
                        let is_holder = client < 2;
                        let fence = if is_holder {
                            format!("SELECT fence('k', {token});")
                        } else {
                            String::new()
                        };
                        match session
                            .run(&format!("BEGIN; {fence} SELECT pg_sleep(0.002); COMMIT;"))
                        {
                            Ok(_) if is_holder => _ = committed.fetch_max(token, Ordering::Relaxed),
                            Ok(_) => {}
                            Err(error) if is_holder && error.contains("has passed on") => {}
                            Err(_) if is_holder => {
                                holders_ended.fetch_add(1, Ordering::Relaxed);
                                session = connect();
                            }
                            Err(error) => return Some(format!("client {client}: {error}")),
                        }
                    }
                    None
                })
            })
            .collect();
        let mut successor = connect();
        let takeovers = (2..=TAKEOVERS + 1).map(|next| {
            // Otherwise the successor outruns the holder, and never meets one of its transactions.
            until("the holder works", || committed.load(Ordering::Relaxed) == next - 1);
            let fenced = successor.run(&format!("SELECT fence('k', {next});"));
            token.store(next, Ordering::Relaxed);
            fenced.err()
        });
        let failed: Vec<_> = takeovers.collect();
        let ended = clients.into_iter().map(|client| client.join().expect("no panic"));
        ended.chain(failed).flatten().collect()
    });
    assert!(endings.is_empty(), "{endings:?}");
    // Only a stall of the host makes a short transaction look stuck.
    let holders_ended = holders_ended.load(Ordering::Relaxed);
    assert!(
        holders_ended < TAKEOVERS / 30,
        "{holders_ended} of the holder's transactions were ended"
    );

    let mut frozen = connect();
    frozen.run("BEGIN; SELECT fence('k', 1000);").expect("it holds");
    connect().run("SELECT fence('k', 1001);").expect("it gets in");
    assert!(frozen.run("COMMIT;").is_err());
}

#[test]
fn a_successor_waits_for_a_transaction_that_is_not_stuck() {
    let _slot = beside_others();
    let Some(postgres) = start() else { return };
    let [mut former, mut successor] = [ROLE; 2].map(|role| postgres.session(role));
    former.run("BEGIN; SELECT fence('k', 1);").expect("it holds");
    // Commits as soon as the successor waits, without a round trip through this test.
    former.send(
        "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted) LOOP PERFORM pg_sleep(0.001); END LOOP; END $$; COMMIT;",
    );
    successor.run("SELECT fence('k', 2);").expect("it gets in");
    former.finish().expect("it has committed");
}

#[test]
fn a_deadlock_between_two_calls_ends_one() {
    let _slot = beside_others();
    let Some(postgres) = start() else { return };
    let [mut first, mut second] = [ROLE; 2].map(|role| postgres.session(role));
    first.run("BEGIN; SELECT fence('a', 7);").expect("it is the first");
    second.run("BEGIN; SELECT fence('b', 7);").expect("it is the first");
    first.send("SELECT fence('b', 7); COMMIT;");
    second.send("SELECT fence('a', 7); COMMIT;");
    let errors: Vec<_> =
        [first.finish(), second.finish()].into_iter().filter_map(Result::err).collect();
    assert!(matches!(&errors[..], [error] if error.contains("deadlock detected")), "{errors:?}");
}

#[test]
fn a_frozen_holder_is_ended_after_set_role_and_under_a_short_time_limit() {
    let _slot = beside_others();
    let Some(postgres) = start() else { return };
    postgres.ask("CREATE ROLE service LOGIN IN ROLE app");
    let [mut frozen, mut successor] = ["service"; 2].map(|role| postgres.session(role));
    frozen.run("SET ROLE app; BEGIN; SELECT fence('k', 1);").expect("it holds");
    let settings = "SELECT current_user, current_setting('lock_timeout');";
    let fenced = successor.run(&format!("SET ROLE app; BEGIN; SELECT fence('k', 2); {settings}"));
    assert_eq!(fenced.as_deref(), Ok("app|0"));
    assert!(frozen.run("COMMIT;").is_err());
    // Below the usual patience of half a second. On a busy host, an attempt can miss so short a limit.
    let hurried = "SET statement_timeout = '400ms'; SELECT fence('k', 3);";
    until("it gets in", || postgres.session("service").run(hurried).is_ok());
}

#[test]
fn a_frozen_holder_is_ended_through_a_wrapper_of_another_role() {
    let _slot = beside_others();
    let Some(postgres) = start() else { return };
    postgres.ask(
        "CREATE ROLE service LOGIN IN ROLE app;
         CREATE FUNCTION guard(token bigint) RETURNS void SECURITY DEFINER AS $$ SELECT fence('k', token) $$ LANGUAGE sql;
         ALTER FUNCTION guard OWNER TO service;",
    );
    let [mut frozen, mut successor] = ["service"; 2].map(|role| postgres.session(role));
    frozen.run("SET ROLE app; BEGIN; SELECT guard(1);").expect("it holds");
    assert_eq!(successor.run("SET ROLE app; SELECT guard(2);"), Ok(String::new()));
    assert!(frozen.run("COMMIT;").is_err());
}

#[test]
fn a_holder_that_may_not_be_ended_makes_its_successor_fail_with_the_cause() {
    let _slot = beside_others();
    let Some(postgres) = start() else { return };
    let (mut frozen, mut successor) = (postgres.session("other"), postgres.session(ROLE));
    frozen.run("BEGIN; SELECT fence('k', 1);").expect("it holds");
    let error =
        successor.run("SET lock_timeout = '2s'; SELECT fence('k', 2);").expect_err("it gives up");
    assert!(error.contains("stays taken (lock timeout): "), "{error}");
}

#[test]
fn a_transaction_with_many_resources_is_not_taken_for_an_earlier_holder() {
    let _slot = beside_others();
    let Some(postgres) = start() else { return };
    let token = 1_u64 << 62;
    let [mut first, mut second] = [ROLE; 2].map(|role| postgres.session(role));
    let all = format!(
        "BEGIN; SELECT count(fence('r' || n, {token})) FROM generate_series(1, 1000) AS n;"
    );
    first.run(&all).expect("it is the first");
    second.send(&format!("SELECT fence('r1', {token});"));
    await_waiter(&postgres);
    // Longer than the function's patience.
    first.run("SELECT pg_sleep(3); COMMIT;").expect("it lives");
    second.finish().expect("it has the same token");
}
