//! A program on a machine of its own, with the library's core. It keeps one lock, and takes and releases
//! further ones at a steady rate, whether or not the earlier ones are answered.

use std::cell::{OnceCell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use leasehold::Error;
use leasehold::sans_io::{Acquire, Answer, ClientCore, Hold};
use leasehold_protocol::ids::Mode;
use leasehold_server::env::Clock as _;
use leasehold_sim_env::rt::{DomainId, SimClock, SimRt};
use openraft_rt::AsyncRuntime;

use super::plan::Plan;
use crate::cluster::Cluster;
use crate::library::Library;
use crate::params::draw_rate_ppm;
use crate::round::SECRET;
use crate::user::{Beliefs, config};
use crate::witness::Witness;

pub(super) struct Customer {
    pub(super) id: u64,
    pub(super) domain: DomainId,
    cluster: Rc<Cluster>,
    patience: Duration,
    kept: OnceCell<Hold>,
    demands: RefCell<Vec<Demand>>,
}

/// One lock that the program has asked for.
struct Demand {
    asked_ns: u64,
    is_served_in_time: bool,
}

impl Customer {
    pub(super) fn start(cluster: &Rc<Cluster>, plan: &Plan, id: u64) -> Rc<Self> {
        let world = &cluster.world;
        let domain = world.add_domain(Duration::from_secs(1), draw_rate_ppm(world.rng()));
        let customer = Rc::new(Self {
            id,
            domain,
            cluster: Rc::clone(cluster),
            patience: plan.patience(),
            kept: OnceCell::new(),
            demands: RefCell::default(),
        });
        let work = Rc::clone(&customer).work(plan.ttl(), plan.interval());
        let cluster = Rc::clone(cluster);
        drop(world.spawn_in(domain, async move {
            if let Err(error) = work.await {
                cluster.violations.add("service", &format!("client {id} cannot begin: {error}"));
            }
        }));
        customer
    }

    pub(super) fn has_begun(&self) -> bool {
        self.kept.get().is_some()
    }

    pub(super) async fn has_kept_its_lock(&self) -> bool {
        let Some(hold) = self.kept.get().cloned() else { return false };
        // Only the program's own clock can tell.
        let is_valid = async move { !hold.remaining(SimClock.now().0).is_zero() };
        self.cluster.world.spawn_in(self.domain, is_valid).await.expect("it lives")
    }

    /// Returns how many locks it has asked for in a period, and how many of those were served in time.
    pub(super) fn count(&self, period_ns: &Range<u64>) -> (usize, usize) {
        let demands = self.demands.borrow();
        let asked = || demands.iter().filter(|demand| period_ns.contains(&demand.asked_ns));
        (asked().count(), asked().filter(|demand| demand.is_served_in_time).count())
    }

    async fn work(self: Rc<Self>, ttl: Duration, interval: Duration) -> Result<(), Error> {
        let (cluster, world) = (&self.cluster, &self.cluster.world);
        let beliefs = Beliefs::new(0, 0, &Rc::default(), &Witness::new(cluster, false));
        let host = cluster.net.host(self.domain);
        let library = Library::start(&config(&cluster.voters()), world.rng().next(), host, beliefs);
        library.ask(ClientCore::connect).await?;
        let (ttl_ms, label) = (ttl.as_millis() as u32, format!("job@host:{}", self.id));
        let session =
            library.enter(|core, now_ns| core.open_session(now_ns, ttl_ms, label, SECRET))?;
        let (_, hold) = lock(&library, session, format!("kept/{}", self.id)).await?;
        self.kept.get_or_init(|| hold);
        // The clients are not in step.
        let interval_ns = interval.as_nanos() as u64;
        let mut due_ns = world.now_ns() + world.rng().below(interval_ns);
        loop {
            SimRt::sleep(Duration::from_nanos(due_ns.saturating_sub(world.now_ns()))).await;
            drop(SimRt::spawn(Rc::clone(&self).lock_once(Rc::clone(&library), session)));
            due_ns += interval_ns;
        }
    }

    async fn lock_once(self: Rc<Self>, library: Rc<Library>, session: u64) -> Result<(), Error> {
        let (number, asked_ns) = (self.demands.borrow().len(), self.cluster.world.now_ns());
        self.demands.borrow_mut().push(Demand { asked_ns, is_served_in_time: false });
        let (acquire, _) = lock(&library, session, format!("{}/{number}", self.id)).await?;
        library.ask(|core, now_ns| core.release(now_ns, acquire)).await?;
        let took = Duration::from_nanos(self.cluster.world.now_ns() - asked_ns);
        self.demands.borrow_mut()[number].is_served_in_time = took <= self.patience;
        Ok(())
    }
}

/// Returns the id of the acquire, and its hold.
async fn lock(library: &Rc<Library>, session: u64, key: String) -> Result<(u64, Hold), Error> {
    let acquire = Acquire {
        session,
        keys: vec![key.into_bytes()],
        mode: Mode::EXCLUSIVE,
        limit: 0,
        reentrant: false,
        delay_ms: 0,
        value: Vec::new(),
        wait: None,
    };
    let (id, ended) = library.begin(|core, now_ns| core.acquire(now_ns, acquire))?;
    match ended.await.expect("every acquire ends")? {
        Answer::Held(hold) => Ok((id, hold)),
        other => panic!("an acquire gave {other:?}"),
    }
}
