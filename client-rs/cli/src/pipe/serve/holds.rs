//! Requests of `pipe` about the holds of its session.

use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::MultiGuard;
use leasehold::{Error, Guard, HoldState, Token};
use serde_json::{Value, json};

use super::super::super::json;
use super::super::request::{HoldMode, OfHold, SetMode, SetValue, TakeOver};
use super::acquire::Granted;
use super::{BoxFuture, Done, Pipe};

impl Pipe {
    /// Returns the hold to which a request refers: the newest for the key, or for the key and
    /// token.
    fn hold(&self, of: &OfHold) -> Result<&Guard, Error> {
        self.place_of(of).map(|at| &self.holds[&of.key][at])
    }

    fn place_of(&self, of: &OfHold) -> Result<usize, Error> {
        let entries = self.holds.get(&of.key).map_or(&[][..], Vec::as_slice);
        let meant = |guard: &Guard| of.token.is_none_or(|token| token == guard.token().0);
        entries.iter().rposition(meant).ok_or_else(|| match entries.last() {
            None if self.group_of(&of.key).is_some() => {
                let text = "it is held together with other keys (acquire_all), and so it is given \
                            back (release_all)";
                Error::new(ErrorCode::BAD_COMBINATION, text)
            }
            last => {
                let token = last.map_or_else(Default::default, Guard::token);
                Error::from(ErrorCode::NOT_OWNER).with_holder(token)
            }
        })
    }

    /// Returns the group of holds that contains this key, and the key's token.
    fn group_of(&self, key: &str) -> Option<(&MultiGuard, Token)> {
        let token = |group: &MultiGuard| {
            group.holds().iter().find(|(of, _)| *of == key).map(|(_, token)| *token)
        };
        self.groups.values().find_map(|group| token(group).map(|token| (group, token)))
    }

    pub(super) fn release(&mut self, id: Value, of: &OfHold) -> Result<(), Error> {
        let guard = self.pop(of)?;
        self.spawn(id, None, async move {
            let token = guard.token().0;
            guard.release().await?;
            Ok(Done::Reply(json!({ "ok": true, "token": token })))
        });
        Ok(())
    }

    pub(super) fn renew(&mut self, id: Value, of: &OfHold) -> Result<(), Error> {
        let renewal = self.hold(of)?.renew();
        self.spawn(id, None, async move {
            let left = renewal.await?;
            Ok(Done::Reply(json!({ "ok": true, "remaining_ms": left.as_millis() as u64 })))
        });
        Ok(())
    }

    pub(super) fn mode(&mut self, id: Value, to: SetMode) -> Result<(), Error> {
        let guard = self.hold(&OfHold { key: to.key, token: to.token })?;
        let monitor = guard.monitor();
        let changed: BoxFuture<Result<(), Error>> = match to.mode {
            HoldMode::Shared => Box::pin(guard.downgrade()),
            HoldMode::Exclusive => {
                let upgraded = guard.upgrade();
                Box::pin(async move { upgraded.await.map(drop) })
            }
        };
        self.spawn(id, None, async move {
            changed.await?;
            let mut reply = json!({ "ok": true, "token": monitor.token().0 });
            json::put_mode(&mut reply, monitor.mode());
            Ok(Done::Reply(reply))
        });
        Ok(())
    }

    pub(super) fn set_value(&mut self, id: Value, to: SetValue) -> Result<(), Error> {
        let changed = self.hold(&OfHold { key: to.key, token: to.token })?.set_value(to.value);
        self.spawn(id, None, async move {
            changed.await?;
            Ok(Done::Reply(json!({ "ok": true })))
        });
        Ok(())
    }

    pub(super) async fn remaining(&self, id: &Value, of: &OfHold) -> Result<(), Error> {
        let reply = match (self.hold(of), self.group_of(&of.key)) {
            (Ok(guard), _) => {
                let mut reply = remaining(guard.token(), guard.state(), guard.remaining());
                json::put_mode(&mut reply, guard.mode());
                reply
            }
            (_, Some((group, token))) if of.token.is_none_or(|of| of == token.0) => {
                remaining(token, group.state(), group.remaining())
            }
            (Err(failure), _) => return Err(failure),
        };
        self.reply(id, reply).await;
        Ok(())
    }

    /// Detaches a hold from this process, so that another process can take it over.
    pub(super) async fn hand_over(&mut self, id: &Value, of: &OfHold) -> Result<(), Error> {
        let at = self.place_of(of)?;
        let handover = self.pop(of)?.hand_over().map_err(|guard| {
            self.holds.entry(of.key.clone()).or_default().insert(at, guard);
            let text = "it has no lease of its own (ttl_ms), or it was lost";
            Error::new(ErrorCode::BAD_COMBINATION, text)
        })?;
        let reply = json!({
            "ok": true, "token": handover.token().0, "handover": handover.to_text(),
        });
        self.reply(id, reply).await;
        Ok(())
    }

    /// Takes over a hold from another process.
    pub(super) fn take_over(&mut self, id: Value, of: &TakeOver) -> Result<(), Error> {
        let handover = of.handover.parse()?;
        let client = self.client.clone();
        self.spawn(id, None, async move {
            let guard = client.take_over(&handover).await?;
            let has_permits = guard.mode().permit_count().is_some();
            Ok(Done::Granted(Granted::new(guard.into(), has_permits, false).await))
        });
        Ok(())
    }

    /// Removes and returns the hold to which a request refers.
    fn pop(&mut self, of: &OfHold) -> Result<Guard, Error> {
        let at = self.place_of(of)?;
        let entries = self.holds.get_mut(&of.key).expect("just looked up");
        let guard = entries.remove(at);
        if entries.is_empty() {
            self.holds.remove(&of.key);
        }
        Ok(guard)
    }
}

fn remaining(token: Token, state: HoldState, remaining: Duration) -> Value {
    let state = match state {
        HoldState::Held => "held",
        HoldState::AtRisk { .. } => "at_risk",
        _ => "lost",
    };
    let remaining_ms = remaining.as_millis() as u64;
    json!({ "ok": true, "token": token.0, "state": state, "remaining_ms": remaining_ms })
}
