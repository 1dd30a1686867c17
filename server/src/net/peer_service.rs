//! Answers what peers request besides Raft: messages of the cluster's birth, forwarded requests,
//! health reports, and Raft messages for shards of other cores.

use std::cell::RefCell;
use std::rc::Rc;

use futures_util::FutureExt;
use leasehold_protocol::birth::{BirthMember, KIND_JOIN};
use leasehold_protocol::codec::DecodeError;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::health::HealthReply;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer;
use leasehold_protocol::request::Request;
use rkyv::rancor;

use super::backlog;
use super::router::Router;
use crate::access::Pass;
use crate::admin::{CoreHandle, Setting};
use crate::env::{Clock as _, Env};
use crate::health;
use crate::raft::peers::{Question, Statement};
use crate::raft::{PeerAnswer, PeerInfo, PeerService, RaftMessage};
use crate::reply::OneReply;
use crate::shard::{Origin, split_edition};

/// Answers the messages that nodes exchange before they form a cluster.
pub trait BirthService {
    /// Handles one message.
    fn serve(&self, kind: u8, body: &[u8]) -> Result<Vec<u8>, ErrorCode>;
    /// Answers a node that looks for its cluster.
    fn statement(&self, _question: &Question) -> Option<Statement> {
        None
    }
}

/// The service of one core.
pub struct CoreService<E: Env> {
    /// Set on core 0 only.
    birth: Option<Rc<dyn BirthService>>,
    router: RefCell<Option<Rc<Router<E>>>>,
    metrics: CoreHandle,
    clock: E::Clock,
}

impl<E: Env> CoreService<E> {
    /// Creates a service that handles only the birth until `open` is called.
    pub fn new(
        birth: Option<Rc<dyn BirthService>>,
        metrics: CoreHandle,
        clock: E::Clock,
    ) -> Rc<Self> {
        Rc::new(Self { birth, router: RefCell::default(), metrics, clock })
    }

    /// Accepts forwarded requests from now on, because the shards are running.
    pub fn open(&self, router: Rc<Router<E>>) {
        self.router.replace(Some(router));
    }

    fn router(&self) -> Result<Rc<Router<E>>, ErrorCode> {
        self.router.borrow().clone().ok_or(ErrorCode::NOT_READY)
    }

    /// Answers a node that asks to be admitted.
    fn join(&self, from: &PeerInfo, body: &[u8]) -> Result<Vec<u8>, ErrorCode> {
        let node = rkyv::from_bytes::<BirthMember, rancor::Error>(body);
        let node = node.map_err(|_| ErrorCode::MALFORMED)?;
        if node.node != from.node() || node.disk != from.disk() {
            return Err(ErrorCode::MALFORMED);
        }
        let answer = self.router()?.membership().ok_or(ErrorCode::NOT_READY)?.admit(&node);
        Ok(rkyv::to_bytes::<rancor::Error>(&answer).expect("an answer is plain data").to_vec())
    }

    fn birth(&self, kind: u8, body: &[u8]) -> Result<Vec<u8>, ErrorCode> {
        self.birth.as_ref().ok_or(ErrorCode::UNKNOWN_KIND)?.serve(kind, body)
    }
}

impl<E: Env> PeerService for CoreService<E> {
    fn handle(&self, from: &PeerInfo, kind: u8, body: &[u8]) -> PeerAnswer {
        if kind == KIND_JOIN {
            return futures_util::future::ready(self.join(from, body)).boxed_local();
        }
        if peer::is_birth(kind) {
            return futures_util::future::ready(self.birth(kind, body)).boxed_local();
        }
        if kind == peer::REPORTS {
            let reports = health::answer_peer(self.metrics.health(), self.clock.now());
            return futures_util::future::ready(reports).boxed_local();
        }
        if kind != peer::FORWARD {
            return futures_util::future::ready(Err(ErrorCode::UNKNOWN_KIND)).boxed_local();
        }
        let (router, via, body) = (self.router(), from.node(), body.to_vec());
        async move { forwarded(&router?, via, &body).await }.boxed_local()
    }

    fn may_queue(&self, kind: u8, answer: &[u8], queued: usize, max: usize) -> bool {
        match (kind, answer) {
            (peer::FORWARD, [kind, body @ ..]) => backlog::admits(*kind, body.len(), queued, max),
            _ => true,
        }
    }

    fn elsewhere(&self, from: &PeerInfo, message: RaftMessage) -> PeerAnswer {
        let (router, from) = (self.router(), from.clone());
        async move { router?.hop_peer(from, message).await }.boxed_local()
    }

    fn gone(&self, node: NodeId) {
        self.router.borrow().iter().for_each(|router| router.tell_gone(node));
    }

    fn health(&self) -> Option<HealthReply> {
        Some(self.metrics.health().published()?.diagnosis.reply.clone())
    }

    fn statement(&self, question: &Question) -> Option<Statement> {
        self.birth.as_ref()?.statement(question)
    }

    fn reason(&self) -> Option<String> {
        self.metrics.health().notes().reason
    }

    fn has_forgotten(&self, node: NodeId) -> bool {
        self.router().ok().and_then(|it| it.membership()).is_some_and(|it| it.has_forgotten(node))
    }

    fn settings(&self) -> Vec<Setting> {
        self.metrics.health().settings().map(|it| it.shared.clone()).unwrap_or_default()
    }
}

/// Handles the body of one forwarded request: its kind, then its own body. The end of a wait is not
/// reported here, because the forwarding node sees it in its own `apply`.
async fn forwarded<E: Env>(
    router: &Rc<Router<E>>,
    via: NodeId,
    body: &[u8],
) -> Result<Vec<u8>, ErrorCode> {
    let (edition, body) = split_edition(body);
    let (kind, body) = body.split_first().ok_or(ErrorCode::MALFORMED)?;
    let (to, answer) = OneReply::pair_with(Some(Pass { edition, via, ..Pass::default() }));
    match Request::decode(*kind, body).map_err(DecodeError::code)? {
        Request::Status(request) => router.status(request, to, Origin::Peer),
        Request::Load(request) => router.load(request, to, Origin::Peer),
        request => router.route(request, to, Origin::Peer),
    }
    let reply = answer.await.map_err(|_| ErrorCode::OUTCOME_UNKNOWN)?;
    let mut out = vec![reply.kind()];
    reply.encode_body(&mut out);
    Ok(out)
}
