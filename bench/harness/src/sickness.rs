//! Sicknesses: faults that make a node slow but leave it alive. They act on a host, a process or a
//! disk from outside, so they apply to any program.

mod pauses;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cgroup::{Confinement, Group};
use crate::loop_disk::LoopDisk;
use crate::network::{Host, Hosts, Impaired, Impairment, Network};
use crate::slow_disk::SlowDisk;
use pauses::Pauses;

/// A way in which a node is slow. For other faults of links, see [`Network::impair`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Sickness {
    /// Round trips of 50 ms to all hosts.
    Far,
    /// Round trips of 30 ms to the other nodes.
    FarFromPeers,
    /// What it sends takes 30 ms; what it receives is on time.
    OneWayDelay,
    /// Each packet from or to it is up to 20 ms late.
    Jitter,
    /// 10 % of the packets are lost, in each direction.
    #[value(name = "loss-10")]
    Loss10,
    /// 30 % of the packets are lost, in each direction.
    #[value(name = "loss-30")]
    Loss30,
    /// 1 Mbit/s in each direction.
    NarrowLink,
    /// The process stops for 150 ms of every 250.
    Pauses,
    /// The process may run for 3 ms of every 100.
    CpuQuota,
    /// The process may write to its disk ten times a second.
    SlowDisk,
    /// No write to the disk finishes.
    HungDisk,
}

/// What a sickness acts on.
#[derive(Clone, Debug)]
pub struct Patient<'a> {
    /// For sicknesses of links, a network from [`Network::routed`].
    pub network: Option<&'a Network>,
    /// Its host in that network.
    pub host: Host,
    /// Its process, a child of this one.
    pub pid: u32,
    /// Its data directory. For a hung disk, a [`LoopDisk`] must be mounted there.
    pub data_dir: PathBuf,
}

/// Keeps a sickness going until it is dropped. Drop it before the process is ended: one that waits
/// for a hung disk cannot exit.
#[derive(Debug, Default)]
#[must_use]
pub struct Sick {
    links: Vec<Impaired>,
    pauses: Option<Pauses>,
    limit: Option<Confinement>,
}

impl Sickness {
    /// Every sickness.
    pub const ALL: [Self; 11] = [
        Self::Far,
        Self::FarFromPeers,
        Self::OneWayDelay,
        Self::Jitter,
        Self::Loss10,
        Self::Loss30,
        Self::NarrowLink,
        Self::Pauses,
        Self::CpuQuota,
        Self::SlowDisk,
        Self::HungDisk,
    ];

    /// Returns the name for tables and logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Far => "50 ms to all hosts",
            Self::FarFromPeers => "30 ms to its peers",
            Self::OneWayDelay => "30 ms outbound only",
            Self::Jitter => "jitter of up to 20 ms",
            Self::Loss10 => "10 % loss",
            Self::Loss30 => "30 % loss",
            Self::NarrowLink => "link of 1 Mbit/s",
            Self::Pauses => "stops for 150 ms of 250",
            Self::CpuQuota => "3 % of a core",
            Self::SlowDisk => "10 disk writes/s",
            Self::HungDisk => "hung disk",
        }
    }

    /// Returns whether the data directory must be a [`LoopDisk`].
    pub const fn needs_loop_disk(self) -> bool {
        matches!(self, Self::HungDisk)
    }

    /// Returns why this machine lacks the control group or the disk for this sickness, if so.
    pub fn probe(self) -> io::Result<()> {
        match self {
            Self::CpuQuota => Group::with_cpu(100).map(drop),
            Self::SlowDisk => SlowDisk::new(&std::env::temp_dir(), 1_000).map(drop),
            Self::HungDisk => Self::SlowDisk.probe().and_then(|()| LoopDisk::probe()),
            _ => Ok(()),
        }
    }

    /// Makes the patient sick.
    pub fn inflict(self, patient: &Patient<'_>) -> io::Result<Sick> {
        let (ms, none) = (Duration::from_millis, Impairment::default());
        let (host, dir) = (Hosts::One(patient.host), &patient.data_dir);
        let impair = |from, to, impairment| {
            let network = patient.network.ok_or_else(|| io::Error::other("there is no network"))?;
            network.impair(from, to, impairment)
        };
        let both_ways = |others, impairment| {
            io::Result::Ok(vec![
                impair(host, others, impairment)?,
                impair(others, host, impairment)?,
            ])
        };
        let mut sick = Sick::default();
        match self {
            Self::Far => sick.links = both_ways(Hosts::All, Impairment { delay: ms(25), ..none })?,
            Self::FarFromPeers => {
                sick.links = both_ways(Hosts::Nodes, Impairment { delay: ms(15), ..none })?;
            }
            Self::OneWayDelay => {
                sick.links = vec![impair(host, Hosts::All, Impairment { delay: ms(30), ..none })?];
            }
            Self::Jitter => {
                sick.links = both_ways(Hosts::All, Impairment { jitter: ms(20), ..none })?;
            }
            Self::Loss10 => sick.links = both_ways(Hosts::All, Impairment { loss: 0.1, ..none })?,
            Self::Loss30 => sick.links = both_ways(Hosts::All, Impairment { loss: 0.3, ..none })?,
            Self::NarrowLink => {
                let narrow = Impairment { bits_per_s: Some(1_000_000), ..none };
                sick.links = both_ways(Hosts::All, narrow)?;
            }
            Self::Pauses => sick.pauses = Some(Pauses::start(patient.pid, ms(150), ms(250))?),
            Self::CpuQuota => sick.limit = Some(Group::with_cpu(3)?.confine(patient.pid)?),
            Self::SlowDisk => sick.limit = Some(SlowDisk::new(dir, 10)?.confine(patient.pid)?),
            Self::HungDisk => sick.limit = Some(SlowDisk::hung(dir)?.confine(patient.pid)?),
        }
        Ok(sick)
    }
}
