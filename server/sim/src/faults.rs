//! What goes wrong, when, and for how long: a random schedule drawn from the seed.
//!
//! A run has some kinds of faults and not others, each with a weight of its own: faults that never
//! leave each other room hide what only one of them would show.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use leasehold_sim_env::rt::{DomainId, SimRng, SimRt};
use openraft_rt::AsyncRuntime;

use crate::cluster::Cluster;
use crate::inject::Injector;

/// Time without faults at the beginning.
const PRELUDE: Duration = Duration::from_secs(2);

macro_rules! faults {
    ($($(#[$doc:meta])* $fault:ident: $weight:literal,)*) => {
        /// One kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Fault { $($(#[$doc])* $fault,)* }

        impl Fault {
            pub(crate) const ALL: &[Self] = &[$(Self::$fault),*];
            const WEIGHTS: [(Self, u64); Self::ALL.len()] = [$((Self::$fault, $weight)),*];
        }
    };
}

// All kinds with how often they come compared to others.
faults! {
    Kill: 2,
    KillLeader: 3,
    KillAll: 1,
    /// At any await of the node, in its start too.
    KillBetweenSteps: 5,
    LosePower: 3,
    LosePowerBetweenSteps: 4,
    LosePowerEverywhere: 2,
    Stun: 2,
    StunLeader: 3,
    /// Stunned with a clock that stands still meanwhile.
    FreezeNode: 2,
    Isolate: 2,
    IsolateLeader: 3,
    IsolateLeaderWithClient: 3,
    /// A leader and some clients on one side, for longer than an election and a TTL; in half of the
    /// cases nothing else happens meanwhile.
    SecludeLeader: 6,
    /// A host that answers nothing and resets nothing. This fault and the next three last longer
    /// than an election, mostly without any other fault.
    SilenceHost: 4,
    /// A host that loses its peers, but not its clients.
    LosePeers: 4,
    /// A host that loses its clients, but not its peers.
    LoseClients: 3,
    /// A stopped process.
    StopProcess: 4,
    /// What a leader is told arrives late, what it says does not; one node that does not hear it
    /// may ask for votes.
    LateAcks: 4,
    IsolateAll: 1,
    /// Two sides that share only one node.
    Bridge: 3,
    CutOneWay: 3,
    CutPair: 2,
    /// A follower is cut off until the leader has no log for it any more; clients stay with it.
    LeaveBehind: 3,
    BreakStreams: 2,
    /// A cut, and then all that stood in it is gone.
    LoseStreams: 2,
    /// Streams break at one end, and what was sent arrives seconds later.
    HoldStreams: 4,
    RefuseConnects: 2,
    SlowLink: 2,
    ClogLink: 2,
    /// Reported in another system: slow syncs make leaders change all the time.
    SlowDisk: 3,
    /// EIO in one of the next writes, syncs or makings of files.
    FailDisk: 3,
    /// ENOSPC.
    FillDisk: 2,
    /// A disk is replaced by an empty one.
    WipeDisk: 2,
    Transfer: 3,
    Snapshot: 2,
    ChangeRate: 1,
    StepWall: 1,
    /// A follower restarts from an old image of its disk, while its leaders live on.
    RollBackDisk: 4,
    KillClient: 2,
    StunClient: 2,
    /// These break the clock model (G3): see `Swarm::clocks_lie`.
    FreezeClient: 4,
    JumpNode: 4,
    JumpClient: 4,
}

impl Fault {
    /// True if it breaks the clock model, so that only what no clock decides can hold.
    fn is_lie(self) -> bool {
        matches!(self, Self::FreezeClient | Self::JumpNode | Self::JumpClient)
    }
}

/// The kinds of one run.
#[derive(Clone, Debug)]
pub(crate) struct Swarm {
    /// The first fault, another one for each seed, so that few seeds have all kinds.
    first: Fault,
    weights: Vec<(Fault, u64)>,
    /// Clocks may do what no real one does: G1 and G3 are not judged, everything else is.
    pub(crate) clocks_lie: bool,
}

impl Swarm {
    pub(crate) fn draw(seed: u64, rng: &SimRng) -> Self {
        // The kinds that the usual 40 seeds leave out are frequent.
        let kinds = Fault::ALL.len() as u64;
        let first = Fault::ALL[((seed % kinds + 37) % kinds) as usize];
        let clocks_lie = rng.chance(120) || first.is_lie();
        let share = 250 + rng.below(600);
        let drawn = Fault::WEIGHTS.map(|(fault, weight)| {
            let chosen = rng.chance(share) || fault.is_lie();
            let weight = weight * (1 + rng.below(3));
            (fault, if chosen && (clocks_lie || !fault.is_lie()) { weight } else { 0 })
        });
        let mut weights: Vec<_> = drawn.into_iter().filter(|(_, weight)| *weight > 0).collect();
        if weights.is_empty() {
            weights.push((Fault::KillLeader, 1));
        }
        Self { first, weights, clocks_lie }
    }

    fn choose(&self, rng: &SimRng) -> Fault {
        let total = self.weights.iter().map(|(_, weight)| weight).sum();
        let mut left = rng.below(total);
        for (fault, weight) in &self.weights {
            if left < *weight {
                return *fault;
            }
            left -= weight;
        }
        unreachable!("the weights add up to the total")
    }
}

/// After a time without faults, one host falls silent, and no other fault happens meanwhile. So the
/// promises of G10 are judged in every run.
pub(crate) async fn first_silence(cluster: &Rc<Cluster>, clients: &[DomainId]) {
    SimRt::sleep(PRELUDE).await;
    let injector = Injector::new(cluster, clients, &Rc::default());
    let kinds = [Fault::SilenceHost, Fault::LosePeers, Fault::LoseClients, Fault::StopProcess];
    let fault = kinds[cluster.world.rng().below(4) as usize];
    if injector.inject(fault) {
        cluster.coverage.count(fault);
    }
    SimRt::sleep(injector.calm() + PRELUDE / 2).await;
}

/// Lets faults happen for the length of the storm, then takes all of them back.
pub(crate) async fn storm(cluster: &Rc<Cluster>, clients: &[DomainId], swarm: &Swarm) {
    let world = cluster.world.clone();
    let params = &cluster.params;
    let over = Rc::new(Cell::new(false));
    let injector = Injector::new(cluster, clients, &over);
    let end_ns = world.now_ns() + params.storm.as_nanos() as u64;
    let mut first = Some(swarm.first);
    while world.now_ns() < end_ns {
        let pause_ns = world.rng().below(params.fault_pause_max.as_nanos() as u64 + 1);
        SimRt::sleep(Duration::from_nanos(pause_ns)).await;
        let fault = first.take().unwrap_or_else(|| swarm.choose(world.rng()));
        if injector.inject(fault) {
            cluster.coverage.count(fault);
        }
        SimRt::sleep(injector.calm()).await;
    }
    over.set(true);
    cluster.timeline.note("the storm is over".to_owned());
    cluster.heal_links();
    cluster.net.reset_delays();
    cluster.net.unclog_all();
    for machine in &cluster.machines() {
        cluster.net.refuse(machine.domain, false);
        machine.mend_disk(cluster.params.disk);
    }
}
