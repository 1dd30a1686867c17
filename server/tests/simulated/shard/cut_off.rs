//! Nodes without a majority or a leader report that soon, name no leader, and send their waiters
//! away, so that clients turn to the majority (G4, G8).

use leasehold_protocol::reply::ErrorReply;

use super::*;

/// Time within which a node notices that there is no majority.
const NOTICED_MS: u64 = 450;
/// Time within which waiters are told to ask again.
const LET_GO_MS: u64 = 800;

impl Replies {
    fn refusal(&self) -> Option<(ErrorCode, NodeId)> {
        match self.last()? {
            Reply::Error(ErrorReply { code, leader, .. }) => Some((code, leader)),
            _ => None,
        }
    }

    fn is_queued(&self) -> bool {
        let queued = |reply| {
            matches!(reply, Reply::Outcome(OutcomeReply { outcome: Outcome::Queued { .. }, .. }))
        };
        self.last().is_some_and(queued)
    }
}

fn open() -> Command {
    Command::Open { ttl_ms: TTL_MS, secret: SECRET, label: vec![] }
}

/// A held key, and a client that waits for it at `node`.
struct Waiting {
    holder: LeaseId,
    token: Token,
    waiter: LeaseId,
    replies: Replies,
}

async fn waiting(service: &Service, leader: u64, node: u64) -> Waiting {
    let holder = service.open_for(leader, 60_000).await;
    let waiter = service.open_for(leader, 60_000).await;
    let token = service.acquire(leader, holder, 1).await.token;
    let replies = service.command(node, acquire(waiter, 1, 60_000));
    until("it waits", || replies.is_queued()).await;
    Waiting { holder, token, waiter, replies }
}

#[test]
fn a_cut_off_leader_sends_its_clients_elsewhere() {
    run(80, async {
        let (service, old) = Service::of_three().await;
        let lease = service.open_for(old, 60_000).await;
        service.isolate(old);
        let (renewal, read) = (service.renew(old, lease), service.get(old));
        let proposed = service.command(old, open());
        sleep_ms(NOTICED_MS).await;
        let nobody = Some((ErrorCode::NO_QUORUM, NodeId(0)));
        assert_eq!(renewal.refusal(), nobody);
        assert_eq!(read.refusal(), nobody);
        assert_eq!(proposed.last(), None, "it may be applied yet");

        let later = [service.renew(old, lease), service.get(old), service.command(old, open())];
        sleep_ms(1).await;
        assert!(later.iter().all(|replies| replies.refusal() == nobody), "at once");
        sleep_ms(u64::from(TIMEOUT_MS)).await;
        assert_eq!(proposed.error(), Some(ErrorCode::DEADLINE));

        service.cluster.net.heal_all();
        until("it knows the new leader", || {
            service.shards[&old].known_leader().is_some_and(|leader| leader != NodeId(old))
        })
        .await;
        let renewal = service.renew(old, lease);
        until("the new leader renews it", || renewal.renewal() == Some(Ok(()))).await;
    });
}

#[test]
fn a_leader_serves_again_as_soon_as_its_majority_is_back() {
    run(81, async {
        let service = Service::start(3, |_| {}).await;
        let (leader, leadership) = service.cluster.leader().await;
        let lease = service.open_for(leader, 60_000).await;
        (1..=3).for_each(|node| service.isolate(node));
        sleep_ms(NOTICED_MS).await;
        assert_eq!(service.renew(leader, lease).last(), None, "it is asked in a moment");
        sleep_ms(1).await;
        for node in 1..=3 {
            let renewal = service.renew(node, lease);
            sleep_ms(1).await;
            assert_eq!(renewal.refusal(), Some((ErrorCode::NO_QUORUM, NodeId(0))), "node {node}");
        }
        service.cluster.net.heal_all();
        until("a leader is known again", || {
            (1..=3).all(|node| service.shards[&node].known_leader().is_some())
        })
        .await;
        let (leader, again) = service.cluster.leader().await;
        assert!(again >= leadership);
        let renewal = service.renew(leader, lease);
        until("it is renewed", || renewal.renewal() == Some(Ok(()))).await;
    });
}

/// A frozen leader's connections accept everything and answer nothing.
#[test]
fn nobody_waits_long_for_a_leader_that_is_silent() {
    run(82, async {
        let (service, old) = Service::of_three().await;
        let follower = old % 3 + 1;
        let lease = service.open_for(old, 60_000).await;
        // From here on there is a connection to the leader.
        let renewal = service.renew(follower, lease);
        until("it is passed on", || renewal.renewal() == Some(Ok(()))).await;
        let stunned = service.cluster.machine(old).domain;
        service.cluster.world.stun(stunned, Duration::from_secs(20));
        let (renewal, command) =
            (service.renew(follower, lease), service.command(follower, open()));
        sleep_ms(NOTICED_MS).await;
        let (code, leader) = renewal.refusal().expect("it is answered");
        assert!(leader != NodeId(old), "{code:?} names the silent one");
        let (code, leader) = command.refusal().expect("it is answered");
        assert_eq!(code, ErrorCode::OUTCOME_UNKNOWN, "the silent one may have taken it");
        assert!(leader != NodeId(old));
    });
}

#[test]
fn who_waits_at_a_cut_off_node_is_sent_to_ask_elsewhere() {
    run(83, async {
        let (service, leader) = Service::of_three().await;
        let away = leader % 3 + 1;
        let Waiting { holder, token, waiter, replies } = waiting(&service, leader, away).await;
        service.isolate(away);
        let released = service.outcome(leader, release(holder, 3, token)).await;
        assert!(matches!(released, Outcome::Released { .. }), "{released:?}");
        sleep_ms(LET_GO_MS).await;
        assert_eq!(replies.refusal(), Some((ErrorCode::RESYNC, NodeId(0))));
        let again = service.outcome(leader, acquire(waiter, 1, 60_000)).await;
        assert!(matches!(again, Outcome::Granted(_)), "{again:?}");
    });
}

#[test]
fn who_waits_stays_while_another_leader_is_elected() {
    for seed in 0..8 {
        run(90 + seed, async {
            let (service, old) = Service::of_three().await;
            let follower = old % 3 + 1;
            let Waiting { holder, token, replies, .. } = waiting(&service, old, follower).await;
            sleep_ms(20 * seed).await;
            service.cluster.net.power_off(service.cluster.machine(old).domain);
            let (new, _) = service.cluster.leader_but(old).await;
            sleep_ms(2_000).await;
            assert!(replies.is_queued(), "seed {seed}: {:?}", replies.last());
            let released = service.outcome(new, release(holder, 3, token)).await;
            assert!(matches!(released, Outcome::Released { .. }), "{released:?}");
            let granted = |reply: &Reply| {
                let outcome = |reply: &OutcomeReply| matches!(reply.outcome, Outcome::Granted(_));
                matches!(reply, Reply::Outcome(reply) if outcome(reply))
            };
            replies.reply("it is told its turn", granted).await;
        });
    }
}

/// Numbers are easy to guess, and leases are listed; secrets are neither guessable nor listed.
#[test]
fn a_stranger_cannot_take_a_wait_over() {
    run(84, async {
        let (service, leader) = Service::of_three().await;
        let Waiting { waiter, replies, .. } = waiting(&service, leader, leader).await;
        let mut strange = acquire(waiter, 1, 60_000);
        if let Command::Acquire { caller, .. } = &mut strange {
            caller.secret = Secret([6; 16]);
        }
        let refused = service.outcome(leader, strange).await;
        assert!(matches!(refused, Outcome::Refused { code: ErrorCode::LEASE_DEAD, .. }));
        assert!(replies.is_queued(), "{:?}", replies.last());
    });
}
