//! The loads on which instrumented nodes record their profile, for profile-guided optimisation.

use std::io;
use std::time::Duration;

use leasehold_harness::cluster::PATIENCE;
use leasehold_workload::{Crowd, Step};

use super::holders;
use super::loads::Load;
use crate::figures::RATE;
use crate::run::{Case, Role, measure};
use crate::stage::{Build, Setting, Stage};
use crate::systems::System;

/// Trains on the default I/O path, on epoll and with encryption. Where `io_uring` is forbidden, the
/// default is epoll too.
pub fn run() -> io::Result<()> {
    train(System::Library, Duration::from_millis(2_200))?;
    train(System::Epoll, Duration::from_secs(1))?;
    train(System::Encrypted, Duration::from_secs(1))
}

fn train(system: System, time: Duration) -> io::Result<()> {
    let setting =
        Setting { nodes: 3, flag: Some(("snapshot-entries", 1_000)), ..Setting::default() };
    let mut stage = Stage::start(system, &setting, &Build::default())?;
    // These sessions are there to be renewed.
    let holders = stage.admit(Role::Holders, holders::many(2_000), false)?;
    let long = [Load::Alone, Load::Steady].map(|load| load.case(2 * time));
    let short =
        [Load::FewConnections, Load::ManyConnections, Load::OneKey].map(|load| load.case(time));
    // Code that never runs here is optimised for size.
    let crowds = vec![(Role::Busy, Crowd::of(1).closed(2, Step::List))];
    let lists = Case { name: "listings".to_owned(), crowds, steady: 2 * time, ..Case::default() };
    let others = [holders::watches(1_000, 20, 5, time), lists];
    for case in long.into_iter().chain(short).chain(others) {
        let case = Case { warm_up: Duration::ZERO, after: Duration::ZERO, ..case };
        let rate = (RATE.of)(&measure(&case, &mut stage, &[])?);
        println!("trained {}, {}: {rate:.0} a second", system.name(), case.name);
        if rate == 0.0 {
            return Err(io::Error::other("the nodes served no operation"));
        }
    }
    drop(holders);
    // A node writes its profile only when it exits normally.
    let cluster = stage.nodes.cluster()?;
    for id in cluster.ids() {
        let status = cluster.terminate(id, PATIENCE)?;
        if !status.success() {
            cluster.keep_files();
            return Err(io::Error::other(format!("node {id} ended with {status}")));
        }
    }
    Ok(())
}
