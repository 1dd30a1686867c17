//! When many sessions end at once, their clean-up goes in steps, and whatever a client wants comes first.

use leasehold_protocol::access::{AccessAction, AccessRequest, EndSessions};
use leasehold_protocol::command::{OwnLease, Want};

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
    /// A few at a time, so that their entry fits into the small segments of these tests.
    async fn outcomes_of(&self, node: u64, commands: &[Command]) -> Vec<Outcome> {
        let mut all = Vec::new();
        for some in commands.chunks(250) {
            all.extend(outcomes(self.commands(node, some.iter().cloned())).await);
        }
        all
    }

    /// Renews leases with one hold each, so that they fall silent at the same time.
    fn renew_together(&self, node: u64, leases: &[LeaseId]) {
        for some in leases.chunks(1_000) {
            let item = |&lease| RenewItem { lease, secret: SECRET, version: HoldSetVersion(1) };
            let items = some.iter().map(item).collect();
            self.ask(
                node,
                Request::Renew(RenewRequest { shard: SHARD, timeout_ms: TIMEOUT_MS, items }),
            );
        }
    }

    /// Submits the commands in one task, so that they arrive in this order.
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
        Self::with_keys(|lease| lease.0.to_string()).await
    }

    /// Sessions with the same key queue for it.
    async fn with_keys(key_of: fn(LeaseId) -> String) -> Self {
        let (service, leader) = Service::of_three().await;
        let user = service.open_for(leader, LONG_TTL_MS).await;
        let open = Command::Open { ttl_ms: TTL_MS, secret: SECRET, label: b"fleet/a".to_vec() };
        let opened = service.outcomes_of(leader, &vec![open; CROWD]).await;
        let mut crowd: Vec<_> = opened.iter().map(plain::opened).collect();
        crowd.sort();
        let lock = |lease: &LeaseId| {
            let key = key_of(*lease);
            plain::acquire(caller(*lease, 1), key.as_bytes(), vec![], u32::MAX)
        };
        service.outcomes_of(leader, &crowd[..CROWD - 1].iter().map(lock).collect::<Vec<_>>()).await;
        service.acquire(leader, crowd[CROWD - 1], 1).await;
        service.renew_together(leader, &crowd);
        Self { service, leader, crowd, user }
    }

    fn left(&self) -> usize {
        self.service.state(self.leader).leases_len() - 1
    }

    /// Returns when an eighth of the crowd is gone.
    async fn begin_to_end(&self) {
        until("the clean-up is under way", || self.left() < CROWD * 7 / 8).await;
    }

    fn close_all(&self) -> Vec<Replies> {
        let close = |lease: &LeaseId| Command::Close { lease: *lease, secret: SECRET };
        self.service.commands(self.leader, self.crowd.iter().map(close))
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
    run(92, async {
        let cluster = Crowded::start().await;
        let waiting = cluster.service.command(cluster.leader, acquire(cluster.user, 1, u32::MAX));
        cluster.begin_to_end().await;
        cluster.assert_granted_early(waiting).await;
    });
}

#[test]
fn a_later_acquire_or_try_does_not_wait_for_the_backlog() {
    for wait_ms in [u32::MAX, 0] {
        run(93, async move {
            let cluster = Crowded::start().await;
            cluster.begin_to_end().await;
            assert!(!cluster.service.has_ended(cluster.leader, cluster.crowd[CROWD - 1]));
            let asked = cluster.service.command(cluster.leader, acquire(cluster.user, 1, wait_ms));
            cluster.assert_granted_early(asked).await;
        });
    }
}

#[test]
fn a_close_waits_neither_for_the_expiries_nor_for_the_closes_of_others() {
    for is_closing in [false, true] {
        run(100, async move {
            let cluster = Crowded::start().await;
            if is_closing {
                cluster.close_all();
            }
            cluster.begin_to_end().await;
            let close = Command::Close { lease: cluster.user, secret: SECRET };
            let outcome = cluster.service.outcome(cluster.leader, close).await;
            assert!(matches!(outcome, Outcome::Closed { .. }), "{outcome:?}");
            assert!(cluster.left() > CROWD / 2, "only {} sessions were left", cluster.left());
        });
    }
}

#[test]
fn a_session_that_returns_while_it_is_in_the_backlog_lives_for_another_ttl() {
    run(94, async {
        let cluster = Crowded::start().await;
        cluster.begin_to_end().await;
        sleep_ms(25).await;
        let renewal = cluster.service.renew(cluster.leader, cluster.crowd[CROWD - 1]);
        sleep_ms(TTL_MS.into()).await;
        assert_eq!((renewal.renewal(), cluster.left()), (Some(Ok(())), 1));
        until("it expires after all", || cluster.left() == 0).await;
    });
}

#[test]
fn without_a_majority_closes_are_answered_and_the_next_leader_ends_their_sessions() {
    run(95, async {
        let cluster = Crowded::start().await;
        let closes = cluster.close_all();
        cluster.begin_to_end().await;
        cluster.service.isolate(cluster.leader);
        sleep_ms(600).await;
        let refused = closes.iter().filter(|close| close.error() == Some(ErrorCode::NO_QUORUM));
        assert!(refused.count() > CROWD / 2);
        let (next, _) = cluster.service.cluster.leader_but(cluster.leader).await;
        until("only the user is left", || cluster.service.state(next).leases_len() == 1).await;
        assert!(closes.iter().all(|close| close.0.borrow().len() == 1));
    });
}

#[test]
fn a_long_queue_of_the_dead_delays_no_takeover_of_another_key() {
    run(96, async {
        let cluster = Crowded::with_keys(|_| "queue".to_owned()).await;
        let behind_all = plain::acquire(caller(cluster.user, 4), b"queue", vec![], u32::MAX);
        cluster.service.command(cluster.leader, behind_all);
        let waiting = cluster.service.command(cluster.leader, acquire(cluster.user, 1, u32::MAX));
        cluster.assert_granted_early(waiting).await;
    });
}

#[test]
fn a_dead_waiter_behind_a_living_holder_leaves_first_and_the_dying_take_no_room() {
    run(97, async {
        let cluster = Crowded::start().await;
        let (service, waiter) = (&cluster.service, cluster.crowd[CROWD - 2]);
        for lease in [cluster.user, waiter] {
            service
                .outcome(
                    cluster.leader,
                    plain::acquire(caller(lease, 4), b"mine", vec![], u32::MAX),
                )
                .await;
        }
        let size = service.state(cluster.leader).size();
        until("all are recorded", || {
            service.state(cluster.leader).remaining_times().len() == CROWD
        })
        .await;
        assert_eq!(service.state(cluster.leader).size(), size);
        cluster.begin_to_end().await;
        assert!(service.has_ended(cluster.leader, waiter));
    });
}

#[test]
fn the_first_page_of_an_operators_request_ends_the_sessions_that_others_wait_for() {
    run(98, async {
        let cluster = Crowded::start().await;
        let waiting = cluster.service.command(cluster.leader, acquire(cluster.user, 1, u32::MAX));
        sleep_ms(50).await;
        let end = EndSessions {
            shard: SHARD,
            identity: "fleet".to_owned(),
            after: LeaseId(0),
            who: b"ops".to_vec(),
            why: b"leaked".to_vec(),
            now: true,
        };
        let request =
            AccessRequest { timeout_ms: TIMEOUT_MS, action: AccessAction::EndSessions(end) };
        cluster
            .service
            .ask(cluster.leader, Request::Access(request))
            .reply("a page", |_| true)
            .await;
        assert!(cluster.service.has_ended(cluster.leader, cluster.crowd[CROWD - 1]));
        cluster.assert_granted_early(waiting).await;
    });
}

#[test]
fn a_try_gets_past_many_dead_readers() {
    const READERS: usize = 100;
    run(99, async {
        let cluster = Crowded::start().await;
        let (service, readers) = (&cluster.service, &cluster.crowd[CROWD - READERS..]);
        let read = |lease: &LeaseId| Command::Acquire {
            caller: caller(*lease, 4),
            key: b"read".to_vec(),
            mode: Mode::SHARED,
            own: None,
            value: vec![],
            wait_ms: 0,
        };
        for outcome in outcomes(service.commands(cluster.leader, readers.iter().map(read))).await {
            plain::granted(&outcome);
        }
        cluster.begin_to_end().await;
        assert!(readers.iter().all(|reader| !service.has_ended(cluster.leader, *reader)));
        let write = plain::acquire(caller(cluster.user, 1), b"read", vec![], 0);
        cluster.assert_granted_early(service.command(cluster.leader, write)).await;
    });
}

/// Opens a session of another process that holds a key, which nobody waits for.
async fn other_process(cluster: &Crowded, ttl_ms: u32) -> LeaseId {
    let open = Command::Open { ttl_ms, secret: SECRET, label: b"other".to_vec() };
    let lease = plain::opened(&cluster.service.outcome(cluster.leader, open).await);
    let acquire = plain::acquire(caller(lease, 1), b"other", vec![], 0);
    plain::granted(&cluster.service.outcome(cluster.leader, acquire).await);
    lease
}

#[test]
fn the_record_and_the_expiry_of_another_process_pass_the_backlog() {
    run(101, async {
        let cluster = Crowded::start().await;
        let other = other_process(&cluster, TTL_MS).await;
        // It is due with the crowd, and is the last of them.
        cluster.service.renew_together(cluster.leader, &[&cluster.crowd[..], &[other]].concat());
        let recorded = || cluster.service.state(cluster.leader).remaining_times().clone();
        until("the other is recorded", || recorded().get(other).is_some()).await;
        assert!(recorded().len() < CROWD * 3 / 4, "after {} records", recorded().len());
        until("the other has ended", || cluster.service.has_ended(cluster.leader, other)).await;
        assert!(cluster.left() > CROWD / 2, "only {} sessions were left", cluster.left());
    });
}

#[test]
fn no_request_is_refused_because_of_a_lease_in_the_backlog() {
    let take = |lease, mode, limit| Command::AcquireAll {
        caller: caller(lease, 4),
        wants: vec![Want { key: b"shared".to_vec(), mode, limit, reentrant: false }],
        own: None,
        value: vec![],
        wait_ms: u32::MAX,
        delay_ms: 0,
    };
    for case in ["upgrade", "another capacity", "no semaphore"] {
        run(102, async move {
            let cluster = Crowded::start().await;
            let Crowded { service, leader, user, .. } = &cluster;
            let (mode, limit) =
                if case == "upgrade" { (Mode::SHARED, 0) } else { (Mode::permits(1), 3) };
            let dead = cluster.crowd[CROWD - 2];
            plain::granted(&service.outcome(*leader, take(dead, mode, limit)).await);
            let command = match case {
                "upgrade" => Command::Convert {
                    token: plain::granted(&service.outcome(*leader, take(*user, mode, 0)).await)
                        .token,
                    caller: caller(*user, 7),
                    key: b"shared".to_vec(),
                    mode: Mode::EXCLUSIVE,
                },
                "another capacity" => take(*user, mode, 5),
                _ => take(*user, Mode::EXCLUSIVE, 0),
            };
            cluster.begin_to_end().await;
            assert!(!service.has_ended(*leader, dead), "INVALID: its turn has come");
            let outcome = service.outcome(*leader, command).await;
            assert!(!matches!(outcome, Outcome::Refused { .. }), "{case}: {outcome:?}");
        });
    }
}

#[test]
fn expiry_keeps_up_with_the_grants() {
    const PER_MS: u64 = 50;
    const OWN_TTL_MS: u64 = 1_000;
    run(103, async {
        let (service, leader) = Service::of_three().await;
        let (cluster, delay) = (&service.cluster, Duration::from_micros(1_200));
        for follower in (1..=3).filter(|node| *node != leader) {
            let [from, to] = [leader, follower].map(|node| cluster.machine(node).domain);
            cluster.net.set_delay(from, to, delay, delay);
        }
        let session = service.open_for(leader, LONG_TTL_MS).await;
        let take = |count: u64| Command::Acquire {
            caller: Caller {
                floor: Number((3 * count).saturating_sub(6_000)),
                ..caller(session, 3 * count + 1)
            },
            key: count.to_string().into_bytes(),
            mode: Mode::EXCLUSIVE,
            own: Some(OwnLease { ttl_ms: OWN_TTL_MS as u32, secret: SECRET }),
            value: vec![],
            wait_ms: 0,
        };
        // The bursts last for less than a TTL, so that the small state of these tests has room for them.
        let burst_ms = 100;
        let mut sent = 0;
        let mut send_for = async |ms: u64, per_ms: u64| {
            for _ in 0..ms {
                service.commands(leader, (sent..sent + per_ms).map(take));
                sent += per_ms;
                sleep_ms(1).await;
            }
        };
        send_for(burst_ms, PER_MS).await;
        let first_burst = service.state(leader).last_lease();
        assert!(first_burst > burst_ms * PER_MS * 9 / 10, "INVALID: only {first_burst} grants");
        let left = || service.state(leader).leases().filter(|(id, _)| id.0 <= first_burst).count();
        until("the first of them ends", || (left() as u64) < first_burst).await;
        send_for(burst_ms + 40, PER_MS).await;
        assert_eq!(left(), 1, "only the session remains");
    });
}
