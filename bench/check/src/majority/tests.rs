use super::super::build::{Run, S, granted};
use super::super::{Needs, Report, Verdict};
use super::{Allowance, check};
use crate::history::{Fault, FaultKind, Follower, Host, OpKind, Outcome, Reach, Record};

const NODES: [Host; 3] = [Host::Node(1), Host::Node(2), Host::Node(3)];
const ME: Host = Host::Client(1);

/// Records a network of three voters and one client from `at_ns` on.
fn reach(run: &mut Run, at_ns: u64, down: &[u64], cuts: &[(Host, Host)]) {
    run.record(Record::Reach(Reach {
        at_ns,
        voters: vec![1, 2, 3],
        down: down.to_vec(),
        clients: vec![Follower { client: 1, ttl_ms: 5_000 }],
        cuts: cuts.to_vec(),
    }));
}

/// Everything works until `fault_ns`; from then on these nodes are down and these links cut.
fn after(fault_ns: u64, down: &[u64], cuts: &[(Host, Host)]) -> Run {
    let mut run = Run::new();
    reach(&mut run, 0, &[], &[]);
    reach(&mut run, fault_ns, down, cuts);
    run
}

fn judge(run: &Run) -> Report {
    check(&run.history(), &Needs { allowance: Allowance::VIRTUAL, ..Needs::default() })
}

fn verdict(run: &Run) -> Verdict {
    judge(run).verdict()
}

fn seen(run: &Run, name: &str) -> u64 {
    let report = judge(run);
    report.coverage.iter().find(|counter| counter.name == name).expect("it is counted").seen
}

fn both_ways(one: Host, others: &[Host]) -> Vec<(Host, Host)> {
    others.iter().flat_map(|other| [(one, *other), (*other, one)]).collect()
}

/// Records a read that started at 10 s and took `took_ns`.
fn read(run: &mut Run, took_ns: u64) {
    let outcome = Outcome::Read { token: None, revision: 1, stale: false };
    run.call(1, "k", OpKind::Get, (10 * S, 10 * S + took_ns), outcome);
}

#[test]
fn an_answer_in_time_is_fine_and_a_late_one_is_caught() {
    let took = |took_ns| {
        let mut run = after(10 * S, &[1], &[]);
        read(&mut run, took_ns);
        run
    };
    assert_eq!(verdict(&took(S / 2)), Verdict::Ok);
    assert_eq!((seen(&took(S / 2), "calls"), seen(&took(S / 2), "reduced")), (1, 1));
    assert_eq!(verdict(&took(2 * S)), Verdict::Violation);
}

#[test]
fn a_client_that_stays_with_a_leader_without_peers_is_caught() {
    let cut = both_ways(NODES[0], &NODES[1..]);
    let mut run = after(10 * S, &[], &cut);
    read(&mut run, 2 * S);
    assert_eq!(verdict(&run), Verdict::Violation);
    // The client reaches only a node that is cut off from the others, so nothing is promised.
    let alone = [cut, both_ways(ME, &NODES[1..])].concat();
    let mut run = after(10 * S, &[], &alone);
    read(&mut run, 2 * S);
    assert_eq!(verdict(&run), Verdict::Ok);
}

#[test]
fn without_a_majority_that_can_talk_nothing_is_promised() {
    let all = [both_ways(NODES[0], &NODES[1..]), both_ways(NODES[1], &NODES[2..])].concat();
    let bridge = both_ways(NODES[0], &NODES[1..2]);
    for (down, cuts) in [(vec![1, 2], vec![]), (vec![], all), (vec![], bridge)] {
        let mut run = after(10 * S, &down, &cuts);
        read(&mut run, 4 * S);
        assert_eq!(verdict(&run), Verdict::Ok, "{down:?} {cuts:?}");
        assert_eq!(seen(&run, "calls"), 0);
        // Nor is anything promised soon afterwards.
        reach(&mut run, 12 * S, &[], &[]);
        assert_eq!(verdict(&run), Verdict::Ok, "{down:?} {cuts:?}");
    }
}

#[test]
fn each_fault_may_take_a_failover_but_not_more() {
    let mut run = after(10 * S, &[1], &[]);
    read(&mut run, 3 * S / 2);
    reach(&mut run, 10 * S + 3 * S / 4, &[], &[]);
    assert_eq!(verdict(&run), Verdict::Ok, "the second fault came before the first was over");
    let mut run = after(10 * S, &[], &[]);
    read(&mut run, 5 * S / 2);
    reach(&mut run, 11 * S + S / 4, &[2], &[]);
    assert_eq!(verdict(&run), Verdict::Violation, "there was time before the fault, and after it");
}

#[test]
fn what_is_recorded_at_once_is_one_fault() {
    let mut run = after(10 * S, &[1], &[]);
    let kind = FaultKind::LeaderKilled;
    run.record(Record::Fault(Fault { at_ns: 10 * S + 1_000_000, kind, node: 1 }));
    read(&mut run, 2 * S);
    assert_eq!(verdict(&run), Verdict::Violation);
}

#[test]
fn an_error_that_says_that_nobody_answers_is_caught() {
    let ended = |code: &str| {
        let mut run = after(10 * S, &[1], &[]);
        let kind = OpKind::Acquire { wait_ms: u32::MAX };
        run.refused(1, "k", kind, code, (10 * S, 12 * S));
        verdict(&run)
    };
    assert_eq!(ended("timed_out"), Verdict::Ok);
    assert_eq!(ended("no_quorum"), Verdict::Violation);
    assert_eq!(ended("deadline"), Verdict::Violation);
}

#[test]
fn a_hold_lost_for_lack_of_a_renewal_is_caught() {
    let lost = |at_ns| {
        let mut run = after(10 * S, &[1], &[]);
        run.grant(1, "k", 5, 8 * S, 9 * S);
        run.release(1, "k", 5, 14 * S, 14 * S + 1);
        run.lost_lease(1, at_ns);
        run
    };
    assert_eq!(verdict(&lost(12 * S)), Verdict::Violation);
    // This hold would have been lost in a failover too.
    assert_eq!(verdict(&lost(10 * S + S / 2)), Verdict::Ok);
    assert_eq!(seen(&lost(10 * S + S / 2), "holds"), 1);
}

#[test]
fn a_waiter_that_is_not_told_is_caught() {
    let told = |told_ns, logged| {
        let mut run = after(8 * S, &[1], &[]);
        run.grant(2, "k", 5, 6 * S, 7 * S);
        run.release(2, "k", 5, 10 * S - 1, 10 * S);
        run.grant(1, "k", 6, 8 * S, told_ns);
        if logged {
            run.applied(10, vec![granted("k", 1, 6)]);
        }
        run
    };
    for logged in [false, true] {
        assert_eq!(verdict(&told(11 * S, logged)), Verdict::Ok);
        assert_eq!(seen(&told(11 * S, logged), "waits"), 1);
        assert_eq!(verdict(&told(12 * S, logged)), Verdict::Violation);
    }
}

#[test]
fn a_grant_after_a_dead_holder_is_not_judged_without_logs() {
    let mut run = after(8 * S, &[1], &[]);
    run.grant(2, "k", 5, 6 * S, 7 * S);
    run.release(2, "k", 5, 10 * S - 1, 10 * S);
    // Never released: its lease ends at 15 s.
    run.grant(3, "k", 6, 9 * S, 10 * S);
    run.grant(1, "k", 7, 9 * S, 15 * S);
    assert_eq!((verdict(&run), seen(&run, "waits")), (Verdict::Ok, 0));
}

/// Harnesses record the death of a client as a fault.
#[test]
fn another_clients_death_disturbs_nobody() {
    let mut run = after(10 * S, &[1], &[]);
    let kind = FaultKind::ClientKilled;
    run.record(Record::Fault(Fault { at_ns: 10 * S + S / 2, kind, node: 0 }));
    read(&mut run, S / 2 + 1);
    assert_eq!((verdict(&run), seen(&run, "reduced")), (Verdict::Ok, 1));
}

#[test]
fn a_run_in_which_nothing_was_judged_is_invalid() {
    let needs = Needs { followed_calls: 1, ..Needs::default() };
    let mut run = Run::new();
    read(&mut run, S);
    assert_eq!(check(&run.history(), &needs).verdict(), Verdict::Invalid);
}
