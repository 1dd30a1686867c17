//! All clients of a silent leader notice it together, so each must spare the nodes that are left.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Secret;

use super::super::Wait;
use super::rig::*;

/// A holder with the shortest TTL, whose latest renewal to node 1 has just been sent.
struct Holder {
    rig: Rig,
    /// The address of the follower to which it is connected, and the id of the other follower.
    follower: String,
    unconnected: u64,
}

impl Holder {
    fn start() -> Self {
        let mut rig = Rig::given(&["n1:1"]);
        let session = rig.core.open_session(rig.now, 250, String::new(), Secret([5; 16]));
        rig.call_ping();
        rig.acquire(session.expect("in range"), "k", Wait::Unlimited);
        rig.opened();
        rig.grant_next(5, 0);
        for _ in 0..30 {
            let renewal = next_renewal(&mut rig);
            rig.renewed(&renewal, 1);
        }
        next_renewal(&mut rig);
        let follower = rig.conns.values().find(|addr| *addr != "n1:1").expect("a standby").clone();
        let unconnected = if follower == "n2:1" { 3 } else { 2 };
        rig.failed.insert("n1:1".to_owned());
        rig.leader = unconnected;
        rig.connects.clear();
        Self { rig, follower, unconnected }
    }
}

fn next_renewal(rig: &mut Rig) -> Sent {
    for _ in 0..100 {
        if rig.renewals() == 0 {
            rig.advance(ms(1));
        }
    }
    rig.take_renew()
}

#[test]
fn a_holder_connects_to_the_new_leader_only_when_the_failover_is_over() {
    let Holder { mut rig, follower, unconnected } = Holder::start();
    // The follower has passed two attempts on to the old leader.
    for _ in 0..2 {
        let renewal = next_renewal(&mut rig);
        assert_eq!(rig.conns[&renewal.conn], follower);
        rig.error(&renewal, ErrorCode::OUTCOME_UNKNOWN, unconnected);
    }
    let renewal = next_renewal(&mut rig);
    assert_eq!(rig.connects, []);

    rig.renewed(&renewal, 1);
    for _ in 0..12 {
        let renewal = next_renewal(&mut rig);
        rig.renewed(&renewal, 1);
    }
    let renewal = next_renewal(&mut rig);
    rig.error(&renewal, ErrorCode::NOT_LEADER, unconnected);
    assert_eq!(rig.connects, [(rig.now, format!("n{unconnected}:1"))]);
}

#[test]
fn a_node_gets_time_to_answer_one_probe_before_the_next() {
    let Holder { mut rig, follower, .. } = Holder::start();
    rig.failed.extend(["n2:1", "n3:1"].map(str::to_owned));
    rig.advance(ms(140));
    let probes = rig.probes.iter().filter(|(_, addr)| *addr == follower);
    // A renewal in a hurry opens further connections, and each begins with a probe.
    let probes = probes.filter(|probe| !rig.connects.contains(probe));
    let times: Vec<_> = probes.map(|(time, _)| *time).collect();
    assert!(times.len() > 1, "a probe may be stuck at the old leader, so another one follows");
    assert!(times.windows(2).all(|pair| pair[1].since(pair[0]) >= ms(25)), "{times:?}");
}

#[test]
fn a_holder_whose_second_node_fails_too_connects_at_once() {
    let Holder { mut rig, unconnected, .. } = Holder::start();
    let copy = next_renewal(&mut rig);
    rig.renewed(&copy, 1);
    let renewal = next_renewal(&mut rig);
    assert_eq!(rig.connects, []);
    rig.error(&renewal, ErrorCode::NO_QUORUM, 0);
    assert_eq!(rig.connects, [(rig.now, format!("n{unconnected}:1"))]);
}

#[test]
fn a_holder_that_keeps_doubting_its_nodes_still_connects_to_the_leader() {
    let Holder { mut rig, unconnected, .. } = Holder::start();
    let leader = format!("n{unconnected}:1");
    let has_connected = (0..30).any(|_| {
        let renewal = next_renewal(&mut rig);
        rig.core.cx.transport.sense_silence();
        rig.error(&renewal, ErrorCode::OUTCOME_UNKNOWN, unconnected);
        let repeat = next_renewal(&mut rig);
        rig.renewed(&repeat, 1);
        rig.connects.iter().any(|(_, addr)| *addr == leader)
    });
    assert!(has_connected);
}
