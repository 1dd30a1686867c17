//! One shard on one node: takes requests, batches commands into the log, forwards what another
//! node leads, and keeps leases alive while it leads.
//!
//! Owns batching, leadership, deadlines and the read barrier. Never looks inside Raft or the WAL,
//! never decides who holds a key: `leasehold_core::State` does, in `apply`.
//!
//! Invariants:
//! - A request gets one final answer: at the latest at its deadline, and soon if there is no
//!   majority.
//! - Nothing that depends on the present (a renewal, a linearizable read, a dead lease) is answered
//!   without a read-index round that began after the request was read from its socket.

mod abandon;
mod admission;
mod announce;
mod audited;
mod backup;
mod byte_window;
mod cleanup;
mod cost;
mod count;
mod deferred;
mod end_log;
mod evict;
mod expire;
mod fair;
mod forward;
mod freshness;
mod history;
mod holding;
mod level;
mod majority;
mod member;
mod missed_losses;
mod named;
mod pending;
mod policy;
mod propose;
mod proposer;
mod quarantine;
mod read;
mod remaining;
mod renew;
mod resize;
mod sender;
mod shorten;
mod silent_leases;
mod slot;
mod switch_over;
mod tokens;
mod usage;
mod waits;
mod watch;
mod window;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use leasehold_core::{Change, Changes, State};
use leasehold_protocol::command::Level;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, NodeId, ShardId};
use leasehold_protocol::peer::special::URGENT_PROBE;
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime;

use self::abandon::Causes;
use self::backup::Backups;
use self::cleanup::Cleanup;
use self::count::{count_events, count_wait};
pub use self::evict::{EVICTION_TIME, run_evictions};
pub use self::expire::run_wheel;
pub use self::forward::split_edition;
use self::freshness::Freshness;
pub use self::quarantine::Beginning;
use self::waits::Waits;
use crate::access::{Access, Usage};
use crate::admin::{CoreHandle, Counter};
use crate::audited::Audited;
use crate::env::channels::Notify;
use crate::env::{Clock, Env, MonoTime};
use crate::lease::{CoreWheel, LeaseTable, ShardTimers};
use crate::raft::{Group, Leadership, Peers};
use crate::reply::ReplyTo;
use crate::watch::{Past, Sizes};

/// Upper limit for the time that a request can ask to wait, in milliseconds.
pub const TIMEOUT_MS_MAX: u32 = 60_000;
/// Time limit of requests that do not state one, in milliseconds.
pub const TIMEOUT_MS_DEFAULT: u32 = 5_000;
/// Maximum number of renewals, reads and forwarded requests of one shard that wait at the same
/// time; beyond that the answer is `busy`.
pub const UNDER_WAY_MAX: usize = 64 * 1024;
/// Those of `UNDER_WAY_MAX` that only urgent requests may be.
const RENEWALS_RESERVE: usize = UNDER_WAY_MAX / 4;

/// Returns whether a request keeps a lease or a wait alive, or frees something. Every queue on its
/// way has a reserve for such requests.
pub const fn is_urgent(request: &Request) -> bool {
    match request {
        // A client accepts some renewals only after it has read what it holds.
        Request::Renew(_)
        | Request::Holds(_)
        | Request::Abandon(_)
        | Request::Shorten(_)
        | Request::AbandonLater(_) => true,
        // Without the answer, a follower sends its waiters and watchers away.
        Request::List(list) => matches!(list.prefix.as_slice(), URGENT_PROBE),
        Request::Command(request) => admission::frees(&request.command),
        _ => false,
    }
}

/// Where a request came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client of this node. The request is forwarded if another node leads the shard.
    Client,
    /// A peer that forwarded it. It is never forwarded again.
    Peer,
    /// Another core of this node, which asks about this core alone.
    Core,
}

/// What all shards of a core share.
#[derive(Clone)]
pub struct ShardCore<E: Env> {
    /// Number of shards of the cluster.
    pub shards_total: u32,
    /// Time.
    pub clock: E::Clock,
    /// The core's timing wheel.
    pub wheel: CoreWheel,
    /// The core's metrics.
    pub metrics: CoreHandle,
    /// Limits of what each shard keeps for watches.
    pub watch_sizes: Sizes,
    /// Whose use of the shards is limited.
    pub access: Access,
    /// Size of a shard's state, in bytes, from which this node as its leader refuses what would add
    /// to it.
    pub state_size_max: usize,
    /// Longest TTL that a client may ask for, in milliseconds.
    pub ttl_ms_max: u32,
    /// The key `token-floor`.
    pub token_floor: u64,
}

/// One shard on one node. Each feature keeps its state in a type of its own, whose fields only its module sees.
pub struct Shard<E: Env> {
    id: ShardId,
    group: Rc<Group<E>>,
    state: Rc<RefCell<State>>,
    peers: Rc<Peers<E>>,
    clock: E::Clock,
    access: Access,
    metrics: CoreHandle,
    shards_total: u32,
    state_size_max: usize,
    ttl_ms_max: u32,
    stopping: Cell<bool>,
    /// Cloned by each waiting renewal, read and forwarded request, so that the reference count
    /// tells their number.
    under_way: Rc<()>,

    // Requests.
    proposals: propose::Proposals,
    forwarded: forward::Forwarded,
    reads: read::Reads,
    waits: RefCell<Waits>,
    roll_calls: switch_over::RollCalls,
    backups: RefCell<Backups>,
    membership: member::Membership,
    busy_log: sender::BusyLog,

    // The leader's duties.
    term: expire::Term,
    timers: RefCell<ShardTimers>,
    leases: RefCell<LeaseTable>,
    last_renewal: renew::LastRenewal,
    named: named::Named,
    usage: Usage,
    cleanup: Cleanup,
    hands_over: deferred::HandsOver,
    upgrade: level::Upgrade,
    tokens: tokens::Tokens,
    end_log: end_log::EndLog,

    // What every node tells of the applied events.
    watches: watch::Watches,
    freshness: Freshness,
    past: RefCell<Past>,
    gaps: missed_losses::Gaps,
    causes: RefCell<Causes>,
    audited: Option<Rc<RefCell<Audited>>>,
    /// Raised when a quarantine has ended.
    opened: Notify,
}

impl<E: Env> Shard<E> {
    /// Creates a shard over its opened Raft group. It does nothing until its tasks (`run_…`) are
    /// started.
    pub fn new(
        id: ShardId,
        group: Rc<Group<E>>,
        state: Rc<RefCell<State>>,
        peers: Rc<Peers<E>>,
        core: ShardCore<E>,
        audited: Option<Rc<RefCell<Audited>>>,
    ) -> Rc<Self> {
        let ShardCore { shards_total, clock, wheel, metrics, watch_sizes, access, .. } = core;
        let watches = watch::Watches::new(&state.borrow(), watch_sizes);
        let prefixes = audited.as_ref().map(|it| it.borrow().watched().clone()).unwrap_or_default();
        let head = state.borrow().revision();
        let past = RefCell::new(Past::new(watch_sizes, prefixes, head, clock.wall_ms()));
        let shard = Rc::new(Self {
            id,
            group,
            state,
            peers,
            clock,
            usage: Usage::new(access.clone()),
            access,
            metrics,
            shards_total,
            state_size_max: core.state_size_max,
            ttl_ms_max: core.ttl_ms_max,
            stopping: Cell::new(false),
            under_way: Rc::new(()),
            proposals: propose::Proposals::default(),
            forwarded: forward::Forwarded::default(),
            reads: read::Reads::default(),
            waits: RefCell::default(),
            roll_calls: switch_over::RollCalls::default(),
            backups: RefCell::default(),
            membership: member::Membership::default(),
            busy_log: sender::BusyLog::default(),
            term: expire::Term::default(),
            timers: RefCell::new(ShardTimers::new(id, wheel)),
            leases: RefCell::default(),
            last_renewal: renew::LastRenewal::default(),
            named: named::Named::default(),
            cleanup: Cleanup::default(),
            hands_over: deferred::HandsOver::default(),
            upgrade: level::Upgrade::default(),
            tokens: tokens::Tokens::new(core.token_floor),
            end_log: end_log::EndLog::default(),
            watches,
            freshness: Freshness::default(),
            past,
            gaps: missed_losses::Gaps::default(),
            causes: RefCell::default(),
            audited,
            opened: Notify::default(),
        });
        shard.listen_for_endings();
        shard.listen_for_roll_calls();
        shard.answer_questions_for_deadlines();
        shard
    }

    /// Returns this shard's id.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Returns its Raft group.
    pub fn group(&self) -> &Rc<Group<E>> {
        &self.group
    }

    /// Returns the shard's state as applied on this node.
    pub fn state(&self) -> &Rc<RefCell<State>> {
        &self.state
    }

    /// Handles one request. The answer goes to `to`, now or later.
    pub fn submit(self: &Rc<Self>, request: Request, to: ReplyTo, origin: Origin) {
        if self.stopping.get() {
            return to.error(ErrorCode::SHUTTING_DOWN, self.leader());
        }
        if self.is_hopeless(&request) {
            return self.fail(&to, ErrorCode::NO_QUORUM);
        }
        match request {
            Request::Command(request) => self.command(request, to, origin),
            Request::Renew(request) => self.renew(request, to, origin),
            Request::Get(_)
            | Request::List(_)
            | Request::ListAhead(_)
            | Request::Sessions(_)
            | Request::History(_)
            | Request::Waiters(_)
            | Request::Holds(_)
            | Request::Claim(_)
            | Request::Members(_) => {
                self.read(request, to, origin);
            }
            Request::Abandon(request) => self.abandon(request, to, origin),
            Request::Shorten(request) => self.shorten(request, to, origin),
            Request::AbandonLater(request) => self.abandon_later(request, to, origin),
            Request::Cause(request) => self.cause(request, to, origin),
            Request::Transfer(request) => self.transfer(request, to, origin),
            Request::GroupStep(request) => self.group_step(request, to, origin),
            Request::Backup(request) => self.backup(request, to, origin),
            Request::Access(request) => self.access_request(request, to, origin),
            Request::Hello(_)
            | Request::Status(_)
            | Request::Health
            | Request::Label(_)
            | Request::Load(_)
            | Request::MemberChange(_)
            | Request::Challenge
            | Request::Proved(_)
            | Request::Ping
            | Request::Watch(_)
            | Request::Unwatch(_)
            | Request::WhoAmI => {
                to.error(ErrorCode::UNKNOWN_KIND, NodeId(0));
            }
        }
    }

    /// Refuses new requests from now on.
    pub fn stop(&self) {
        self.stopping.set(true);
    }

    /// Returns whether new requests are refused.
    pub fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// Counts applied commands.
    pub fn counted(&self, commands: usize) {
        self.metrics.add(Counter::CommandsApplied, commands as u64);
    }

    /// Handles the events of one command: answers waiters, and updates the lease table and the quotas.
    pub fn applied(self: &Rc<Self>, events: &[Change]) {
        let count = |outcome: &_, since| {
            count_wait(&self.metrics, outcome, self.clock.now().since(since));
        };
        if self.waits.borrow_mut().applied(events, count) {
            self.group.announce_commit();
        }
        self.follow_leases(events);
        self.follow_usage(events);
    }

    /// Counts the events of several commands, and takes them for the watches.
    pub fn keep(&self, changes: &mut Changes) {
        count_events(&self.metrics, changes);
        if !changes.list.is_empty() && self.is_watched_elsewhere() {
            self.group.announce_commit();
        }
        self.past.borrow_mut().applied(changes, |label| self.count_expired(label));
        self.watches.applied(self.state.borrow().revision(), changes);
    }

    /// Called when the commands of an entry are answered. Sends their events to watchers, who thus
    /// get them after the callers have their replies. Continues hand-overs that they left unfinished.
    pub fn answered(self: &Rc<Self>) {
        self.continue_hand_over();
        if self.level() == Level::V1 && self.leads().is_some() {
            self.upgrade.may_be_due();
        }
        self.follow_quarantine();
        if self.may_have_named_deadlines() {
            self.named.expect();
        }
        self.watches.answered();
    }

    /// Handles a snapshot that replaced the state, so that events were skipped.
    pub fn installed(self: &Rc<Self>) {
        self.metrics.count(Counter::SnapshotsInstalled);
        self.recount_usage();
        self.forget_ended_deadlines();
        self.named.expect();
        drop(E::Rt::spawn(self.resync_waits()));
        self.past.borrow_mut().skipped(self.state.borrow().revision(), self.clock.wall_ms());
        self.gaps.note();
        self.watches.installed(&self.state.borrow());
    }

    /// Returns the number of holds of this shard.
    pub fn holds_len(&self) -> usize {
        self.state.borrow().holds_len()
    }

    /// Returns the number of leases whose TTL this node would refuse as too short. They were opened under
    /// faster timers.
    pub fn unsupported_leases(&self) -> usize {
        self.state.borrow().leases_with_ttl_below(self.ttl_ms_min())
    }

    /// Returns the number of queued acquires of this shard.
    pub fn waiters_len(&self) -> usize {
        self.state.borrow().waiters_len()
    }

    /// Returns the number of requests that wait for a read-index round, for their turn or for another
    /// node: at most `UNDER_WAY_MAX`.
    pub fn under_way_len(&self) -> usize {
        Rc::strong_count(&self.under_way) - 1
    }

    /// Returns the remaining part of a live lease's TTL by the deadlines of this leader; `None` if
    /// this node does not lead.
    pub fn lease_left(&self, lease: LeaseId) -> Option<Duration> {
        self.leads()?;
        let ttl_ms = self.state.borrow().lease(lease)?.ttl_ms();
        let left_ms = self.leases.borrow().remaining_ms(lease, ttl_ms, self.clock.slow_now());
        Some(Duration::from_millis(left_ms.into()))
    }

    /// Returns the node to which to forward a request, if it came from a client and another node
    /// leads. Returns `None` also if this node has just been elected and has not applied the first
    /// entry of its term yet: then no node can answer.
    fn elsewhere(&self, origin: Origin) -> Option<NodeId> {
        let leader = self.known_leader()?;
        (origin == Origin::Client && leader != self.peers.node()).then_some(leader)
    }

    /// Returns the leadership under which this node may answer for the shard.
    fn leads(&self) -> Option<Leadership> {
        let leadership = self.group.leadership()?;
        (self.term.leadership() == Some(leadership)).then_some(leadership)
    }

    /// Returns a place among the waiting requests, freed when dropped; `None` if all are taken.
    fn room(&self) -> Option<Rc<()>> {
        self.room_among(UNDER_WAY_MAX - RENEWALS_RESERVE)
    }

    /// Like `room`, for a renewal.
    fn room_to_renew(&self) -> Option<Rc<()>> {
        self.room_among(UNDER_WAY_MAX)
    }

    /// Like `room`, for any request.
    fn room_for(&self, request: &Request) -> Option<Rc<()>> {
        if is_urgent(request) { self.room_to_renew() } else { self.room() }
    }

    fn room_among(&self, max: usize) -> Option<Rc<()>> {
        (self.under_way_len() < max).then(|| Rc::clone(&self.under_way))
    }

    fn deadline(&self, timeout_ms: u32) -> MonoTime {
        self.clock.now().after(Self::timeout(timeout_ms))
    }

    fn timeout(timeout_ms: u32) -> Duration {
        let timeout_ms = if timeout_ms == 0 { TIMEOUT_MS_DEFAULT } else { timeout_ms };
        Duration::from_millis(u64::from(timeout_ms.min(TIMEOUT_MS_MAX)))
    }
}
