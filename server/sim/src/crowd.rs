//! All clients of a run, and what they observed.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use leasehold_check::watch::Watched;
use leasehold_sim_env::rt::{DomainId, JoinHandle, SimRt, SimWorld};
use openraft_rt::AsyncRuntime;

use crate::client::{Board, Client};
use crate::cluster::Cluster;
use crate::feed::Feed;
use crate::history::History;
use crate::params::draw_rate_ppm;
use crate::reach;
use crate::user::User;
use crate::witness::Witness;

/// Maximum number of watches by one client that speaks the protocol directly.
const WATCHES_MAX: u64 = 2;

/// All clients of a run.
pub(crate) struct Crowd {
    /// The clients' machines.
    pub(crate) domains: Vec<DomainId>,
    tasks: RefCell<Vec<JoinHandle<()>>>,
    /// Set when the faults are over.
    pub(crate) calm: Rc<Cell<bool>>,
    stop: Rc<Cell<bool>>,
    /// The history of the clients that speak the protocol directly.
    pub(crate) history: Rc<History>,
    feeds: Vec<Rc<Feed>>,
    /// The history of the clients that use the library, with who could reach whom.
    pub(crate) followed: Rc<History>,
    users: Vec<Rc<User>>,
}

impl Crowd {
    pub(crate) fn start(cluster: &Rc<Cluster>, clocks_lie: bool) -> Self {
        let mut crowd = Self {
            domains: vec![],
            tasks: RefCell::default(),
            calm: Rc::default(),
            stop: Rc::default(),
            history: Rc::default(),
            feeds: vec![],
            followed: Rc::default(),
            users: vec![],
        };
        let (board, witness) = (Rc::new(Board::default()), Witness::new(cluster, clocks_lie));
        let params = &cluster.params;
        for id in 1..=params.clients {
            crowd.add_client(cluster, &board, &witness, id);
        }
        for id in params.clients + 1..=params.clients + params.users {
            crowd.add_user(cluster, &board, &witness, id);
        }
        let users = crowd.users.clone();
        let record = reach::record(cluster.clone(), crowd.followed.clone(), users);
        drop(SimRt::spawn(record));
        crowd
    }

    fn add_client(
        &mut self,
        cluster: &Rc<Cluster>,
        board: &Rc<Board>,
        witness: &Rc<Witness>,
        id: u64,
    ) {
        let (params, rng) = (&cluster.params, cluster.world.rng());
        let (domain, rate_ppm) = add_machine(&cluster.world, id);
        let watches = rng.below(WATCHES_MAX + 1);
        let feeds: Vec<_> = (0..watches).map(|_| Feed::draw(rng, params, witness, id)).collect();
        self.feeds.extend(feeds.iter().cloned());
        let client = Rc::new(Client {
            id,
            host: cluster.net.host(domain),
            rate_ppm,
            ttl_ms: params.draw_ttl_ms(rng),
            rng: rng.fork(),
            params: *params,
            history: self.history.clone(),
            board: board.clone(),
            witness: witness.clone(),
            known: cluster.directory.clone(),
            reads_ms: rng.chance(400).then(|| 20 + rng.below(300)),
            feeds,
            calm: self.calm.clone(),
            stop: self.stop.clone(),
        });
        self.run(cluster, domain, move || client.clone().run());
    }

    fn add_user(
        &mut self,
        cluster: &Rc<Cluster>,
        board: &Rc<Board>,
        witness: &Rc<Witness>,
        id: u64,
    ) {
        let (params, rng) = (&cluster.params, cluster.world.rng());
        let (domain, rate_ppm) = add_machine(&cluster.world, id);
        let user = Rc::new(User {
            id,
            domain,
            rate_ppm,
            ttl_ms: params.draw_ttl_ms(rng),
            rng: rng.fork(),
            cluster: cluster.clone(),
            history: self.followed.clone(),
            witness: witness.clone(),
            board: board.clone(),
            watches: rng.chance(300),
            watched: RefCell::default(),
            programs: Cell::new(0),
            library: RefCell::default(),
            stop: self.stop.clone(),
        });
        self.users.push(user.clone());
        self.run(cluster, domain, move || user.clone().run());
    }

    fn run<F>(&mut self, cluster: &Cluster, domain: DomainId, start: impl Fn() -> F + 'static)
    where
        F: Future<Output = ()> + 'static,
    {
        self.domains.push(domain);
        let task = SimRt::spawn(supervise(cluster.world.clone(), domain, start));
        self.tasks.borrow_mut().push(task);
    }

    /// Waits until all clients have finished their work and stopped.
    pub(crate) async fn leave(&self) {
        self.stop.set(true);
        for task in self.tasks.take() {
            task.await.expect("the harness lives");
        }
    }

    /// Number of successful calls.
    pub(crate) fn operations(&self) -> u64 {
        self.history.operations() + self.followed.operations()
    }

    /// What the watchers received.
    pub(crate) fn watched(&self) -> Vec<Watched> {
        let mut watched: Vec<_> = self.feeds.iter().flat_map(|feed| feed.lives()).collect();
        watched.extend(self.users.iter().flat_map(|user| user.watched.borrow().clone()));
        watched
    }
}

/// Adds a machine with its own clock.
fn add_machine(world: &SimWorld, id: u64) -> (DomainId, i32) {
    let rate_ppm = draw_rate_ppm(world.rng());
    (world.add_domain(Duration::from_secs(id), rate_ppm), rate_ppm)
}

/// Runs a client. If it is killed, starts a new one after a while.
async fn supervise<F>(world: SimWorld, domain: DomainId, start: impl Fn() -> F)
where
    F: Future<Output = ()> + 'static,
{
    while world.spawn_in(domain, start()).await.is_err() {
        SimRt::sleep(Duration::from_millis(world.rng().below(3_000))).await;
        world.revive(domain);
    }
}
