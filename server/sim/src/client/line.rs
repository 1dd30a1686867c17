//! A client's access to the cluster: one connection at a time, to any node.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Number, ShardId};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::Request;
use leasehold_server::env::channels::Receiver;
use leasehold_sim_env::rt::{SimRt, SimWorld};
use openraft_rt::{AsyncRuntime, MpscReceiver};

use super::Client;
use crate::asker::is_certain;
use crate::history::Call;
use crate::link::Link;

/// How long a client waits for one answer.
const PATIENCE: Duration = Duration::from_millis(700);

/// How often a trusting client checks whether its node should have reported the end of the wait,
/// and how many such checks in a row may find a missing report.
const UNTOLD_LOOK: Duration = Duration::from_secs(1);
const UNTOLD_LOOKS_MAX: u32 = 15;

/// A wait of a client.
pub(crate) struct Wait {
    pub(crate) shard: ShardId,
    pub(crate) lease: LeaseId,
    pub(crate) number: Number,
    pub(crate) give_up_ns: u64,
    /// See `Line::ask_and_wait`.
    pub(crate) trusts: bool,
}

/// See the module documentation.
pub(crate) struct Line<'a> {
    pub(crate) client: &'a Client,
    link: Option<Link>,
    node: u64,
}

impl<'a> Line<'a> {
    pub(crate) fn new(client: &'a Client) -> Self {
        Self { client, link: None, node: client.any_node() }
    }

    pub(crate) async fn pause(&self) {
        self.client.history.retries.set(self.client.history.retries.get() + 1);
        SimRt::sleep(Duration::from_millis(1 + self.client.rng.below(40))).await;
    }

    /// Sends a request until the answer is certain.
    pub(crate) async fn ask(&mut self, request: &Request, call: Option<&Call>) -> Reply {
        loop {
            if let Some(reply) = self.try_once(request, call).await {
                return reply;
            }
            self.pause().await;
        }
    }

    /// Sends a request once. Returns `None` if the answer is not certain.
    pub(crate) async fn try_once(
        &mut self,
        request: &Request,
        call: Option<&Call>,
    ) -> Option<Reply> {
        let mut answers = self.send(request, call).await?;
        self.next(&mut answers, PATIENCE).await
    }

    /// Like `ask`, for an acquire and its wait. Returns `None` when it is time to give up. A
    /// trusting client (`Wait::trusts`) relies on the node's report and does not retry while its
    /// connection lives.
    pub(crate) async fn ask_and_wait(
        &mut self,
        request: &Request,
        wait: &Wait,
        call: &Call,
    ) -> Option<Reply> {
        loop {
            if let Some(mut answers) = self.send(request, Some(call)).await {
                let mut reply = self.next(&mut answers, PATIENCE).await;
                while let Some(told) = reply {
                    let Reply::Outcome(OutcomeReply {
                        outcome: Outcome::Queued { revision, .. },
                        ..
                    }) = told
                    else {
                        return Some(told);
                    };
                    call.queued(revision.0);
                    if wait.trusts {
                        reply = self.be_told(&mut answers, wait).await;
                        continue;
                    }
                    if SimWorld::current().now_ns() >= wait.give_up_ns {
                        return None;
                    }
                    // If the node does not report anything, the request is repeated, here or at
                    // another node.
                    let patience = Duration::from_millis(200 + self.client.rng.below(2_000));
                    reply = self.next(&mut answers, patience).await;
                }
            }
            self.pause().await;
        }
    }

    /// Waits for the end of a wait while the connection lives. A node that knows the end and does
    /// not report it for so long, although nothing is wrong, has lost a wake-up.
    async fn be_told(&mut self, answers: &mut Receiver<Reply>, wait: &Wait) -> Option<Reply> {
        let mut looks = 0;
        while looks <= UNTOLD_LOOKS_MAX {
            match SimRt::timeout(UNTOLD_LOOK, answers.recv()).await {
                Ok(Some(reply)) if is_certain(&reply) => return Some(reply),
                Ok(_) => {
                    self.turn();
                    return None;
                }
                Err(_) => {
                    let untold = self.client.witness.is_untold(self.node, wait);
                    looks = if untold { looks + 1 } else { 0 };
                }
            }
        }
        self.client.witness.lost_wake_up(self.node, wait);
        self.turn();
        None
    }

    async fn send(&mut self, request: &Request, call: Option<&Call>) -> Option<Receiver<Reply>> {
        if self.link.is_none() {
            self.link = self.client.connect(self.node).await;
        }
        if let (Some(call), Some(_)) = (call, &self.link) {
            call.sent();
        }
        let sent = self.link.as_ref().map(|link| link.request(request));
        if sent.is_none() {
            self.turn();
        }
        sent
    }

    /// Returns the next answer. If there is none, the connection is closed. A retryable error may
    /// redirect the client to another node.
    async fn next(&mut self, answers: &mut Receiver<Reply>, patience: Duration) -> Option<Reply> {
        let Ok(Some(reply)) = SimRt::timeout(patience, answers.recv()).await else {
            self.client.history.unknown.set(self.client.history.unknown.get() + 1);
            self.turn();
            return None;
        };
        if is_certain(&reply) {
            return Some(reply);
        }
        if let Reply::Error(error) = &reply {
            if error.code == ErrorCode::NODE_REMOVED {
                self.turn();
                return None;
            }
            let leader = error.leader.0;
            // Does not always follow the redirection, because any node takes any request.
            if leader > 0 && leader != self.node && self.client.rng.chance(700) {
                self.link = None;
                self.node = leader;
            } else if leader == 0 && self.client.rng.chance(200) {
                // The node may never learn of a leader: a wiped node stays outside the cluster.
                self.turn();
            }
        }
        None
    }

    /// Switches to any node, over a new connection.
    fn turn(&mut self) {
        self.link = None;
        self.node = self.client.any_node();
    }
}

/// Sends a copy of a request once, on a separate connection, after a delay of up to `delay_ms`. Its
/// answer is recorded if it is certain and final.
pub(super) async fn send_copy(client: Rc<Client>, request: Request, call: Call, delay_ms: u64) {
    SimRt::sleep(Duration::from_millis(client.rng.below(delay_ms + 1))).await;
    let mut line = Line::new(&client);
    if let Some(reply) = line.try_once(&request, Some(&call)).await
        && reply.is_final()
    {
        call.answered(&outcome(reply));
    }
}

/// Returns the result in a definite answer.
pub(super) fn outcome(reply: Reply) -> Result<Outcome, ErrorCode> {
    match reply {
        Reply::Outcome(reply) => Ok(reply.outcome),
        Reply::Error(error) => Err(error.code),
        other => panic!("no outcome: {other:?}"),
    }
}
