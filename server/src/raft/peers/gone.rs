//! Finds out that a leader's process is gone: its connections have ended, and a new one is refused.
//!
//! Nothing else counts. A living process loses connections too, and silence, or a connection that
//! is accepted and then ends, may be the work of the network or of a crowd at its port.
//!
//! With that evidence an election begins at once, where counting silence would take about 290 ms. The address
//! that must refuse is the last one that worked, or all of them if none is known. A later process of that node
//! that answers there is as good as a refusal. The leader's next frame cancels the evidence.
//!
//! Each voter needs its own evidence, or waits out the silence. So there is no new message, and old nodes take
//! part at their own pace. A voter that refuses a candidate is asked again, because it may be about to notice
//! too. If nobody is elected, the usual timeouts take over.
//!
//! False evidence costs at most an election, and only if a majority has it. Raft allows elections at any time,
//! and a new leader counts leases from its own start, which follows every acknowledged renewal. Three simpler
//! rules would cause needless elections: trusting a closed connection (when a proxy restarts), believing
//! another follower (when one link breaks), and shorter timeouts (on a busy machine).
//!
//! Limits:
//!
//! - A firewall that resets and refuses a leader's connections to a majority causes an election at once.
//! - Behind a proxy that accepts connections for a dead node, failover is no quicker than for a silent host.
//! - A hanging DNS look-up adds up to 50 ms.
//! - Large nodes are noticed later, because Linux frees their memory before it closes their sockets.

use std::collections::BTreeMap;
use std::rc::Weak;
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use openraft::AsyncRuntime;

use super::{Class, PeerInfo, Peers};
use crate::env::{Env, Net as _};

/// Pauses after attempts that show nothing, in milliseconds. A dying process may close its
/// connections before its listener.
const PAUSES_MS: [u64; 6] = [1, 2, 4, 8, 16, 32];

/// For each node, the number of open connections on which it has sent entries or heartbeats.
pub(super) type Leading = BTreeMap<NodeId, usize>;

impl<E: Env> Peers<E> {
    /// Records that an accepted connection has brought its first frame of a leader.
    pub(super) fn leader_connected(&self, leader: NodeId) {
        *self.leading.borrow_mut().entry(leader).or_default() += 1;
    }

    /// Records the end of such a connection. After the last one, tells the groups of all cores if
    /// the process is gone. They have got all its frames by then.
    pub(super) async fn leader_disconnected(&self, leader: &PeerInfo) {
        let node = leader.node();
        *self.leading.borrow_mut().entry(node).or_default() -= 1;
        if self.is_gone(leader).await && !self.is_led_by(node) {
            self.tell_gone(node);
            self.service.borrow().iter().for_each(|service| service.gone(node));
        }
    }

    /// Tells the groups of this core that the process of a node is gone.
    pub fn tell_gone(&self, node: NodeId) {
        let groups: Vec<_> = self.groups.borrow().values().filter_map(Weak::upgrade).collect();
        for group in groups {
            group.gone(node);
        }
    }

    fn is_led_by(&self, node: NodeId) -> bool {
        self.leading.borrow().get(&node).is_some_and(|connections| *connections > 0)
    }

    /// Returns whether nobody listens at the node's address, or a later process of that node, which
    /// does not lead without a new election.
    async fn is_gone(&self, leader: &PeerInfo) -> bool {
        let node = leader.node();
        let Some(addr) = self.address(node) else {
            return false;
        };
        for pause_ms in PAUSES_MS {
            if self.is_led_by(node) {
                break;
            }
            // The other addresses of its name may be unreachable or silent even while it lives.
            let current = self.net.name(&addr).and_then(|name| name.current_address());
            let addr = current.map_or_else(|| addr.clone(), |current| current.to_string());
            // Not on a lane, which may be in a pause, or not have noticed its own end yet.
            match self.dial(node, Class::Heartbeat, &addr, Duration::ZERO).await {
                Ok((connection, _)) => {
                    connection.fail_all();
                    return connection.info.identity.nonce != leader.identity.nonce;
                }
                Err(not_reached) if not_reached.nobody_listens => return true,
                Err(_) => E::Rt::sleep(Duration::from_millis(pause_ms)).await,
            }
        }
        false
    }
}
