//! Waiters: how long they may wait, what wakes them, and what a crowd costs.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::Cluster;
use leasehold_harness::process;
use leasehold_harness::wire::Wire;
use leasehold_protocol::ids::Token;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::request::Request;

use crate::recipes_lock::answers::{
    FOR_EVER, LONG_TTL_MS, enqueue, granted, line_up, next, nothing_more, open_many, renew_all,
    take,
};
use leasehold_harness::bare::{self, Patient as _, scaled};

/// Returns the user and system time that a node has used.
fn cpu(cluster: &Cluster, id: u64) -> Duration {
    let pid = cluster.pid(id).expect("it runs");
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    let fields: Vec<&str> = stat.rsplit(") ").next().expect("Linux").split(' ').collect();
    let ticks: u64 = fields[11..=12].iter().map(|field| field.parse::<u64>().expect("ticks")).sum();
    Duration::from_millis(ticks * 10)
}

/// A release sends an answer to its caller and to the next waiter, and to no other client,
/// however many wait.
///
/// Reported in another system: a release wakes all waiters.
#[test]
fn a_release_costs_one_grant_however_many_wait() {
    let crowds: &[usize] = scaled(&[1, 100, 1_000], &[1, 100, 1_000, 10_000]);
    let _slot = process::beside_others();
    let (cluster, leader) = crate::steady::with_leader(bare::calm());
    for crowd in crowds {
        let mut wire = bare::connect(cluster.addresses(leader).client);
        hand_over(&cluster, leader, &mut wire, *crowd);
    }
}

fn hand_over(cluster: &Cluster, leader: u64, wire: &mut Wire, crowd: usize) {
    let key = format!("crowd/{crowd}");
    let leases = open_many(wire, crowd + 1);
    let mut held = bare::grant(wire, &leases[0], 1, &key);
    let ids = line_up(wire, &leases[1..], |lease, _| lease.acquire(1, &key, FOR_EVER), 0);
    let window = Duration::from_secs(scaled(1, 10));
    let cpu_from = cpu(cluster, leader);
    std::thread::sleep(window);
    let idle =
        cpu(cluster, leader).saturating_sub(cpu_from).as_secs_f64() / window.as_secs_f64() * 100.0;

    let mut took_ms = Vec::new();
    for (index, id) in ids.iter().enumerate().take(100) {
        let from_ns = now_ns();
        let release = wire.send_patiently(&leases[index].release(3, &key, held.token));
        let answers = take(wire, &[release, *id]);
        took_ms.push((now_ns() - from_ns) as f64 / 1e6);
        assert!(matches!(answers[&release], Outcome::Released { .. }), "{answers:?}");
        let grant = granted(answers[id]);
        assert!(grant.token > held.token);
        held = grant;
        assert_eq!(nothing_more(wire, &key).waiters_total as usize, crowd - index - 1);
    }
    took_ms.sort_by(f64::total_cmp);
    println!(
        "{crowd} waiters: hand-over {:.1} ms in the median, {:.1} ms at most of {}; the leader used {idle:.1} % of a core while all waited",
        took_ms[took_ms.len() / 2],
        took_ms[took_ms.len() - 1],
        took_ms.len()
    );
}

fn force(key: &str, token: Token) -> Request {
    use leasehold_protocol::command::Command;
    let (key, who, why) = (key.as_bytes().to_vec(), b"operator".to_vec(), b"test".to_vec());
    bare::command(Command::ForceRelease { key, token, who, why, now: true })
}

/// A session that acquires a lock again right after its hold was forced away joins the
/// end of the queue and gets a larger token. A renewal and a repeated acquire change no token.
///
/// Reported in another system: after a forced removal the old holder is back at once, with its old token.
/// Reported in another system: a token changes with a renewal, or stays the same after a loss.
#[test]
fn a_token_stays_with_its_hold_and_a_regained_lock_has_a_larger_one() {
    const KEY: &str = "forced";
    let rounds = scaled(50, 500);
    let _slot = process::beside_others();
    let (_cluster, _, mut wire) = crate::steady::at_leader(bare::calm());
    let [mut lead, mut rival] = [(); 2].map(|()| bare::open_lease(&mut wire, LONG_TTL_MS));
    let mut held = bare::grant(&mut wire, &lead, 1, KEY);
    for _ in 0..100 {
        renew_all(&mut wire, &[lead]);
    }
    match bare::outcome(&mut wire, &lead.acquire(4, KEY, 0)) {
        Outcome::Refused {
            code: leasehold_protocol::error::ErrorCode::ALREADY_HELD,
            token,
            ..
        } => {
            assert_eq!(token, held.token, "an acquire of the holder");
        }
        outcome => panic!("held twice: {outcome:?}"),
    }
    assert_eq!(bare::key(&mut wire, KEY).holders[0].token, held.token, "after 100 renewals");

    for round in 0..rounds {
        let number = 7 + 6 * round;
        (lead.floor, rival.floor) = (number - 1, number - 1);
        // Without a rival: the forced release and the new acquire are sent together.
        let forced = wire.send_patiently(&force(KEY, held.token));
        let again = wire.send_patiently(&lead.acquire(number, KEY, FOR_EVER));
        let answers = BTreeMap::from([next(&mut wire), next(&mut wire)]);
        assert!(matches!(answers[&forced], Outcome::Forced { passed_on: true, .. }), "{answers:?}");
        let regained = granted(answers[&again]);
        assert!(regained.token > held.token, "the old token again");

        // With a rival in the queue, the session comes behind it.
        let (waiting, place) = enqueue(&mut wire, &rival, number, KEY);
        assert_eq!(place, 0);
        wire.send_patiently(&force(KEY, regained.token));
        let again = wire.send_patiently(&lead.acquire(number + 3, KEY, FOR_EVER));
        let answers = [next(&mut wire), next(&mut wire), next(&mut wire)];
        let of = |id| answers.iter().find(|answer| answer.0 == id).expect("answered").1;
        let rivals = granted(of(waiting));
        assert!(matches!(of(again), Outcome::Queued { position: 0, .. }), "{answers:?}");
        assert!(rivals.token > regained.token);
        let info = bare::key(&mut wire, KEY);
        assert_eq!((info.holders[0].lease, info.waiters[0].lease), (rival.id, lead.id));
        wire.send_patiently(&rival.release(number + 2, KEY, rivals.token));
        let answers = BTreeMap::from([next(&mut wire), next(&mut wire)]);
        held = granted(answers[&again]);
        assert!(held.token > rivals.token);
    }
    println!("{rounds} times forced and asked again, alone and behind a rival");
}
