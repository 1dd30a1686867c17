//! A stream of append requests to one follower. Several are in flight at once, and their answers
//! are handed to openraft in order.

use std::collections::VecDeque;
use std::future::pending;

use futures_util::stream::{self, LocalBoxStream, Stream, StreamExt};
use openraft::AsyncRuntime;
use openraft::async_runtime::Select4;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendResult};

use super::append::Sent;
use super::notice::Notices;
use super::{C, Client, Rpc};
use crate::env::Env;

/// Maximum number of unanswered requests of one stream.
const PIPELINE_MAX: usize = 32;
/// Approximate maximum of the bytes of entries that one stream has in flight. A single request may
/// always be sent.
const PIPELINE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The log was purged beyond the entries that this follower has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the follower is too slow for the log: it gets a snapshot")]
struct Overtaken;

pub(super) type Responses<'s, E> = LocalBoxStream<'s, Rpc<AppendResult<C<E>>, E>>;

/// A pipelined stream, with its unanswered requests, oldest first.
pub(super) struct Pipeline<E: Env, S> {
    client: Client<E>,
    input: S,
    input_ended: bool,
    under_way: VecDeque<Sent<E>>,
    notices: Notices<E>,
    /// The version of `Cuts` when this stream began.
    cuts: u64,
}

impl<E: Env, S> Pipeline<E, S>
where
    S: Stream<Item = AppendEntriesRequest<C<E>>> + Unpin + 'static,
{
    /// Sends the first request, and returns the answers to it and to those of `input`.
    pub(super) async fn begin(
        client: Client<E>,
        first: AppendEntriesRequest<C<E>>,
        input: S,
        cuts: u64,
    ) -> Rpc<Responses<'static, E>, E> {
        let (under_way, notices) = (VecDeque::new(), Notices::new());
        // openraft reads a closed stream to its end, however long a follower takes to answer.
        let deposed = client.network.rounds.clone().ended(first.vote.leader_id);
        // Boxed, because the stream moves it for each answer.
        let mut pipeline =
            Box::new(Self { client, input, input_ended: false, under_way, notices, cuts });
        pipeline.send(first).await?;
        let next = |pipeline: Option<Box<Self>>| async move { pipeline?.next().await };
        Ok(stream::unfold(Some(pipeline), next).take_until(deposed).boxed_local())
    }

    fn has_room(&self) -> bool {
        let bytes: usize = self.under_way.iter().map(|request| request.bytes).sum();
        !self.input_ended
            && (self.under_way.is_empty()
                || self.under_way.len() < PIPELINE_MAX && bytes < PIPELINE_BYTES_MAX)
    }

    async fn send(&mut self, rpc: AppendEntriesRequest<C<E>>) -> Rpc<(), E> {
        self.notices.sent(&rpc);
        self.under_way.push_back(self.client.append(rpc).await?);
        Ok(())
    }

    /// Returns whether the log was purged beyond what the follower has acknowledged. The resulting
    /// error makes openraft check again what it can send.
    fn overtaken(&self) -> bool {
        let first = self.under_way.iter().find_map(|request| request.first);
        first.is_some_and(|first| self.client.network.cuts.overtook(self.cuts, first))
    }

    /// Returns the next answer in order. Meanwhile sends the requests that arrive.
    async fn next(mut self: Box<Self>) -> Option<(Rpc<AppendResult<C<E>>, E>, Option<Box<Self>>)> {
        loop {
            if self.input_ended && self.under_way.is_empty() {
                return None;
            }
            let sent = match self.step().await {
                Step::Answered(answered) => {
                    let goes_on = matches!(answered, Ok(Ok(_)));
                    return Some((answered, goes_on.then_some(self)));
                }
                Step::Cut if self.overtaken() => {
                    let target = self.client.target;
                    tracing::warn!(
                        shard = self.client.network.shard.0,
                        peer = target,
                        "{Overtaken}"
                    );
                    // After `Unreachable`, openraft would keep the log during its back-off.
                    Err(RPCError::Network(NetworkError::new(&Overtaken)))
                }
                Step::Cut => Ok(()),
                Step::Input(Some(rpc)) => match self.notices.pass(rpc) {
                    Some(entries) => self.send(entries).await,
                    None => Ok(()),
                },
                step @ (Step::Input(None) | Step::NoticeDue) => {
                    self.input_ended |= matches!(step, Step::Input(None));
                    match self.notices.take() {
                        Some(notice) => self.send(notice).await,
                        None => Ok(()),
                    }
                }
            };
            if let Err(error) = sent {
                return Some((Err(error), None));
            }
        }
    }

    /// Waits for the oldest answer, for the next request if there is room, or until a notice is due.
    async fn step(&mut self) -> Step<E> {
        if self.overtaken() {
            return Step::Cut;
        }
        let has_room = self.has_room();
        let is_waiting = !self.under_way.is_empty();
        let Self { client: Client { network, .. }, input, under_way, notices, .. } = self;
        let answer = async {
            match under_way.front_mut() {
                Some(oldest) => oldest.result().await,
                None => pending().await,
            }
        };
        let input = async { if has_room { input.next().await } else { pending().await } };
        // Only a stream that waits for answers can be overtaken.
        let cut = async {
            if is_waiting {
                network.cuts.since(network.cuts.version()).await;
            } else {
                pending::<()>().await;
            }
        };
        match E::Rt::select4(answer, input, notices.due(network), cut).await {
            Select4::First(answered) => {
                under_way.pop_front();
                Step::Answered(answered)
            }
            Select4::Second(rpc) => Step::Input(rpc),
            Select4::Third(()) => Step::NoticeDue,
            Select4::Fourth(()) => Step::Cut,
        }
    }
}

enum Step<E: Env> {
    Answered(Rpc<AppendResult<C<E>>, E>),
    Input(Option<AppendEntriesRequest<C<E>>>),
    NoticeDue,
    /// The log was purged by force.
    Cut,
}
