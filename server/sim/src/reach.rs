//! Records who can reach whom at each change. G10 makes promises only while a majority can
//! communicate, so its checker must know when that was the case.

use std::rc::Rc;
use std::time::Duration;

use leasehold_check::history::{FaultKind, Host, Reach, Record};
use leasehold_sim_env::rt::SimRt;
use openraft_rt::AsyncRuntime;

use crate::cluster::Cluster;
use crate::history::History;
use crate::user::User;

/// Polling interval. Shorter changes are reported by `Cluster::disturb`.
const LOOK: Duration = Duration::from_millis(5);

/// Records during the whole run.
pub(crate) async fn record(cluster: Rc<Cluster>, history: Rc<History>, users: Vec<Rc<User>>) {
    let (mut before, mut disturbances) = (None, cluster.disturbances());
    loop {
        let present = look(&cluster, &users);
        if before.as_ref() != Some(&present) {
            let at_ns = cluster.world.now_ns();
            history.push(Record::Reach(Reach { at_ns, ..present.clone() }));
            before = Some(present);
        }
        if disturbances != cluster.disturbances() {
            disturbances = cluster.disturbances();
            history.fault(FaultKind::Disturbed, 0);
        }
        SimRt::sleep(LOOK).await;
    }
}

fn look(cluster: &Cluster, users: &[Rc<User>]) -> Reach {
    if cluster.is_in_doubt() {
        return Reach::default();
    }
    let running = |domain| cluster.world.is_running(domain);
    let users = users.iter().filter(|user| running(user.domain) && user.knows_a_voter());
    let users: Vec<_> = users.collect();
    let voters = cluster.voters().into_iter().map(|node| cluster.machine(node));
    let voters: Vec<_> = voters.collect();
    let serves = |machine: &crate::cluster::Machine| {
        running(machine.domain) && machine.is_serving() && !machine.has_lost_log()
    };
    let down = voters.iter().filter(|machine| !serves(machine)).map(|machine| machine.node);
    let nodes = voters.iter().map(|machine| (Host::Node(machine.node), machine.domain));
    let nodes: Vec<_> = nodes.collect();
    let clients = users.iter().map(|user| (Host::Client(user.id as u32), user.domain));
    let mut cuts = Vec::new();
    for (host, domain) in nodes.iter().copied().chain(clients) {
        for (node, at) in nodes.iter().filter(|(node, _)| *node != host) {
            if cluster.net.is_cut(domain, *at) {
                cuts.push((host, *node));
            }
            if matches!(host, Host::Client(_)) && cluster.net.is_cut(*at, domain) {
                cuts.push((*node, host));
            }
        }
    }
    Reach {
        at_ns: 0,
        voters: voters.iter().map(|machine| machine.node).collect(),
        down: down.collect(),
        clients: users.iter().map(|user| user.follower()).collect(),
        cuts,
    }
}
