//! A client's lease in one shard, or the lease of one hold, renewed on its own connection
//! (`docs/contributing/PROOFS.md#leases`).
//!
//! The client counts each TTL from before it sent the acknowledged renewal, on its own clock and
//! less its margin. While the hold-set version in a reply differs from the known one, it extends
//! nothing and reads its holds first.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::command::Caller;
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{HoldSetVersion, LeaseId, Mode, Secret, ShardId, Token};
use leasehold_protocol::lease::validity;
use leasehold_protocol::outcome::Grant;
use leasehold_protocol::reply::{HeldKey, RenewResult, Reply};
use leasehold_protocol::request::{HoldsRequest, RenewItem, RenewRequest, Request};
use leasehold_server::env::channels::Notify;
use leasehold_sim_env::rt::{SimRt, SimWorld};
use leasehold_testkit::plain;
use openraft_rt::AsyncRuntime;

use crate::client::{Client, Line, TIMEOUT_MS};
use crate::history::Held;

/// No lease has this version, so the holds are read after any reply.
const NOT_KNOWN: HoldSetVersion = HoldSetVersion(u64::MAX);

/// See the module documentation.
pub(crate) struct Session {
    pub(crate) shard: ShardId,
    pub(crate) lease: LeaseId,
    pub(crate) secret: Secret,
    pub(crate) ttl_ms: u32,
    /// Whether it is the lease of one hold, which other clients may end.
    own: bool,
    client: Rc<Client>,
    /// The next acquire's number.
    pub(crate) number: Cell<u64>,
    /// The present holds, as far as the client knows.
    holds: RefCell<Vec<Rc<Held>>>,
    /// Tokens that a reading has shown as forced. A hold is not in `holds` during its downgrade.
    forced: RefCell<Vec<Token>>,
    /// Time at which the last acknowledged renewal (or open) was sent.
    renewed_ns: Cell<u64>,
    sure_until_ns: Cell<u64>,
    version: Cell<HoldSetVersion>,
    dead: Cell<bool>,
    closing: Cell<bool>,
    /// Wakes the renewal task before its next turn.
    hurry: Notify,
    /// Notifies that a renewal was acknowledged, or that the lease is dead.
    news: Notify,
}

impl Session {
    /// Creates a session whose opening was first sent at `sent_ns` and has been acknowledged.
    pub(crate) fn new(
        client: &Rc<Client>,
        (shard, lease): (ShardId, LeaseId),
        secret: Secret,
        ttl_ms: u32,
        sent_ns: u64,
    ) -> Rc<Self> {
        let session = Self {
            shard,
            lease,
            secret,
            ttl_ms,
            own: false,
            client: client.clone(),
            number: Cell::new(1),
            holds: RefCell::default(),
            forced: RefCell::default(),
            renewed_ns: Cell::new(0),
            sure_until_ns: Cell::new(0),
            version: Cell::new(HoldSetVersion(0)),
            dead: Cell::new(false),
            closing: Cell::new(false),
            hurry: Notify::new(),
            news: Notify::new(),
        };
        session.extend(sent_ns);
        Rc::new(session)
    }

    /// Creates the lease of one hold, whose acquire was first sent at `sent_ns`.
    pub(crate) fn of_hold(
        client: &Rc<Client>,
        shard: ShardId,
        grant: &Grant,
        (secret, ttl_ms): (Secret, u32),
        sent_ns: u64,
    ) -> Rc<Self> {
        let session = Self::new(client, (shard, grant.lease), secret, ttl_ms, sent_ns);
        let mut session = Rc::into_inner(session).expect("nobody has it yet");
        session.own = true;
        session.version.set(HoldSetVersion(1));
        Rc::new(session)
    }

    /// Returns the caller of the command with the number `offset` after the present acquire.
    pub(crate) fn caller(&self, offset: u64) -> Caller {
        let number = self.number.get();
        plain::caller(self.lease, self.secret, number + offset, number - 1)
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.dead.get()
    }

    /// Records that the cluster reported the lease as dead.
    pub(crate) fn die(&self) {
        if !self.dead.replace(true) && !self.closing.get() && !self.own {
            self.client.history.lost(self.client.id, self.shard, self.lease);
        }
        self.holds.take().iter().for_each(|held| held.end());
        self.news.notify_all();
        self.hurry.notify_one();
    }

    /// Stops renewing. The holds are not sure any more.
    pub(crate) fn close(&self) {
        self.closing.set(true);
        self.holds.take().iter().for_each(|held| held.end());
        self.hurry.notify_one();
    }

    /// Extends the holds after a renewal, less the margin. The client's clock may run fast.
    fn extend(&self, sent_ns: u64) {
        let lease = (self.shard, self.lease);
        self.client.history.renewed(self.client.id, lease, self.ttl_ms, sent_ns);
        self.client.witness.renewed(lease, self.ttl_ms, sent_ns);
        let local_ns = validity(Duration::from_millis(self.ttl_ms.into())).as_nanos() as i128;
        let true_ns = local_ns * 1_000_000 / (1_000_000 + i128::from(self.client.rate_ppm));
        let until_ns = sent_ns + true_ns as u64;
        self.renewed_ns.set(sent_ns.max(self.renewed_ns.get()));
        self.sure_until_ns.set(until_ns.max(self.sure_until_ns.get()));
        self.holds.borrow().iter().for_each(|held| held.extend(until_ns));
    }

    /// Adopts the version of a grant if the version before it is the known one. Otherwise the holds
    /// must be read before anything is extended: the grant may be an old one, and an earlier
    /// reading does not cover it. Returns whether the grant is known to be current.
    pub(crate) fn granted(&self, grant: &Grant) -> bool {
        if self.version.get() == grant.version_before {
            self.version.set(grant.version_after);
        }
        let known = self.version.get() == grant.version_after;
        if !known {
            self.version.set(NOT_KNOWN);
        }
        known
    }

    /// Adds a hold of this lease. It is sure as long as the lease is, or, if its grant may be an
    /// old one, from the next renewal on.
    pub(crate) fn hold(&self, key: Vec<u8>, token: Token, current: bool) -> Rc<Held> {
        self.hold_in(Mode::EXCLUSIVE, key, token, current)
    }

    pub(crate) fn hold_in(
        &self,
        mode: Mode,
        key: Vec<u8>,
        token: Token,
        current: bool,
    ) -> Rc<Held> {
        let sure_until_ns = if current { self.sure_until_ns.get() } else { 0 };
        let held = Held::new(self.client.id as u32, (key, token, mode), sure_until_ns);
        if self.forced.borrow().contains(&token) {
            held.end();
        }
        self.holds.borrow_mut().push(held.clone());
        self.client.history.holds(&held);
        held
    }

    /// Returns the holds of these keys.
    pub(crate) fn holds_of(&self, keys: &[Vec<u8>]) -> Vec<Rc<Held>> {
        let holds = self.holds.borrow();
        holds.iter().filter(|held| keys.contains(&held.key)).cloned().collect()
    }

    /// Removes a hold that is being released, so that it is not extended any more.
    pub(crate) fn give_back(&self, held: &Rc<Held>) {
        held.end();
        self.holds.borrow_mut().retain(|other| !Rc::ptr_eq(other, held));
    }

    /// Waits until a renewal sent from now on is acknowledged. Returns false if the lease is dead.
    pub(crate) async fn confirmed(&self) -> bool {
        let from_ns = SimWorld::current().now_ns();
        while self.renewed_ns.get() < from_ns && !self.dead.get() && !self.closing.get() {
            self.hurry.notify_one();
            self.news.notified().await;
        }
        !self.dead.get()
    }

    /// Renews until the session ends.
    pub(crate) async fn run(self: Rc<Self>) {
        let client = self.client.clone();
        let mut line = Line::new(&client);
        while !self.dead.get() && !self.closing.get() {
            let third_ms = u64::from(self.ttl_ms) / 3;
            let rest_ms = third_ms - client.rng.below(third_ms / 4);
            let rest = SimRt::sleep(Duration::from_millis(rest_ms));
            SimRt::select2(self.hurry.notified(), rest).await;
            if !self.dead.get() && !self.closing.get() {
                self.renew(&mut line).await;
            }
        }
    }

    /// Renews until there is a definite answer.
    pub(crate) async fn renew(&self, line: &mut Line<'_>) {
        loop {
            let item =
                RenewItem { lease: self.lease, secret: self.secret, version: self.version.get() };
            let request =
                RenewRequest { shard: self.shard, timeout_ms: TIMEOUT_MS, items: vec![item] };
            // The TTL counts from the send of the attempt that was answered.
            let sent_ns = SimWorld::current().now_ns();
            match line.try_once(&Request::Renew(request), None).await {
                Some(Reply::Renewed(reply)) => match self.take(reply.results[0], sent_ns) {
                    Some(true) => return,
                    Some(false) => return self.reread(line).await,
                    None => line.pause().await,
                },
                Some(other) => panic!("a renewal gave {other:?}"),
                None => line.pause().await,
            }
            if self.closing.get() {
                return;
            }
        }
    }

    /// Returns `Some(true)` if the result is definite, `Some(false)` if the version is not the
    /// known one.
    fn take(&self, result: RenewResult, sent_ns: u64) -> Option<bool> {
        match result.error {
            None if result.version == self.version.get() => {
                self.extend(sent_ns);
                self.news.notify_all();
                Some(true)
            }
            None => Some(false),
            Some(ErrorCode::LEASE_DEAD) => {
                self.die();
                Some(true)
            }
            Some(code) if code.class() == ErrorClass::Retryable => None,
            Some(code) => panic!("a renewal gave {code}"),
        }
    }

    async fn reread(&self, line: &mut Line<'_>) {
        let asked_ns = SimWorld::current().now_ns();
        let Self { shard, lease, secret, .. } = *self;
        let request = HoldsRequest { shard, lease, secret, timeout_ms: TIMEOUT_MS };
        let latest = self.client.witness.latest(shard);
        let reply = line.ask(&Request::Holds(request), None).await;
        self.client.witness.holds(latest, &reply);
        match reply {
            Reply::Holds(holds) => {
                let all = self.compare(&holds.holds, asked_ns);
                self.version.set(if all { holds.version } else { NOT_KNOWN });
                self.hurry.notify_one();
            }
            Reply::Error(error) if error.code == ErrorCode::LEASE_DEAD => self.die(),
            other => panic!("a reading of holds gave {other:?}"),
        }
    }

    /// Stops extending the holds that the lease no longer has or that are forced. The reply does
    /// not cover holds that were granted after the request; returns false if there are any.
    fn compare(&self, present: &[HeldKey], asked_ns: u64) -> bool {
        self.forced.borrow_mut().extend(present.iter().filter(|it| it.forced).map(|it| it.token));
        let mut all = true;
        self.holds.borrow_mut().retain(|held| {
            let kept = present.iter().find(|other| other.token == held.token);
            let goes_on = kept.map_or(held.told_ns >= asked_ns, |kept| !kept.forced);
            all &= kept.is_some() || !goes_on;
            if !goes_on {
                held.end();
            }
            goes_on
        });
        all
    }
}
