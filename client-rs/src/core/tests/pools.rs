//! Which sessions a pool gives to its acquires, and in which order they reach the cluster.

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Mode, Revision, Token};
use leasehold_protocol::outcome::Outcome;

use super::super::{AcquireRequest, OpId, Options, PoolKind, SessionId, Wait, WatchId};
use super::rig::{Rig, Sent, ms, plain};

const WRITE: Options = Options::PLAIN;
const READ: Options = Options { mode: Mode::SHARED, ..Options::PLAIN };

struct Pool {
    rig: Rig,
    id: SessionId,
}

impl Pool {
    /// A pool whose lease 1 holds `k` under token 5.
    fn holding(kind: PoolKind, options: Options) -> (Self, OpId) {
        let (mut rig, id) = Rig::with_session();
        rig.core.make_pool(id, kind);
        let mut pool = Self { rig, id };
        let op = pool.ask("k", options);
        pool.rig.opened();
        pool.rig.grant_next(5, 0);
        pool.rig.acquired(op).expect("granted");
        (pool, op)
    }

    fn ask(&mut self, key: &str, options: Options) -> OpId {
        let Self { rig, id } = self;
        let request = AcquireRequest { options, ..plain(*id, key.as_bytes(), Wait::Unlimited) };
        let session = rig.core.lend(rig.now, &request, None).expect("a member");
        let op = rig.core.acquire(rig.now, AcquireRequest { session, ..request });
        rig.turn();
        op.expect("accepted")
    }

    /// Takes the next acquire, which must have this lease and mode, and queues it.
    #[track_caller]
    fn queues(&mut self, lease: u64, options: Options) -> Sent {
        let sent = self.rig.take_acquire();
        let Command::Acquire { caller, mode, .. } = sent.command() else { panic!("{sent:?}") };
        assert_eq!((caller.lease.0, *mode), (lease, options.mode));
        self.rig.queued(&sent);
        sent
    }

    fn release(&mut self, op: OpId) {
        self.rig.release(op, false);
        self.rig.answer_release(Outcome::Released { token: Token(5), revision: Revision(2) });
    }

    fn refuse_opens(&mut self) {
        while self.rig.has_sent(|command| matches!(command, Command::Open { .. })) {
            let open = self.rig.take_open();
            self.rig.error(&open, ErrorCode::QUOTA_REACHED, 0);
        }
    }

    #[track_caller]
    fn assert_silent(&self) {
        assert!(self.rig.sent.is_empty(), "{:?}", self.rig.sent);
    }
}

#[test]
fn a_writer_joins_the_queue_while_its_pool_reads_and_later_readers_follow_it() {
    for kind in [PoolKind::Program, PoolKind::Gateway] {
        let (mut pool, _) = Pool::holding(kind, READ);
        for options in [WRITE, READ, READ] {
            pool.ask("k", options);
        }
        let open = pool.rig.take_open();
        pool.assert_silent();
        pool.rig.sent.push_back(open);
        for (lease, options) in [(2, WRITE), (3, READ), (4, READ)] {
            pool.rig.opened_as(lease);
            pool.queues(lease, options);
        }
        pool.assert_silent();
    }
}

#[test]
fn one_waiting_writer_of_a_program_is_in_the_queue_and_no_reader_passes_the_others() {
    let (mut pool, first) = Pool::holding(PoolKind::Program, WRITE);
    let second = pool.ask("k", WRITE);
    pool.rig.opened_as(2);
    let sent = pool.queues(2, WRITE);
    pool.ask("k", WRITE);
    pool.ask("k", READ);
    pool.assert_silent();
    pool.release(first);
    pool.rig.grant_to(&sent, 2, 6, 0);
    pool.rig.acquired(second).expect("granted");
    pool.queues(1, WRITE);
    pool.rig.opened_as(3);
    pool.queues(3, READ);
}

#[test]
fn a_writer_that_a_quota_keeps_out_waits_behind_the_holder_and_tries_again() {
    let (mut pool, reader) = Pool::holding(PoolKind::Program, READ);
    pool.ask("k", WRITE);
    pool.refuse_opens();
    assert!(pool.rig.core.poll_local_queue(reader, b"k", WatchId(0)), "the lock is wanted");
    pool.rig.advance(ms(999));
    pool.assert_silent();
    pool.rig.advance(ms(1));
    pool.refuse_opens();
    pool.release(reader);
    pool.queues(1, WRITE);
}

#[test]
fn a_crowd_that_a_quota_keeps_out_asks_for_one_session_and_takes_turns() {
    let (mut pool, first) = Pool::holding(PoolKind::Gateway, READ);
    let crowd: Vec<_> = (0..100).map(|_| pool.ask("k", READ)).collect();
    pool.refuse_opens();
    pool.rig.advance(ms(100));
    assert_eq!(pool.rig.sent.len(), 1, "{:?}", pool.rig.sent);
    pool.refuse_opens();
    pool.release(first);
    pool.rig.grant_next(6, 1);
    pool.rig.acquired(crowd[0]).expect("granted");
}

#[test]
fn spare_sessions_are_closed_and_the_oldest_only_for_a_quota() {
    let (mut pool, first) = Pool::holding(PoolKind::Program, READ);
    let second = pool.ask("k", READ);
    pool.rig.opened_as(2);
    let acquire = pool.rig.take_acquire();
    pool.rig.grant_to(&acquire, 2, 6, 0);
    pool.release(first);
    pool.release(second);
    let closed = |pool: &mut Pool| match pool.rig.take_close().command() {
        Command::Close { lease, .. } => lease.0,
        other => panic!("{other:?}"),
    };
    pool.rig.advance(ms(2_000));
    assert_eq!(closed(&mut pool), 2);
    pool.assert_silent();

    let other = pool.rig.session();
    pool.rig.acquire(other, "other", Wait::Unlimited);
    pool.refuse_opens();
    assert_eq!(closed(&mut pool), 1);
}

#[test]
fn a_lock_with_a_progress_timeout_shares_its_lease_with_no_other_key() {
    let watched = Options { progress_timeout: Some(ms(1_000)), ..WRITE };
    let (mut pool, _) = Pool::holding(PoolKind::Program, watched);
    for (lease, key, options) in [(2, "plain", WRITE), (3, "watched", watched)] {
        pool.ask(key, options);
        pool.rig.opened_as(lease);
        pool.queues(lease, WRITE);
    }
}
