//! One run: form the cluster, let clients work through a storm of faults, let everything heal,
//! and check.

use std::ops::Range;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use leasehold_check::history::FaultKind;
use leasehold_check::{self as check, Report, Verdict};
use leasehold_core::invariants;
use leasehold_server::raft::GroupStatus;
use leasehold_sim_env::rt::{JoinHandle, SimRng, SimRt};
use openraft_rt::AsyncRuntime;

use crate::bridge;
use crate::cluster::{Cluster, Machine};
use crate::coverage::Seen;
use crate::crowd::Crowd;
use crate::faults::{Swarm, first_silence, storm};
use crate::image::Image;
use crate::judge::{self, SERVED_MIN};
use crate::keeper::Keeper;
use crate::logs::{self, Logs};
use crate::node::{Hosted, Node};
use crate::operator::Operator;
use crate::params::{Hardware, Params};
use crate::restore::restore;
use crate::revoker::Revoker;
use crate::{go_ahead, handover, rejoin, service, sickness, takeover, wake};

/// One seed in so many has a greedy client during its faults.
const GREEDY_EVERY: u64 = 3;
/// Within this, after all faults are taken back, everything must work again.
const HEAL_LIMIT: Duration = Duration::from_mins(1);
/// The same on slow hardware, where changes of the members take many slow steps.
const HEAL_LIMIT_SLOW: Duration = Duration::from_mins(4);

/// An operator and its task.
type Working = (Rc<Operator>, JoinHandle<()>);

/// The operators of a run.
struct Operators {
    operator: Option<Working>,
    keeper: Option<Rc<Keeper>>,
    revoker: Option<(Rc<Revoker>, JoinHandle<()>)>,
}

pub(crate) fn run_seed(seed: u64) -> ExitCode {
    let rng = SimRng::new(seed);
    let (params, swarm) = (Params::draw(seed, &rng), Swarm::draw(seed, &rng));
    let scripted = || -> Result<_, Rc<Cluster>> {
        Ok([
            takeover::round(seed, &params)?,
            go_ahead::rounds(seed, &params)?,
            rejoin::round(seed, &params)?,
            if seed.is_multiple_of(service::EVERY) {
                service::round(seed, &params)?
            } else {
                vec![]
            },
        ]
        .concat())
    };
    let seen = match scripted() {
        Ok(seen) => seen,
        Err(cluster) => return report_violations(seed, &cluster),
    };
    let mut rt = SimRt::with_config(seed, params.world);
    let world = rt.world().clone();
    let (cluster, crowd, reports) = rt.block_on(async {
        let cluster = Cluster::start(&world, &params);
        cluster.form().await;
        let logs = Rc::new(Logs::default());
        drop(SimRt::spawn(logs::watch(cluster.clone(), logs.clone())));
        // An idle cluster costs little to simulate, and its hung disks are the hardest to notice.
        handover::episode(&cluster, seed).await;
        let crowd = Crowd::start(&cluster, swarm.clocks_lie);
        sickness::episode(&cluster, seed).await;
        handover::episode(&cluster, seed).await;
        first_silence(&cluster, &crowd.domains).await;
        let operators = start_operators(&cluster);
        let keeper = operators.keeper.clone();
        let greedy = async {
            if seed.is_multiple_of(GREEDY_EVERY) {
                crate::greedy::run(cluster.clone()).await;
            }
            std::future::pending::<()>().await;
        };
        SimRt::select2(storm(&cluster, &crowd.domains, &swarm), greedy).await;
        crowd.history.fault(FaultKind::Healed, 0);
        heal(&cluster, &crowd, operators).await;
        logs.look(&cluster);
        cluster.coverage.add(Figure::CommittedEntries, logs.committed());
        cluster.coverage.add(Seen::MajorityCompared, logs.majorities());
        cluster.coverage.add(Seen::VoteCompared, logs.votes());
        judge::look(&cluster, &crowd.history);
        let reports = judge::judge(&cluster, &crowd, swarm.clocks_lie);
        wake::tell(&cluster).await;
        if let Some(contents) = keeper.and_then(|keeper| keeper.stop()) {
            restore(&cluster, &contents).await;
        }
        (cluster, crowd, reports)
    });
    seen.into_iter().for_each(|seen| cluster.coverage.count(seen));
    count(&cluster, &crowd);
    report(seed, &cluster, &crowd, &swarm, &reports)
}

/// Plays only the round of `service`, for each seed.
pub(crate) fn run_service(seeds: Range<u64>) -> ExitCode {
    let mut failed = Vec::new();
    for seed in seeds {
        if let Err(cluster) = service::round(seed, &Params::draw(seed, &SimRng::new(seed))) {
            print_violations(seed, &cluster);
            failed.push(seed);
        }
    }
    println!("failed: {failed:?}");
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

fn start_operators(cluster: &Rc<Cluster>) -> Operators {
    let params = &cluster.params;
    let operator = params.operates.then(|| Operator::new(cluster));
    let operator = operator.map(|operator| (operator.clone(), SimRt::spawn(operator.run())));
    let keeper = params.backs_up.then(|| Keeper::new(cluster));
    if let Some(keeper) = &keeper {
        drop(SimRt::spawn(keeper.clone().run()));
    }
    Operators { operator, keeper, revoker: params.restricted.then(|| Revoker::start(cluster)) }
}

/// G8: without faults the cluster serves, all clients come to their end and all nodes agree.
async fn heal(cluster: &Rc<Cluster>, crowd: &Crowd, operators: Operators) {
    crowd.calm.set(true);
    let healed = async {
        for shard in judge::used_shards(cluster) {
            let before = crowd.history.granted(shard);
            while crowd.history.granted(shard) < before + SERVED_MIN {
                SimRt::sleep(Duration::from_millis(5)).await;
            }
        }
        cluster.timeline.note("every shard served since the storm".to_owned());
        if let Some((operator, task)) = operators.operator {
            settle(cluster, &operator, task).await;
        }
        if let Some((revoker, task)) = operators.revoker {
            revoker.stop();
            task.await.expect("the harness lives");
        }
        bridge::serve(cluster, &crowd.history).await;
        crowd.leave().await;
        while !cluster.agrees() {
            SimRt::sleep(Duration::from_millis(5)).await;
        }
    };
    let is_fast = cluster.params.hardware == Hardware::Fast;
    let limit = if is_fast { HEAL_LIMIT } else { HEAL_LIMIT_SLOW };
    if SimRt::timeout(limit, healed).await.is_err() {
        let nodes: Vec<_> = cluster.machines().iter().map(|machine| look(machine)).collect();
        cluster.violations.add("G8", &format!("not healed after {limit:?}: {nodes:?}"));
    }
    for machine in &cluster.machines() {
        inspect(cluster, machine);
    }
}

/// The change of the members that is under way comes to its end, and they are what was asked for.
async fn settle(cluster: &Cluster, operator: &Operator, task: JoinHandle<()>) {
    if operator.misses_a_node() {
        cluster.coverage.count(Seen::ServedWithoutNew);
    }
    operator.settle();
    task.await.expect("the harness lives");
    while !cluster.is_settled() {
        SimRt::sleep(Duration::from_millis(5)).await;
    }
    operator.judge().await;
    cluster.timeline.note("the members are settled".to_owned());
}

fn look(machine: &Machine) -> String {
    let status = |hosted: &Hosted| {
        let GroupStatus { role, term, leader, last_index, applied_index, .. } =
            hosted.group.status();
        let voters = hosted.group.membership().voters;
        let voters: Vec<Vec<u64>> =
            voters.iter().map(|set| set.iter().map(|node| node.0).collect()).collect();
        format!("{role:?} {term} of {leader:?} {applied_index}/{last_index}, voters {voters:?}")
    };
    let shards = |node: Rc<Node>| node.shards.iter().map(status).collect::<Vec<_>>();
    format!("node {}: {:?}", machine.node, machine.running().map(shards))
}

/// What must be so of a node at the end.
fn inspect(cluster: &Cluster, machine: &Machine) {
    if machine.outlives_its_disk() {
        let what = format!("node {} goes on after its disk failed", machine.node);
        cluster.violations.add("G5", &what);
    }
    let Some(node) = machine.running() else { return };
    for shard in &node.shards {
        let name = format!("node {}, shard {}", machine.node, shard.id);
        if let Err(what) = invariants::check(&shard.state.borrow()) {
            cluster.violations.add("state", &format!("{name}: {what}"));
        }
        let follows = shard.group.has_met_leader() && shard.group.has_majority();
        if machine.image.get() != Image::Current && follows {
            cluster.violations.add("G5", &format!("{name} was rolled back and takes part"));
        }
        // A wiped member hears of nothing and decides nothing.
        if machine.is_wiped() && shard.group.status().last_index > 0 {
            cluster.violations.add("G5", &format!("{name} was wiped and takes part"));
        }
    }
}

fn count(cluster: &Cluster, crowd: &Crowd) {
    let (coverage, history) = (&cluster.coverage, &crowd.history);
    coverage.add(Seen::Retry, history.retries.get());
    coverage.add(Seen::UnknownOutcome, history.unknown.get());
    coverage.add(Seen::SessionLost, history.lost.get());
    coverage.add(Seen::LeaseExpired, cluster.ledger.expiries());
    coverage.add(Seen::Cancel, judge::cancels(&history.records(vec![])));
    coverage.count(match cluster.params.nodes {
        1 => Seen::OneNode,
        3 => Seen::ThreeNodes,
        _ => Seen::FiveNodes,
    });
    match cluster.params.hardware {
        Hardware::Fast => {}
        Hardware::SlowDisks => coverage.count(Seen::SlowDisks),
        Hardware::SlowLinks => coverage.count(Seen::SlowLinks),
    }
    coverage.add(Seen::SeveralShards, u64::from(cluster.params.shards > 1));
    coverage.add(Seen::TwoCores, u64::from(cluster.params.shards > 1 && cluster.params.cores > 1));
    coverage.add(Seen::Permissions, u64::from(cluster.params.restricted));
    coverage.add(Figure::SimulatedMs, cluster.world.now_ns() / 1_000_000);
    coverage.add(Figure::Operations, crowd.operations());
}

/// Figures that are no faults and need not be there.
#[derive(Clone, Copy, Debug)]
enum Figure {
    SimulatedMs,
    Operations,
    /// Entries whose place in all logs was compared.
    CommittedEntries,
}

fn report(
    seed: u64,
    cluster: &Cluster,
    crowd: &Crowd,
    swarm: &Swarm,
    reports: &[Report],
) -> ExitCode {
    let (world, params) = (&cluster.world, &cluster.params);
    let boots: u64 = cluster.machines().iter().map(|machine| machine.boots()).sum();
    println!(
        "seed {seed}: hash {:016x}  {} nodes, {} shards, {} clients, {:.1} s simulated, {} polls, \
         {} operations, {boots} boots, {} faults{}",
        world.hash(),
        params.nodes,
        params.shards,
        params.clients + params.users,
        world.now_ns() as f64 / 1e9,
        world.polls(),
        crowd.operations(),
        cluster.coverage.faults(),
        if swarm.clocks_lie { "; clocks lied: nothing is concluded from TTLs" } else { "" },
    );
    println!("{}", cluster.coverage.line());
    for report in reports.iter().filter(|report| report.violations_total > 0) {
        for text in &report.violations {
            cluster.violations.add(report.guarantee, text);
        }
    }
    if cluster.violations.list().is_empty() {
        if check::worst(reports) == Verdict::Ok {
            return ExitCode::SUCCESS;
        }
        print!("seed {seed}: INVALID\n{}", check::text(reports));
        return ExitCode::from(2);
    }
    report_violations(seed, cluster)
}

fn report_violations(seed: u64, cluster: &Cluster) -> ExitCode {
    print_violations(seed, cluster);
    println!("again: make sim SEED={seed}");
    ExitCode::from(1)
}

fn print_violations(seed: u64, cluster: &Cluster) {
    let violations = cluster.violations.list();
    for violation in &violations {
        println!("seed {seed}: VIOLATION of {violation}");
    }
    cluster.timeline.show(seed, &cluster.ledger, &violations);
}
