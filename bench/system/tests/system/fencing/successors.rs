//! The SQL function under holders that pause, roll back, use a pool and freeze. They have an ordinary role.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::process::beside_others;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::fencing::postgresql::{LEVELS, Postgres, Session};

pub(crate) const ROLE: &str = "app";
const HOLDERS: u64 = 12;
const POOL: u64 = 3;

/// Nothing in `payments` keeps two transactions from making the same one.
pub(crate) fn start() -> Option<Postgres> {
    let postgres = Postgres::start()?;
    postgres.ask(
        "CREATE ROLE app LOGIN; CREATE ROLE other LOGIN;
         CREATE TABLE payments (resource text, lane int, number int, token bigint);
         CREATE TABLE imports (line text);
         GRANT SELECT, INSERT, UPDATE ON fences, payments, imports TO app, other;",
    );
    Some(postgres)
}

fn begin(level: &str, resource: &str, token: u64) -> String {
    format!("BEGIN ISOLATION LEVEL {level}; SELECT fence('{resource}', {token});")
}

/// Makes the next payment of a lane.
fn pay(resource: &str, lane: u64, token: u64) -> String {
    format!(
        "INSERT INTO payments SELECT '{resource}', {lane}, count(*), {token} FROM payments \
         WHERE resource = '{resource}' AND lane = {lane};"
    )
}

/// Repeats a transaction until it commits. Only the failures that the manual names are allowed.
fn commit(session: &mut Session, transaction: &str) {
    until("it commits", || match session.run(&format!("{transaction} COMMIT;")) {
        Ok(_) => true,
        Err(error) if error.contains("could not serialize") => false,
        Err(error) => panic!("{transaction}: {error}"),
    });
}

fn assert_each_payment_is_made_once_and_in_order(postgres: &Postgres) {
    let faults = postgres.ask(
        "SELECT a, b FROM payments a JOIN payments b USING (resource, lane)
         WHERE a.token < b.token AND a.number >= b.number LIMIT 3",
    );
    assert_eq!(faults, "");
}

/// One connection of a holder, which pays until it is refused or freezes. Returns a frozen one.
fn work(
    postgres: &Postgres,
    (level, lane, token): (&str, u64, u64),
    is_over: &AtomicBool,
) -> Option<Session> {
    let (mut session, mut rng) =
        (postgres.session(ROLE), StdRng::seed_from_u64(token * POOL + lane));
    while !is_over.load(Ordering::Relaxed) {
        let begun =
            session.run(&format!("{} {}", begin(level, level, token), pay(level, lane, token)));
        let end = match (begun, rng.random_range(0..12)) {
            (Err(error), _) if !error.contains("could not serialize") => return None,
            (Err(_), _) | (_, 0 | 1) => "ROLLBACK;",
            (_, 2) => return Some(session),
            (_, 3) => {
                session.send("COPY imports FROM STDIN;\nhalf a file");
                return Some(session);
            }
            _ => "COMMIT;",
        };
        sleep(Duration::from_millis(rng.random_range(0..30)));
        let _ = session.run(end);
    }
    None
}

#[test]
fn each_successor_gets_in_and_pays_after_its_predecessors() {
    let _slot = beside_others();
    let Some(postgres) = &start() else { return };
    for level in LEVELS {
        let is_over = &AtomicBool::new(false);
        thread::scope(|scope| {
            let mut pools = Vec::new();
            for token in 1..=HOLDERS {
                // Some holders leave out the first call, and begin with their work.
                let mut own = postgres.session(ROLE);
                if token % 3 == 0 {
                    commit(&mut own, &begin(LEVELS[0], level, token));
                }
                if token % 4 != 1 {
                    commit(
                        &mut own,
                        &format!("{} {}", begin(level, level, token), pay(level, 0, token)),
                    );
                }
                let lane =
                    move |lane| scope.spawn(move || work(postgres, (level, lane, token), is_over));
                pools.extend((0..POOL).map(lane));
                sleep(Duration::from_millis(150));
            }
            commit(&mut postgres.session(ROLE), &begin(LEVELS[0], level, HOLDERS + 1));
            is_over.store(true, Ordering::Relaxed);
            let frozen: Vec<_> =
                pools.into_iter().filter_map(|it| it.join().expect("no panic")).collect();
            assert!(!frozen.is_empty(), "INVALID: nobody has frozen");
            for mut session in frozen {
                assert!(session.run("\\.\nCOMMIT;").is_err(), "a former holder has committed");
            }
        });
    }
    assert_each_payment_is_made_once_and_in_order(postgres);
}

/// This successor may not end the other role's transaction, so its snapshot is older than that commit.
#[test]
fn a_successor_that_has_waited_sees_the_last_payment() {
    let _slot = beside_others();
    let Some(postgres) = start() else { return };
    for level in LEVELS {
        let (mut former, mut successor) = (postgres.session("other"), postgres.session(ROLE));
        commit(&mut former, &begin(LEVELS[0], level, 1));
        former.run(&format!("{} {}", begin(level, level, 1), pay(level, 0, 1))).expect("it holds");
        let transaction = format!("{} {}", begin(level, level, 2), pay(level, 0, 2));
        successor.send(&format!("{transaction} COMMIT;"));
        until("it waits", || {
            postgres.ask("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1"
        });
        former.run("COMMIT;").expect("it was first");
        if successor.finish().is_err() {
            commit(&mut successor, &transaction);
        }
    }
    assert_eq!(postgres.ask("SELECT count(*) FROM payments"), "6");
    assert_each_payment_is_made_once_and_in_order(&postgres);
}

#[test]
fn a_former_holder_never_ends_the_first_transaction_of_its_successor() {
    let _slot = beside_others();
    let Some(postgres) = start() else { return };
    let [mut successor, mut former] = [ROLE; 2].map(|role| postgres.session(role));
    successor.run(&begin(LEVELS[0], "k", 50)).expect("it is the first");
    former.send(&begin(LEVELS[0], "k", 41));
    until("it waits", || postgres.ask("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1");
    successor.run("COMMIT;").expect("it lives");
    assert!(former.finish().expect_err("it is stale").contains("has passed on"));
}

#[test]
fn a_fence_leaves_other_schemas_alone_and_keeps_the_callers_time_limit() {
    let _slot = beside_others();
    let Some(postgres) = start() else { return };
    postgres.ask(
        "CREATE SCHEMA second; CREATE TABLE second.fences (LIKE fences INCLUDING ALL);
         GRANT ALL ON SCHEMA second TO app; GRANT ALL ON second.fences TO app;",
    );
    let [mut reader, mut other] = [ROLE; 2].map(|role| postgres.session(role));
    commit(&mut reader, &begin(LEVELS[0], "k", 10));
    reader.run("BEGIN; SELECT fence('k', 11, 10);").expect("it holds");
    let elsewhere = "BEGIN; SET LOCAL search_path = second, public; SELECT fence('k', 20);";
    commit(&mut other, elsewhere);
    let beside = other.run("SET lock_timeout = '300ms'; SELECT fence('k', 12, 11);");
    assert!(beside.expect_err("it waits for the reader").contains("lock timeout"));
    reader.run("COMMIT;").expect("it lives");
}
