//! When many sessions end at once, their clean-up goes in steps, and whatever a client wants comes first.

use super::*;

const CROWD: usize = 4_000;
const LONG_TTL_MS: u32 = 600_000;

/// A cluster with many sessions that hold a key each. The last one holds `KEY`.
struct Crowded {
    service: Service,
    leader: u64,
    crowd: Vec<LeaseId>,
    /// A session that stays.
    user: LeaseId,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Silence,
    Close,
}

async fn outcomes(all: Vec<Replies>) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for replies in all {
        let Reply::Outcome(reply) = replies.reply("an answer", |_| true).await else {
            panic!("{:?}", replies.last());
        };
        outcomes.push(reply.outcome);
    }
    outcomes
}

impl Service {
    /// Submits the commands in one task, because each simulated task takes time.
    fn commands(&self, node: u64, commands: impl Iterator<Item = Command>) -> Vec<Replies> {
        let all: Vec<_> = commands.map(|command| (command, Replies::default())).collect();
        let (shard, replies) =
            (self.shards[&node].clone(), all.iter().map(|(_, to)| to.clone()).collect());
        let submit = async move {
            for (command, to) in all {
                let request = CommandRequest { shard: SHARD, timeout_ms: TIMEOUT_MS, command };
                shard.submit(
                    Request::Command(request),
                    ReplyTo::new(Rc::new(to), 1),
                    Origin::Client,
                );
            }
        };
        drop(self.cluster.world.spawn_in(self.cluster.machine(node).domain, submit));
        replies
    }
}

impl Crowded {
    async fn start() -> Self {
        let (service, leader) = Service::of_three().await;
        let user = service.open_for(leader, LONG_TTL_MS).await;
        let open = Command::Open { ttl_ms: TTL_MS, secret: SECRET, label: vec![] };
        let opened = outcomes(service.commands(leader, std::iter::repeat_n(open, CROWD))).await;
        let mut crowd: Vec<_> = opened.iter().map(plain::opened).collect();
        crowd.sort();
        let lock = |lease: &LeaseId| {
            let key = lease.0.to_string();
            plain::acquire(caller(*lease, 1), key.as_bytes(), vec![], 0)
        };
        outcomes(service.commands(leader, crowd[..CROWD - 1].iter().map(lock))).await;
        service.acquire(leader, crowd[CROWD - 1], 1).await;
        Self { service, leader, crowd, user }
    }

    fn left(&self) -> usize {
        self.service.state(self.leader).leases_len() - 1
    }

    /// Returns when an eighth of the crowd is gone, with the replies to its requests.
    async fn begin_to_end(&self, end: End) -> Vec<Replies> {
        let close = |lease: &LeaseId| Command::Close { lease: *lease, secret: SECRET };
        let closes = if end == End::Close {
            self.service.commands(self.leader, self.crowd.iter().map(close))
        } else {
            vec![]
        };
        until("the clean-up is under way", || self.left() < CROWD * 7 / 8).await;
        closes
    }

    async fn assert_granted_early(&self, replies: Replies) {
        let is_final = |reply: &Reply| reply.is_final();
        replies.reply("the acquire ends", is_final).await;
        plain::granted(&outcomes(vec![replies]).await[0]);
        assert!(self.left() > CROWD / 2, "only {} sessions were left", self.left());
        until("the rest is cleaned up", || self.left() == 0).await;
    }
}

#[test]
fn a_waiter_gets_its_lock_before_the_backlog_is_cleaned_up() {
    for end in [End::Silence, End::Close] {
        run(92, async move {
            let cluster = Crowded::start().await;
            let waiting =
                cluster.service.command(cluster.leader, acquire(cluster.user, 1, u32::MAX));
            sleep_ms(50).await;
            let closes = cluster.begin_to_end(end).await;
            cluster.assert_granted_early(waiting).await;
            assert!(
                outcomes(closes).await.iter().all(|close| matches!(close, Outcome::Closed { .. }))
            );
        });
    }
}

#[test]
fn a_later_acquire_or_try_does_not_wait_for_the_backlog() {
    for end in [End::Silence, End::Close] {
        for wait_ms in [u32::MAX, 0] {
            run(93, async move {
                let cluster = Crowded::start().await;
                cluster.begin_to_end(end).await;
                // By then the wheel has found all sessions.
                sleep_ms(25).await;
                assert!(!cluster.service.has_ended(cluster.leader, cluster.crowd[CROWD - 1]));
                let asked =
                    cluster.service.command(cluster.leader, acquire(cluster.user, 1, wait_ms));
                cluster.assert_granted_early(asked).await;
            });
        }
    }
}

#[test]
fn a_session_that_returns_while_it_is_in_the_backlog_lives_for_another_ttl() {
    run(94, async {
        let cluster = Crowded::start().await;
        cluster.begin_to_end(End::Silence).await;
        sleep_ms(25).await;
        let renewal = cluster.service.renew(cluster.leader, cluster.crowd[CROWD - 1]);
        sleep_ms(TTL_MS.into()).await;
        assert_eq!((renewal.renewal(), cluster.left()), (Some(Ok(())), 1));
        until("it expires after all", || cluster.left() == 0).await;
    });
}

#[test]
fn without_a_majority_the_backlog_is_answered_and_the_next_leader_finishes_it() {
    run(95, async {
        let cluster = Crowded::start().await;
        let closes = cluster.begin_to_end(End::Close).await;
        cluster.service.isolate(cluster.leader);
        sleep_ms(600).await;
        assert!(closes.iter().all(|close| close.0.borrow().len() == 1));
        let refused = closes.iter().filter(|close| close.error() == Some(ErrorCode::NO_QUORUM));
        assert!(refused.count() > CROWD / 2);
        let (next, _) = cluster.service.cluster.leader_but(cluster.leader).await;
        until("only the user is left", || cluster.service.state(next).leases_len() == 1).await;
    });
}
