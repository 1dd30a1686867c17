//! `ReleaseRequests`: what other clients ask of a holder.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::ids::{LeaseId, Mode, Token};
use leasehold_protocol::reply::KeyInfo;
use leasehold_protocol::watch::WatchEvent;

use super::monitor::HoldMonitor;
use crate::client::Client;
use crate::error::Error;
use crate::stream::{Step, Steps, impl_next};
use crate::watch::{Watch, WatchItem};

/// A request to the holder of a lock to release it. It is not enforced.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReleaseRequest {
    /// The label of the client that asks.
    pub who: String,
    /// The reason.
    pub why: String,
    /// Time in which the lock should be released, counted from the request, which was made a moment
    /// before it is reported.
    pub within: Duration,
}

/// Requests to release a lock, as a stream: the last one made before, then each new one. It ends
/// when the lock is no longer held. Listening does not keep the lock held; drop the stream to stop
/// listening.
#[derive(Debug)]
pub struct ReleaseRequests {
    hold: HoldMonitor,
    part: u64,
    steps: Steps<Listener, Result<ReleaseRequest, Error>>,
}

impl ReleaseRequests {
    pub(super) fn new(client: Client, watch: Watch, hold: HoldMonitor, subject: Subject) -> Self {
        let (part, monitor) = (subject.part, hold.clone());
        let listener = Listener { client, watch, hold, subject, must_read: false, reported: None };
        Self { hold: monitor, part, steps: Steps::new(listener, next_request) }
    }

    /// The token of the hold.
    pub fn token(&self) -> Token {
        Token(self.hold.token().0 + self.part)
    }
}

impl Stream for ReleaseRequests {
    type Item = Result<ReleaseRequest, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.steps.poll_next(context)
    }
}
impl_next!(ReleaseRequests, Result<ReleaseRequest, Error>);

/// The hold whose requests are reported.
#[derive(Debug)]
pub(super) struct Subject {
    pub(super) key: Vec<u8>,
    /// Index of the key among several that were granted at once; their tokens are consecutive.
    pub(super) part: u64,
    /// The hold's lease; `None` if it was over from the start.
    pub(super) lease: Option<LeaseId>,
}

/// Follows the key.
struct Listener {
    client: Client,
    watch: Watch,
    hold: HoldMonitor,
    subject: Subject,
    /// Whether the holder must be read, because the last state did not show it.
    must_read: bool,
    reported: Option<ReleaseRequest>,
}

fn next_request(mut listener: Listener) -> Step<Listener, Result<ReleaseRequest, Error>> {
    Box::pin(async move {
        match listener.next().await {
            Ok(Some(request)) => (Some(Ok(request)), Some(listener)),
            Ok(None) => (None, None),
            Err(error) => (Some(Err(error)), None),
        }
    })
}

impl Listener {
    fn token(&self) -> Token {
        Token(self.hold.token().0 + self.subject.part)
    }

    async fn next(&mut self) -> Result<Option<ReleaseRequest>, Error> {
        loop {
            let found = if self.must_read { self.read().await? } else { self.listen().await? };
            let Found::Held(request) = found else { return Ok(None) };
            if let Some(request) = request
                && self.reported.as_ref() != Some(&request)
            {
                return Ok(Some(self.reported.insert(request).clone()));
            }
        }
    }

    /// Waits for the next item of the watch.
    async fn listen(&mut self) -> Result<Found, Error> {
        let item = tokio::select! {
            biased;
            item = self.watch.next() => item,
            _ = self.hold.ended() => return Ok(Found::Over),
        };
        let token = self.token();
        Ok(match item.transpose()? {
            // A state may be older than the grant, and shows only the first holders.
            Some(WatchItem::State { keys, .. }) => {
                let shown = keys.first().and_then(|info| in_state(token, info));
                self.must_read = shown.is_none();
                shown.unwrap_or(Found::Held(None))
            }
            Some(WatchItem::Change { events, .. }) => in_change(token, events),
            Some(_) => Found::Held(None),
            None => Found::Over,
        })
    }

    /// Reads this holder alone. `must_read` stays set until the read has succeeded.
    async fn read(&mut self) -> Result<Found, Error> {
        let Some(lease) = self.subject.lease else { return Ok(Found::Over) };
        let before = LeaseId(lease.0 - 1);
        let read = tokio::select! {
            biased;
            read = self.client.get(self.subject.key.clone()).holders_after(before) => read?,
            _ = self.hold.ended() => return Ok(Found::Over),
        };
        self.must_read = false;
        Ok(in_state(self.token(), &read.info).unwrap_or(Found::Over))
    }
}

enum Found {
    /// The hold exists; with the last request to release it, if there is one here.
    Held(Option<ReleaseRequest>),
    /// The hold has ended.
    Over,
}

/// Returns `None` if the hold is not among the holders shown.
fn in_state(token: Token, info: &KeyInfo) -> Option<Found> {
    let Some(holder) = info.holders.iter().find(|holder| holder.token == token) else {
        // An upgrade may have replaced the token before the client knows the new one, which is
        // higher.
        let newer =
            info.holders.iter().any(|other| other.token > token && other.mode == Mode::EXCLUSIVE);
        return newer.then_some(Found::Held(None));
    };
    Some(Found::Held(holder.asked.as_ref().map(|asked| ReleaseRequest {
        who: asked.who.clone(),
        why: asked.why.clone(),
        within: Duration::from_millis(asked.within_ms.into()),
    })))
}

fn in_change(token: Token, events: Vec<WatchEvent>) -> Found {
    let mut last = None;
    for event in events {
        match event.kind {
            EventKind::YieldAsked { token: of, who, why, within_ms, .. } if of == token => {
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                let within = Duration::from_millis(within_ms.into());
                last = Some(ReleaseRequest { who: text(&who), why: text(&why), within });
            }
            EventKind::Ended { token: of, reason, .. }
                if of == token && reason != EndReason::Upgraded =>
            {
                return Found::Over;
            }
            _ => {}
        }
    }
    Found::Held(last)
}
