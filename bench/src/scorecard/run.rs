//! Runs one scenario once, on a new cluster of one version.
//!
//! The nodes share the first processor with their links and disks, and all programs the last.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use leasehold::Client;
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::runtime;
use leasehold_protocol::ids::ShardId;
use leasehold_workload::{Report, Role};
use rustix::process::Signal;

use super::Version;
use super::figures::Figures;
use super::program::Program;
use super::scenario::{Event, Scenario};
use super::stage::Stage;
use crate::apart::Apart;

/// The time in which the load settles, and which is not measured.
const WARM_UP: Duration = Duration::from_millis(200);
const BEFORE_EVENT: Duration = Duration::from_millis(700);
/// The time in which a flood fills the nodes.
const FLOOD_TIME: Duration = Duration::from_secs(3);
/// An administrator who gets no answer counts with this time.
const ADMIN_PATIENCE: Duration = Duration::from_secs(1);

/// A cluster, and the programs that only an event needs.
struct Run<'a> {
    version: &'a Version,
    doomed: Option<Program>,
    /// It is measured from the event on.
    visitor: Option<Program>,
    apart: Apart,
    stage: Stage,
}

pub(super) fn measure(scenario: Scenario, version: &Version) -> io::Result<Figures> {
    let apart = Apart::new()?;
    let stage = apart.beside_nodes(|| Stage::start(scenario, version))?;
    let mut run = Run { version, doomed: None, visitor: None, apart, stage };
    match scenario.event {
        Event::MassDeath => run.doomed = Some(run.start(Role::Doomed)?),
        Event::LargeClose => run.visitor = Some(run.start(Role::Closer)?),
        _ => {}
    }
    let mut programs = [run.start(Role::Light)?, run.start(scenario.crowd.role())?];
    let warmed_up = Deadline::after(WARM_UP);
    let leader = run.stage.cluster.wait_leader(0, PATIENCE)?;
    sleep(warmed_up.left());
    if let Some(flood) = scenario.flood() {
        run.visitor = Some(run.start(flood)?);
        sleep(FLOOD_TIME);
    }

    let began_ns = now_ns();
    let elapsed = || Duration::from_nanos(now_ns() - began_ns);
    programs.iter_mut().try_for_each(Program::signal)?;
    sleep(BEFORE_EVENT);
    let event_at = elapsed();
    let end = Deadline::after(scenario.time_after_event());
    run.cause(scenario.event, leader)?;
    run.visitor.iter_mut().try_for_each(Program::signal)?;
    sleep(end.left());
    let admin = run.time_administrator()?;
    programs.iter_mut().chain(&mut run.visitor).try_for_each(Program::signal)?;
    let after = event_at..elapsed();

    let [light, crowd] = programs.map(Program::report);
    let visitor = run.visitor.take().map_or(Ok(Report::default()), Program::report)?;
    let mut figures = Figures::of(&light?, &crowd?, &after, admin);
    figures.add_visitor(&visitor);
    Ok(figures)
}

impl Run<'_> {
    fn start(&self, role: Role) -> io::Result<Program> {
        Program::start(role, &self.stage, self.version)
    }

    fn cause(&mut self, event: Event, leader: u64) -> io::Result<()> {
        let pause = self.stage.scenario.pause();
        let cluster = &mut self.stage.cluster;
        match event {
            Event::None | Event::LargeClose => {}
            Event::LeaderMoves => self.move_leader()?,
            Event::LeaderDies => cluster.kill(leader)?,
            Event::FollowerStops => {
                let follower = cluster.ids().find(|id| *id != leader).expect("there are three");
                cluster.signal(follower, Signal::STOP)?;
            }
            Event::Pause => {
                cluster.ids().try_for_each(|id| cluster.signal(id, Signal::STOP))?;
                sleep(pause);
                cluster.ids().try_for_each(|id| cluster.signal(id, Signal::CONT))?;
            }
            Event::Restart | Event::FullRestart => {
                cluster.kill_all()?;
                self.apart.beside_nodes(|| cluster.ids().try_for_each(|id| cluster.spawn(id)))?;
            }
            Event::MassDeath => self.doomed = None,
            Event::Burst => self.visitor = Some(self.start(Role::Newcomers)?),
        }
        Ok(())
    }

    /// Asks for the health, because the status would wait for the nodes that the event has stopped.
    fn time_administrator(&self) -> io::Result<Duration> {
        let config = self.stage.operator()?;
        let ask = async { Client::with_config(config).await?.admin().health().await };
        let timed = async {
            let began_ns = now_ns();
            match tokio::time::timeout(ADMIN_PATIENCE, ask).await {
                Ok(Ok(_)) => Duration::from_nanos(now_ns() - began_ns),
                Ok(Err(_)) | Err(_) => ADMIN_PATIENCE,
            }
        };
        Ok(runtime::with_workers(1).block_on(timed))
    }

    fn move_leader(&self) -> io::Result<()> {
        let config = self.stage.operator()?;
        let transfer = async {
            Client::with_config(config).await?.admin().transfer_leader(ShardId(0), None).await
        };
        runtime::with_workers(1).block_on(transfer).map(drop).map_err(io::Error::other)
    }
}
