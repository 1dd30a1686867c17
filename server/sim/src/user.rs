//! Users of the real client library: programs that lock, share, take permits, wait, campaign, read
//! and watch, on their own kinds of keys (`MODE_KEYS`).
//!
//! What the library reports is recorded and compared with what the nodes applied: holds while they
//! are valid, tokens, losses, the ends of waits, and errors. At the end, the library and the nodes
//! must agree on what is held (`account`). G10 is judged by these clients' answers and their times.

mod account;
mod beliefs;
mod turn;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::time::Duration;

use leasehold::Config;
use leasehold::sans_io::ClientCore;
use leasehold::watch::WatchItem;
use leasehold_check::history::Follower;
use leasehold_check::watch::Watched;
use leasehold_protocol::ids::{Secret, ShardId};
use leasehold_sim_env::rt::{DomainId, SimRng, SimRt, SimWorld};
use openraft_rt::AsyncRuntime;

pub(crate) use self::beliefs::Beliefs;
use crate::client::{Board, MODE_KEYS};
use crate::cluster::Cluster;
use crate::history::History;
use crate::library::Library;
use crate::node::client_addr;
use crate::witness::Witness;

/// Prefix of the session labels of these clients, and of no others.
pub(crate) const LABEL: &str = "user ";

/// Maximum number of tasks of one program that share its session.
const TASKS_MAX: u64 = 3;

/// After the clients have stopped and the faults are over, a watcher must have received all events
/// within this time.
const TOLD_LIMIT: Duration = Duration::from_secs(30);

/// A machine that runs such a program, and restarts it after each death.
pub(crate) struct User {
    pub(crate) id: u64,
    pub(crate) domain: DomainId,
    pub(crate) rate_ppm: i32,
    pub(crate) ttl_ms: u32,
    pub(crate) rng: SimRng,
    pub(crate) cluster: Rc<Cluster>,
    pub(crate) history: Rc<History>,
    pub(crate) witness: Rc<Witness>,
    pub(crate) board: Rc<Board>,
    /// Whether the program also watches.
    pub(crate) watches: bool,
    /// What the watches received, one record per program.
    pub(crate) watched: RefCell<Vec<Watched>>,
    pub(crate) programs: Cell<u64>,
    /// Of the present program.
    pub(crate) library: RefCell<Weak<Library>>,
    /// Set when no new locks may be taken.
    pub(crate) stop: Rc<Cell<bool>>,
}

/// One run of such a program.
struct Program {
    user: Rc<User>,
    library: Rc<Library>,
    session: u64,
    label: String,
}

impl User {
    pub(crate) async fn run(self: Rc<Self>) {
        let program = Rc::new(self.begin().await);
        let watcher = self.watches.then(|| SimRt::spawn(program.clone().watch()));
        let tasks = 1 + self.rng.below(TASKS_MAX);
        let tasks: Vec<_> = (0..tasks).map(|_| SimRt::spawn(program.clone().work())).collect();
        for task in tasks.into_iter().chain(watcher) {
            // If the task was killed, so was this one.
            let _ = task.await;
        }
        program.account().await;
        // Some programs end without releasing anything.
        if self.rng.chance(600) {
            let session = program.session;
            let closed = program.library.ask(|core, now_ns| {
                core.close_session(now_ns, session);
                Ok(session)
            });
            if let Err(failure) = closed.await {
                self.witness.broken("library", &format!("{}: close: {failure}", program.label));
            }
        }
        program.library.end();
    }

    /// This machine as the checker of G10 sees it.
    pub(crate) fn follower(&self) -> Follower {
        Follower { client: self.id as u32, ttl_ms: self.ttl_ms }
    }

    /// Whether the program can find the cluster: it knows the address of a present voter. If all
    /// voters were replaced while it was cut off, it does not.
    pub(crate) fn knows_a_voter(&self) -> bool {
        let library = self.library.borrow().upgrade();
        let knows = |voter: u64| library.as_ref().is_some_and(|it| it.knows(&client_addr(voter)));
        self.cluster.voters().into_iter().any(knows)
    }

    /// Connects as `Client::connect` does, and opens a session.
    async fn begin(self: &Rc<Self>) -> Program {
        self.programs.set(self.programs.get() + 1);
        let label = format!("{LABEL}{}.{}", self.id, self.programs.get());
        let known = self.cluster.directory.borrow().clone();
        let beliefs = Beliefs::new(self.id, self.rate_ppm, &self.history, &self.witness);
        let host = self.cluster.net.host(self.domain);
        let library = Library::start(&config(&known), self.rng.next(), host, beliefs);
        self.library.replace(Rc::downgrade(&library));
        while library.ask(ClientCore::connect).await.is_err() {
            SimRt::sleep(Duration::from_millis(self.rng.below(100))).await;
        }
        let (ttl_ms, secret) = (self.ttl_ms, Secret([self.id as u8; 16]));
        let session =
            library.enter(|core, now_ns| core.open_session(now_ns, ttl_ms, label.clone(), secret));
        let session = session.expect("the TTL and the label are in range");
        Program { user: self.clone(), library, session, label }
    }
}

/// A configuration with the library's default time-outs.
pub(crate) fn config(known: &BTreeSet<u64>) -> Config {
    let endpoints: Vec<_> = known.iter().map(|node| client_addr(*node)).collect();
    let config = Config::new(&endpoints.join(",")).expect("nodes have addresses");
    config.access_token(crate::node::TOKEN).expect("it is short")
}

impl Program {
    /// One task of the program.
    async fn work(self: Rc<Self>) {
        while !self.user.stop.get() {
            self.turn().await;
            SimRt::sleep(Duration::from_millis(self.user.rng.below(40))).await;
        }
    }

    /// Watches all keys of these kinds until it has received everything that happened before the
    /// clients stopped.
    async fn watch(self: Rc<Self>) {
        let watch = self.library.enter(|core, now_ns| core.watch(now_ns, MODE_KEYS));
        let watch = watch.expect("it is the first one");
        let (name, key) = (format!("{}'s watch", self.label), MODE_KEYS.to_vec());
        let told = Watched { name, prefix: true, key, after: [].into(), items: vec![] };
        let life = self.user.watched.borrow().len();
        self.user.watched.borrow_mut().push(told);
        let mut end = None;
        loop {
            while let Some(item) = self.library.enter(|core, now_ns| core.take_item(now_ns, watch))
            {
                match item {
                    Ok(item) => self.user.watched.borrow_mut()[life].items.push(item),
                    Err(failure) => {
                        let what = format!("{}: a watch ended: {failure}", self.label);
                        return self.user.witness.broken("G6", &what);
                    }
                }
            }
            if self.user.stop.get() {
                let now_ns = SimWorld::current().now_ns();
                let (due_ns, revisions) = end
                    .get_or_insert_with(|| (now_ns + TOLD_LIMIT.as_nanos() as u64, self.latest()));
                let Some(missing) = self.untold(life, revisions) else { return };
                if !self.user.knows_a_voter() {
                    return;
                }
                if now_ns > *due_ns {
                    let lives = self.user.watched.borrow();
                    let last: Vec<_> = lives[life].items.iter().rev().take(3).collect();
                    let what = format!("{}: told {last:?}, not up to {missing:?}", self.label);
                    return self.user.witness.broken("G6", &what);
                }
            }
            let look = SimRt::sleep(Duration::from_millis(300));
            SimRt::select2(self.library.watched.notified(), look).await;
        }
    }

    /// The current revisions.
    fn latest(&self) -> Vec<(ShardId, u64)> {
        let shards = self.user.cluster.shards();
        shards.map(|shard| (shard, self.user.witness.latest(shard))).collect()
    }

    /// One of these revisions up to which the watcher has not received everything yet.
    fn untold(&self, life: usize, revisions: &[(ShardId, u64)]) -> Option<(ShardId, u64)> {
        let lives = self.user.watched.borrow();
        revisions.iter().copied().find(|(shard, latest)| {
            let told = lives[life].items.iter().rev().find_map(|item| match item {
                WatchItem::Change { shard: of, revision, .. }
                | WatchItem::Progress { shard: of, revision }
                | WatchItem::State { shard: of, revision, last: true, .. }
                    if of == shard =>
                {
                    Some(revision.0)
                }
                _ => None,
            });
            told.unwrap_or(0) < *latest
        })
    }
}
