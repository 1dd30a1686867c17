//! Acquires of `pipe`, from the request to the grant.

use std::time::Duration;

use leasehold::lock::{AcquiringAll, MultiGuard, QueuePositions, ReleaseRequests};
use leasehold::{Error, Guard, HoldState};
use serde_json::{Value, json};

use super::super::super::beside;
use super::super::super::json;
use super::super::news::{deaf, tell_changes, tell_release_requests};
use super::super::request::{Acquire, AcquireAll, AcquireEach, HoldMode, WantHow};
use super::{Done, FORGET_AT_MIN, Kind, Pipe};

/// Interval at which the place of a waiting acquire is polled, if it was requested.
const PLACES_EVERY: Duration = Duration::from_millis(500);

/// A grant of one key or of several that has not been reported to its requester yet.
pub(super) struct Granted {
    guard: MultiGuard,
    /// An entry for each key, if any has permits and their slots could be read.
    slots: Vec<Vec<u32>>,
    /// Whether to report requests to release the hold.
    release_requests: bool,
}

impl Granted {
    pub(super) async fn new(guard: MultiGuard, has_permits: bool, release_requests: bool) -> Self {
        // An error is ignored: if the hold was lost meanwhile, that is reported separately.
        let slots = if has_permits { guard.slots().await.unwrap_or_default() } else { Vec::new() };
        Self { guard, slots, release_requests }
    }
}

/// What a requester has asked for beside the lock.
#[derive(Clone, Copy)]
struct Extras {
    wait_ms: Option<u64>,
    places: bool,
    release_requests: bool,
}

impl Pipe {
    pub(super) fn acquire(&mut self, id: Value, acquire: Acquire) {
        let Acquire { wait_ms, places, release_requests, .. } = acquire;
        let has_permits = acquire.permits.is_some();
        let mut request = self.session.lock(acquire.key).patient();
        if let Some(wait_ms) = acquire.wait_ms {
            request = request.wait(Duration::from_millis(wait_ms));
        }
        if let Some(value) = acquire.value {
            request = request.value(value);
        }
        if let Some(ttl_ms) = acquire.ttl_ms {
            request = request.with_own_ttl(Duration::from_millis(ttl_ms));
        }
        if acquire.mode == Some(HoldMode::Shared) {
            request = request.shared();
        }
        if let (Some(permits), Some(limit)) = (acquire.permits, acquire.limit) {
            request = request.permits(permits, limit);
        }
        if acquire.reentrant {
            request = request.reentrant();
        }
        if let Some(delay_ms) = acquire.lock_delay_ms {
            request = request.lock_delay(Duration::from_millis(delay_ms));
        }
        let extras = Extras { wait_ms, places, release_requests };
        self.await_grant(id, request.begin().into(), has_permits, extras);
    }

    pub(super) fn acquire_all(&mut self, id: Value, acquire: AcquireAll) {
        let AcquireAll { wait_ms, places, release_requests, .. } = acquire;
        let has_permits =
            acquire.keys.iter().any(|want| matches!(want.how, WantHow::Permits { .. }));
        let none = self.session.lock_all::<String>([]).patient();
        let mut request = acquire.keys.into_iter().fold(none, |all, want| match want.how {
            WantHow::Exclusive => all.and_exclusive(want.key),
            WantHow::Shared => all.and_shared(want.key),
            WantHow::Permits { permits, limit } => all.and_permits(want.key, permits, limit),
        });
        if let Some(wait_ms) = acquire.wait_ms {
            request = request.wait(Duration::from_millis(wait_ms));
        }
        if let Some(value) = acquire.value {
            request = request.value(value);
        }
        if let Some(delay_ms) = acquire.lock_delay_ms {
            request = request.lock_delay(Duration::from_millis(delay_ms));
        }
        let extras = Extras { wait_ms, places, release_requests };
        self.await_grant(id, request.begin(), has_permits, extras);
    }

    fn await_grant(
        &mut self,
        id: Value,
        mut acquiring: AcquiringAll,
        has_permits: bool,
        extras: Extras,
    ) {
        let places = extras.places.then(|| acquiring.queue_positions(PLACES_EVERY));
        let reporting = self.tell_places(&id, places);
        let place = acquiring.queue_positions(PLACES_EVERY);
        self.spawn(id, (extras.wait_ms != Some(0)).then_some(place), async move {
            let guard = beside(acquiring, reporting).await?;
            Ok(Done::Granted(Granted::new(guard, has_permits, extras.release_requests).await))
        });
    }

    pub(super) fn acquire_each(&mut self, id: Value, acquire: AcquireEach) {
        let release_requests = acquire.release_requests;
        let mut request = self.session.lock_each(acquire.keys).patient();
        if let Some(wait_ms) = acquire.wait_ms {
            request = request.wait(Duration::from_millis(wait_ms));
        }
        if let Some(value) = acquire.value {
            request = request.value(value);
        }
        if let Some(delay_ms) = acquire.lock_delay_ms {
            request = request.lock_delay(Duration::from_millis(delay_ms));
        }
        let kind = if acquire.wait_ms == Some(0) { Kind::Plain } else { Kind::AcquireEach };
        self.spawn_as(
            id,
            kind,
            async move { Ok(Done::GrantedEach(request.await?, release_requests)) },
        );
    }

    /// Reports the place of a waiting acquire as it changes, if requested.
    fn tell_places(
        &self,
        id: &Value,
        places: Option<QueuePositions>,
    ) -> impl Future<Output = ()> + use<> {
        let (id, out) = (id.clone(), self.out.clone());
        async move {
            let Some(mut places) = places else { return };
            while let Some(Ok(place)) = places.next().await {
                let mut line = json::place(&place);
                (line["event"], line["acquire"]) = ("place".into(), id.clone());
                if out.send(line.to_string()).await.is_err() {
                    return;
                }
            }
        }
    }

    pub(super) async fn granted(&mut self, id: &Value, granted: Granted) {
        let Granted { guard, slots, release_requests } = granted;
        let holds = guard.holds().into_iter().map(|(key, token)| (key.to_owned(), token.0));
        let holds: Vec<(String, u64)> = holds.collect();
        let (first, token) = holds.first().cloned().unwrap_or_default();
        let remaining_ms = guard.remaining().as_millis() as u64;
        let mut reply = json!({ "ok": true, "token": token, "remaining_ms": remaining_ms });
        let asked = release_requests.then(|| guard.release_requests());
        // Later requests name the hold of an `acquire` by its key, and that of an `acquire_all` by its token.
        if guard.as_single().is_some() {
            let guard = guard.into_single();
            (reply["key"], reply["floor"]) = (first.into(), guard.floor().0.into());
            json::put_mode(&mut reply, guard.mode());
            if let Some(slots) = slots.into_iter().next() {
                reply["slots"] = slots.into();
            }
            self.keep(guard);
        } else {
            reply["holds"] =
                holds.iter().map(|(key, token)| json!({ "key": key, "token": token })).collect();
            for (part, slots) in
                slots.into_iter().enumerate().filter(|(_, slots)| !slots.is_empty())
            {
                reply["holds"][part]["slots"] = slots.into();
            }
            self.keep_group((token, first), guard);
        }
        self.reply(id, reply).await;
        if let Some(asked) = asked {
            self.hear_release_requests(holds, asked).await;
        }
    }

    fn keep_group(&mut self, (token, first): (u64, String), guard: MultiGuard) {
        // All keys are lost together, so one task reports for all of them.
        tokio::spawn(tell_changes(first.clone(), guard.monitor(), self.out.clone()));
        // The loss of these holds has been reported already.
        self.groups.retain(|_, group| !matches!(group.state(), HoldState::Lost(_)));
        self.groups.insert((token, first), guard);
    }

    fn keep(&mut self, guard: Guard) {
        if self.holds.len() >= self.forget_at {
            self.holds.retain(|_, entries| {
                entries.iter().any(|entry| !matches!(entry.state(), HoldState::Lost(_)))
            });
            self.forget_at = FORGET_AT_MIN.max(2 * self.holds.len());
        }
        let key = guard.key().to_owned();
        let entries = self.holds.entry(key.clone()).or_default();
        // The loss of these holds has been reported already.
        entries.retain(|entry| !matches!(entry.state(), HoldState::Lost(_)));
        // The first entry of a hold is the last to be released, so it alone reports changes.
        if entries.iter().all(|entry| entry.token() != guard.token()) {
            tokio::spawn(tell_changes(key, guard.monitor(), self.out.clone()));
        }
        entries.push(guard);
    }

    pub(super) async fn granted_each(
        &mut self,
        id: &Value,
        guards: Vec<Guard>,
        release_requests: bool,
    ) {
        let asked: Option<Result<Vec<_>, _>> =
            release_requests.then(|| guards.iter().map(Guard::release_requests).collect());
        let holds = guards.iter().map(|guard| (guard.key().to_owned(), guard.token().0));
        let holds: Vec<_> = holds.collect();
        let each = guards.iter().map(|guard| {
            let remaining_ms = guard.remaining().as_millis() as u64;
            json!({ "key": guard.key(), "token": guard.token().0, "remaining_ms": remaining_ms })
        });
        let reply = json!({ "ok": true, "holds": each.collect::<Vec<_>>() });
        for guard in guards {
            self.keep(guard);
        }
        self.reply(id, reply).await;
        if let Some(asked) = asked {
            self.hear_release_requests(holds, asked).await;
        }
    }

    /// Reports requests to release each of these keys, after the reply to their acquire.
    async fn hear_release_requests(
        &self,
        holds: Vec<(String, u64)>,
        asked: Result<Vec<ReleaseRequests>, Error>,
    ) {
        match asked {
            Ok(all) => {
                for ((key, _), asked) in holds.into_iter().zip(all) {
                    tokio::spawn(tell_release_requests(key, asked, self.out.clone()));
                }
            }
            Err(error) => {
                for (key, token) in holds {
                    self.say(deaf(&key, token, &error)).await;
                }
            }
        }
    }
}
