//! An administrator who replaces a tenant's access token again and again while faults happen, and a
//! thief who has all of these tokens. Once the cluster reports a change as in force, no node may get a
//! session opened or renewed for an earlier token.
//!
//! The nodes' files have the first token, and simulated nodes keep no copy of the policy. So each
//! restart brings back a node with old files.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::access::{AccessAction, AccessReply, AccessRequest, Apply, Proposal};
use leasehold_protocol::codec;
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Secret, ShardId};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{RenewRequest, Request};
use leasehold_server::access::Credential;
use leasehold_sim_env::net::SimHost;
use leasehold_sim_env::rt::{JoinHandle, SimRng, SimRt};
use openraft_rt::{AsyncRuntime, MpscReceiver};

use crate::asker::{TIMEOUT_MS, code_of, is_certain, request};
use crate::cluster::Cluster;
use crate::coverage::Seen;
use crate::link::Link;
use crate::node::{CLUSTER, TOKEN};

/// Time limit for a node's answer.
const PATIENCE: Duration = Duration::from_secs(3);
/// Number of connections that the thief keeps open.
const LINKS_MAX: usize = 3;

/// Returns the permissions in which the tenant has its token of this generation.
pub(crate) fn permissions(generation: u64) -> String {
    let [ours, theirs] = [TOKEN.as_bytes(), &token(generation)].map(Credential::hash_text);
    format!(
        "[sim]\nlock = ['*']\nforce = ['*']\nadmin = true\ntoken-sha256 = '{ours}'\n\
         [tenant]\nlock = ['*']\ntoken-sha256 = '{theirs}'"
    )
}

fn token(generation: u64) -> Vec<u8> {
    format!("the tenant's access token number {generation}").into_bytes()
}

/// See the module documentation.
pub(crate) struct Revoker {
    cluster: Rc<Cluster>,
    host: SimHost,
    rng: SimRng,
    /// The tokens of earlier generations are revoked.
    generation: Cell<u64>,
    stop: Cell<bool>,
}

impl Revoker {
    /// Starts both. The task ends after `stop`, once the last change is in force.
    pub(crate) fn start(cluster: &Rc<Cluster>) -> (Rc<Self>, JoinHandle<()>) {
        let world = &cluster.world;
        let domain = world.add_domain(Duration::from_secs(1), 0);
        let revoker = Rc::new(Self {
            cluster: cluster.clone(),
            host: cluster.net.host(domain),
            rng: world.rng().fork(),
            generation: Cell::new(0),
            stop: Cell::new(false),
        });
        drop(world.spawn_in(domain, revoker.clone().steal()));
        (revoker.clone(), world.spawn_in(domain, revoker.revoke()))
    }

    pub(crate) fn stop(&self) {
        self.stop.set(true);
    }

    async fn revoke(self: Rc<Self>) {
        while !self.stop.get() {
            let next = self.generation.get() + 1;
            // A comment makes some policies longer than one command.
            let filler = "#".repeat(if self.rng.chance(200) { 50_000 } else { 0 });
            self.apply(next, format!("{}\n{filler}", permissions(next))).await;
            let show = AccessAction::Show { with_permissions: false };
            while !matches!(self.ask(&show).await, AccessReply::Policy(it) if it.is_in_force) {
                SimRt::sleep(Duration::from_millis(100)).await;
            }
            self.generation.set(next);
            self.cluster.coverage.count(Seen::PolicyInForce);
            self.cluster.timeline.note(format!("edition {next} of the policy is in force"));
            SimRt::sleep(Duration::from_millis(self.rng.below(1_500))).await;
        }
    }

    async fn apply(&self, edition: u64, permissions: String) {
        let bytes = codec::encode(&Proposal { permissions, revocation_lists: Vec::new() });
        let (upload, len, replaces) = (edition, bytes.len() as u32, Some(edition - 1));
        let apply = Apply { upload, len, replaces, ..Apply::default() };
        loop {
            for (part, offset) in bytes.chunks(30_000).zip((0..).step_by(30_000)) {
                self.ask(&AccessAction::Upload { upload, offset, bytes: part.to_vec() }).await;
            }
            if let AccessReply::Applied(applied) =
                self.ask(&AccessAction::Apply(apply.clone())).await
            {
                if applied.edition != edition {
                    self.cluster
                        .violations
                        .add("policy", &format!("edition {edition}: {applied:?}"));
                }
                return;
            }
        }
    }

    fn any_node(&self) -> u64 {
        let machines = self.cluster.machines();
        machines[self.rng.below(machines.len() as u64) as usize].node
    }

    /// Asks any nodes until one has an answer.
    async fn ask(&self, action: &AccessAction) -> AccessReply {
        let request = Request::Access(AccessRequest { timeout_ms: 2_000, action: action.clone() });
        loop {
            if let Some(link) = Link::open(&self.host, self.any_node()).await {
                let answer = SimRt::timeout(PATIENCE, link.request(&request).recv()).await;
                match answer.ok().flatten().filter(is_certain) {
                    Some(Reply::Access(reply)) => return reply,
                    Some(Reply::Error(error)) if error.code.name() == "policy_refused" => {
                        self.cluster.violations.add("policy", &error.message);
                    }
                    _ => {}
                }
            }
            SimRt::sleep(Duration::from_millis(1 + self.rng.below(50))).await;
        }
    }

    /// Connects with old and present tokens, and uses the connections once their tokens are revoked.
    async fn steal(self: Rc<Self>) {
        let mut links = VecDeque::new();
        while !self.stop.get() {
            SimRt::sleep(Duration::from_millis(self.rng.below(100))).await;
            let (node, present) = (self.any_node(), self.generation.get());
            let generation = [0, 0, present.saturating_sub(1), present][self.rng.below(4) as usize];
            if let Some(link) = Link::open_as(&self.host, CLUSTER, node, token(generation)).await {
                links.truncate(LINKS_MAX - 1);
                links.push_front((node, generation, link));
            }
            for (node, generation, link) in &links {
                if *generation < self.generation.get() {
                    drop(SimRt::spawn(self.clone().judge(*node, link.request(&self.attempt()))));
                }
            }
        }
    }

    fn attempt(&self) -> Request {
        let shard = ShardId(self.rng.below(self.cluster.params.shards.into()) as u32);
        if self.rng.chance(500) {
            return Request::Renew(RenewRequest {
                shard,
                timeout_ms: TIMEOUT_MS,
                items: Vec::new(),
            });
        }
        request(shard, Command::Open { ttl_ms: 5_000, secret: Secret([9; 16]), label: Vec::new() })
    }

    async fn judge(self: Rc<Self>, node: u64, mut answer: impl MpscReceiver<Reply>) {
        match answer.recv().await {
            Some(Reply::Error(error)) if error.code == ErrorCode::NOT_READY => {
                self.cluster.coverage.count(Seen::LaggingNodeFenced);
            }
            Some(reply) if code_of(&reply).is_none() => {
                let what = format!("node {node} serves a revoked access token: {reply:?}");
                self.cluster.violations.add("policy", &what);
            }
            _ => {}
        }
    }
}
