//! What happens to the nodes during a run.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use leasehold::{Client, Config};
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::network::Host;
use leasehold_harness::runtime;
use leasehold_harness::sickness::Sickness;
use leasehold_protocol::ids::ShardId;
use rustix::process::{Pid, Signal, kill_process};

use crate::stage::Stage;
use crate::systems::leasehold::{OPERATOR, token};

/// Some crowds have their own part in it: see `Role`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Event {
    #[default]
    None,
    Leader(Fault),
    Follower(Fault),
    /// The leader stays so until the run ends.
    Sick(Sickness),
    /// An operator transfers the leadership.
    LeaderMoves,
    /// All nodes freeze for so long.
    Pause(Duration),
    /// All nodes are killed, and started again at once.
    Restart,
}

/// How a node fails for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Fault {
    /// `kill -9`. The host resets the connections, so clients notice at once.
    Killed,
    /// The host vanishes from the network.
    Silent,
    /// SIGSTOP.
    Frozen,
    /// The node loses its peers, but not its clients.
    CutOff,
    /// SIGTERM, as at the end of a rolling restart: no other node has led since its own start.
    Terminated,
    /// `kill -9`, as soon as a follower has restarted. The election needs that follower's vote.
    AfterRestart,
}

impl Fault {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Silent => "host silent",
            Self::Frozen => "frozen",
            Self::CutOff => "cut off from its peers",
            Self::Terminated => "stopped by SIGTERM",
            Self::AfterRestart => "killed after a restart",
        }
    }

    fn strike(self, stage: &Stage, id: u64) -> io::Result<()> {
        match self {
            Self::Killed | Self::AfterRestart => signal(stage, id, Signal::KILL),
            Self::Silent => stage.network()?.unplug(Host::Node(id)),
            Self::Frozen => signal(stage, id, Signal::STOP),
            Self::CutOff => stage.network()?.cut_from_peers(id),
            Self::Terminated => signal(stage, id, Signal::TERM),
        }
    }
}

fn signal(stage: &Stage, id: u64, signal: Signal) -> io::Result<()> {
    let pid = Pid::from_raw(stage.nodes.pids()[id as usize - 1] as i32);
    Ok(kill_process(pid.expect("a node has an id"), signal)?)
}

impl Event {
    /// Does what comes just before the event, and is not timed.
    pub(crate) fn prepare(self, stage: &mut Stage, leader: u64) -> io::Result<()> {
        let followers = (1..=stage.site.setting.nodes).filter(|id| *id != leader);
        let (restarts, signal) = match self {
            Self::Leader(Fault::Terminated) => (usize::MAX, Signal::TERM),
            Self::Leader(Fault::AfterRestart) => (1, Signal::KILL),
            _ => return Ok(()),
        };
        for id in followers.take(restarts) {
            stage.nodes.cluster()?.signal(id, signal)?;
            stage.nodes.cluster()?.wait_exit(id, PATIENCE)?;
            stage.restart(&[id])?;
            stage.nodes.cluster()?.wait_ready(PATIENCE)?;
        }
        Ok(())
    }

    pub(crate) fn cause(self, stage: &mut Stage, leader: u64) -> io::Result<()> {
        let ids: Vec<_> = (1..=stage.site.setting.nodes).collect();
        match self {
            Self::None => Ok(()),
            Self::Leader(fault) => fault.strike(stage, leader),
            Self::Follower(fault) => fault.strike(stage, ids[leader as usize % ids.len()]),
            Self::Sick(sickness) => stage.sicken(leader, sickness),
            Self::LeaderMoves => {
                let config = operator(stage)?;
                let transfer = async {
                    Client::with_config(config)
                        .await?
                        .admin()
                        .transfer_leader(ShardId(0), None)
                        .await
                };
                runtime::with_workers(1).block_on(transfer).map(drop).map_err(io::Error::other)
            }
            Self::Pause(time) => {
                ids.iter().try_for_each(|id| signal(stage, *id, Signal::STOP))?;
                sleep(time);
                ids.iter().try_for_each(|id| signal(stage, *id, Signal::CONT))
            }
            Self::Restart => {
                stage.nodes.cluster()?.kill_all()?;
                stage.restart(&ids)
            }
        }
    }
}

/// Returns the settings of a client that is an administrator.
pub(crate) fn operator(stage: &mut Stage) -> io::Result<Config> {
    let config = stage.nodes.cluster()?.client_config();
    if stage.site.setting.has_tenants {
        return config.access_token(token(OPERATOR)).map_err(io::Error::other);
    }
    Ok(config)
}
