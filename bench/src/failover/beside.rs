//! Latencies of reads and renewals while one follower's host is silent, compared in the same run
//! with those of a healthy cluster.

use std::io;
use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::ids::{HoldSetVersion, LeaseId, Secret, ShardId};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{CommandRequest, RenewItem, RenewRequest, Request};
use serde::Serialize;

use super::Rig;
use crate::stats::{Latencies, Summary};
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{PATIENCE, Spec};
use leasehold_harness::network::Host;
use leasehold_harness::random;
use leasehold_harness::wire::Wire;

/// How often each of the two states is measured, in turn.
const TURNS: u32 = 4;
/// Calls of each kind per turn, and the pause between them.
const CALLS: u32 = 200;
const PAUSE: Duration = Duration::from_millis(10);
/// The leader detects a silent host within this time.
const FOUND_OUT: Duration = Duration::from_millis(1_500);
/// Time-out of a call.
const LIMIT_MS: u32 = 5_000;

/// Latencies of one kind of call.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Beside {
    /// The kind of call.
    pub call: &'static str,
    /// With all nodes healthy.
    pub usual: Summary,
    /// While one follower's host was silent.
    pub silent: Summary,
}

/// Measures linearizable reads through the library, and renewals through the bare protocol.
pub fn run_beside(spec: Spec) -> io::Result<[Beside; 2]> {
    let mut rig = Rig::start(spec, true)?;
    // Reads and renewals, each with all nodes healthy and with a silent host.
    let mut times: [[Latencies; 2]; 2] = Default::default();
    for turn in 0..2 * TURNS {
        let silent = turn % 2 == 1;
        rig.cluster.wait_ready(PATIENCE)?;
        let leader = rig.cluster.wait_leader(0, PATIENCE)?;
        let mut lease = BareLease::open(&rig, leader)?;
        if silent {
            let follower = rig.cluster.ids().find(|id| *id != leader).expect("three nodes");
            rig.cluster.network().unplug(Host::Node(follower))?;
            std::thread::sleep(FOUND_OUT);
        }
        for _ in 0..CALLS {
            times[0][usize::from(silent)].record(rig.read()?);
            times[1][usize::from(silent)].record(lease.renew()?);
            std::thread::sleep(PAUSE);
        }
        rig.cluster.network().heal()?;
    }
    let beside = |call, times: &[Latencies; 2]| Beside {
        call,
        usual: times[0].summary(),
        silent: times[1].summary(),
    };
    Ok([beside("get", &times[0]), beside("renewal", &times[1])])
}

impl Rig {
    /// Returns the latency in nanoseconds.
    fn read(&self) -> io::Result<u64> {
        let sent_ns = now_ns();
        let read = self.runtime.block_on(self.client.get("failover/read").into_future());
        read.map_err(io::Error::other)?;
        Ok(now_ns() - sent_ns)
    }
}

struct BareLease {
    wire: Wire,
    lease: LeaseId,
    secret: Secret,
}

impl BareLease {
    fn open(rig: &Rig, node: u64) -> io::Result<Self> {
        let limit = Duration::from_millis(u64::from(LIMIT_MS));
        let mut wire = Wire::connect(rig.cluster.endpoint(node), limit)?;
        let secret = Secret(random::bytes());
        let command = Command::Open { ttl_ms: 60_000, secret, label: b"renewal".to_vec() };
        let (shard, timeout_ms) = (ShardId(0), LIMIT_MS);
        let request = Request::Command(CommandRequest { shard, timeout_ms, command });
        match wire.call(&request, limit)? {
            Reply::Outcome(reply) => match reply.outcome {
                Outcome::Opened { lease, .. } => Ok(Self { wire, lease, secret }),
                outcome => Err(io::Error::other(format!("no lease: {outcome:?}"))),
            },
            reply => Err(io::Error::other(format!("no lease: {reply:?}"))),
        }
    }

    /// Returns the latency in nanoseconds.
    fn renew(&mut self) -> io::Result<u64> {
        let (lease, secret, version) = (self.lease, self.secret, HoldSetVersion(0));
        let items = vec![RenewItem { lease, secret, version }];
        let (shard, timeout_ms) = (ShardId(0), LIMIT_MS);
        let request = Request::Renew(RenewRequest { shard, timeout_ms, items });
        let sent_ns = now_ns();
        match self.wire.call(&request, Duration::from_millis(u64::from(LIMIT_MS)))? {
            Reply::Renewed(_) => Ok(now_ns() - sent_ns),
            reply => Err(io::Error::other(format!("not renewed: {reply:?}"))),
        }
    }
}
