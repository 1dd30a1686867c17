//! Checks that a cluster serves, and not only that it is safe (G8, G10). Clients ask for much less than the
//! cluster can do, and one event disturbs it. Soon afterwards, each client must get nearly all that it asks
//! for again, and no living holder may have lost its lock.

mod customer;
mod plan;

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::ShardId;
use leasehold_sim_env::disk::SimDiskConfig;
use leasehold_sim_env::rt::{SimRng, SimRt};
use openraft_rt::AsyncRuntime;

use self::customer::Customer;
use self::plan::{Event, Links, Plan};
use crate::cluster::{Cluster, Death};
use crate::coverage::Seen;
use crate::harm::any_but;
use crate::params::Params;
use crate::round::{FOR_GOOD, LOOK_EVERY, Round};

/// One seed in so many of a whole run plays this round.
pub(crate) const EVERY: u64 = 4;
/// How long the clients work before the event.
const BEFORE: Duration = Duration::from_millis(500);
/// How long their requests are judged.
const JUDGED: Duration = Duration::from_secs(1);
const SERVED_PERCENT_MIN: usize = 90;

type Checked<T = ()> = Result<T, String>;

/// Returns what was seen, or the cluster that has gone wrong.
pub(crate) fn round(seed: u64, params: &Params) -> Result<Vec<Seen>, Rc<Cluster>> {
    let seed = seed.rotate_left(16);
    let plan = Plan::draw(&SimRng::new(seed), params);
    Round::play(seed, &plan.params(params), async |round| {
        if let Err(what) = play(round, &plan).await {
            round.cluster.violations.add("service", &format!("{what}; {plan}"));
        }
        vec![Seen::ServiceResumed]
    })
}

async fn play(round: &Round, plan: &Plan) -> Checked {
    let cluster = &round.cluster;
    set_links(cluster, &plan.links);
    set_disks(cluster, &plan.syncs);
    for node in cluster.voters() {
        round.until_ready(node).await;
    }
    let early = if plan.event == Event::Burst { plan.clients / 2 } else { plan.clients };
    let mut customers: Vec<_> = (0..early).map(|id| Customer::start(cluster, plan, id)).collect();
    while !customers.iter().all(|customer| customer.has_begun()) {
        SimRt::sleep(LOOK_EVERY).await;
    }
    SimRt::sleep(BEFORE).await;
    cluster.form().await;

    cluster.timeline.note(format!("SERVICE {plan}"));
    cause(cluster, plan, &mut customers);
    let soon_ns = cluster.world.now_ns() + plan.soon().as_nanos() as u64;
    let judged_ns = soon_ns..soon_ns + JUDGED.as_nanos() as u64;
    SimRt::sleep(plan.soon() + JUDGED + plan.patience()).await;
    for customer in &customers {
        judge(customer, &judged_ns).await?;
    }
    Ok(())
}

fn set_links(cluster: &Cluster, links: &Links) {
    for (&(one, other), &round_trip) in links {
        let [one, other] = [one, other].map(|node| cluster.machine(node).domain);
        let (least, most) = (round_trip * 9 / 20, round_trip / 2);
        cluster.net.set_delay(one, other, least, most);
        cluster.net.set_delay(other, one, least, most);
    }
}

fn set_disks(cluster: &Cluster, syncs: &[Duration]) {
    for (machine, &sync) in cluster.machines().iter().zip(syncs) {
        let config =
            SimDiskConfig { sync_min: sync * 3 / 4, sync_max: sync, ..cluster.params.disk };
        machine.disks.borrow().iter().for_each(|disk| disk.set_config(config));
    }
}

fn cause(cluster: &Rc<Cluster>, plan: &Plan, customers: &mut Vec<Rc<Customer>>) {
    let shard = ShardId(cluster.world.rng().below(cluster.params.shards.into()) as u32);
    let leader = cluster.leader(shard).expect("all shards are formed");
    match &plan.event {
        Event::LeaderMoves => {
            let group = leader.running().expect("it leads").shard(shard).group.clone();
            drop(cluster.world.spawn_in(leader.domain, async move { group.transfer(None).await }));
        }
        Event::LeaderDies => cluster.crash(&leader, Death::Killed, FOR_GOOD),
        Event::LeaderFallsSilent => cluster.crash(&leader, Death::PowerLost, FOR_GOOD),
        Event::FollowerStops => {
            cluster.world.stun(cluster.machine(any_but(cluster, leader.node)).domain, FOR_GOOD);
        }
        Event::Pause(time) => {
            cluster.machines().iter().for_each(|machine| cluster.world.stun(machine.domain, *time));
        }
        Event::Restart(down) => {
            cluster
                .machines()
                .iter()
                .for_each(|machine| cluster.crash(machine, Death::Killed, *down));
        }
        Event::LinksChange(links) => set_links(cluster, links),
        Event::MassDeath => {
            let survivors = customers.len().div_ceil(2);
            customers.drain(survivors..).for_each(|customer| cluster.world.kill(customer.domain));
        }
        Event::Burst => {
            let newcomers = customers.len() as u64..plan.clients;
            customers.extend(newcomers.map(|id| Customer::start(cluster, plan, id)));
        }
    }
}

async fn judge(customer: &Rc<Customer>, judged_ns: &Range<u64>) -> Checked {
    let id = customer.id;
    if !customer.has_kept_its_lock().await {
        return Err(format!("G10: client {id} lives, but has lost its lock"));
    }
    let (asked, served) = customer.count(judged_ns);
    if asked == 0 || 100 * served < SERVED_PERCENT_MIN * asked {
        return Err(format!("G8: client {id} got {served} of {asked} locks in time"));
    }
    Ok(())
}
