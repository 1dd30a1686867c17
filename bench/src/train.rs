//! The loads on which instrumented nodes record their profile, for profile-guided optimisation.

use std::io;

use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;

use crate::compare::Case;
use crate::growth::holders::Holders;
use crate::load::tasks::Keys;
use crate::load::{Client, Mode, Plan, Target};
use crate::watching;

/// Trains on the default I/O path, on epoll and with encryption. Where `io_uring` is forbidden, the
/// default is epoll too.
pub fn run() -> io::Result<()> {
    process::raise_open_files()?;
    let spec = Spec::default().flag("snapshot-entries", 1_000);
    train("default I/O", spec.clone(), 2_200)?;
    train("epoll", spec.clone().flag("io", "epoll"), 1_000)?;
    train("encryption", spec.secure()?, 1_000)
}

fn train(name: &str, spec: Spec, run_ms: u64) -> io::Result<()> {
    // The sessions are there to be renewed. Their process cannot encrypt.
    let sessions = if spec.keys.is_some() { 0 } else { 2_000 };
    let mut cluster = Cluster::start(spec)?;
    let target = Target::of(&cluster)?;
    let holders = Holders::start(target.leader, sessions)?;
    let steady = Mode::Open { ops_per_s: 10_000.0 };
    let mut operations = 0;
    for (plan, keys) in [
        (Case::Alone.plan(2 * run_ms), Keys::Distinct),
        (Plan { mode: steady, ..Case::Steady.plan(2 * run_ms) }, Keys::Distinct),
        (Case::FewConnections.plan(run_ms), Keys::Distinct),
        (Case::ManyConnections.plan(run_ms), Keys::Distinct),
        (Case::OneKey.plan(run_ms), Keys::One),
    ] {
        operations += target.run(Client::Library, Plan { warm_up_ms: 0, ..plan }, keys)?.operations;
    }
    let watches = watching::Plan {
        changes_per_s: 1_000.0,
        watchers: 20,
        matched: 5,
        per_client: 5,
        run_ms,
        warm_up_ms: 0,
    };
    let events = watching::run(&target.config, watches)?.told.count;
    holders.finish()?;
    println!("trained with {name}: {operations} operations, {events} events of watches");
    if operations == 0 {
        return Err(io::Error::other("the nodes served no operation"));
    }
    // A node writes its profile only when it exits normally.
    for id in cluster.ids() {
        let status = cluster.terminate(id, PATIENCE)?;
        if !status.success() {
            cluster.keep_files();
            return Err(io::Error::other(format!("node {id} ended with {status}")));
        }
    }
    Ok(())
}
