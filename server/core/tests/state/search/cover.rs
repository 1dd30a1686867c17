//! The situations that a search has met. It proves nothing about a situation that never came up.

use std::collections::BTreeSet;

use leasehold_protocol::command::Command;
use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::Number;
use leasehold_protocol::outcome::Outcome;

use crate::common::{command_name, outcome_name};
use crate::search::world::{Body, Move, Told, World};

/// Subject and result.
pub(crate) type Situation = (&'static str, &'static str);

/// Records the situations that a step has shown.
pub(crate) fn cover(former: &World, step: Move, told: &Told, seen: &mut BTreeSet<Situation>) {
    let command = match &told.command {
        Command::ForceRelease { now: true, .. } => "force_now",
        other => command_name(other),
    };
    seen.insert((command, outcome_name(&told.outcome)));
    if let Move::Send { who, number, body } = step {
        let session = &former.sessions[who];
        let below = number <= session.floor;
        let known = former.state.wait_result(session.id, Number(number)).is_some();
        let what = match (body, told.outcome) {
            (_, Outcome::Queued { .. }) if known => Some("a retry that waits"),
            (_, Outcome::Granted(_)) if known => Some("a retry of a grant"),
            (Body::Cancel { .. }, Outcome::Cancelled { .. }) if below && !known => {
                Some("a cancel below the floor")
            }
            (Body::Release { .. }, Outcome::Released { .. }) if below && !known => {
                Some("a release below the floor")
            }
            _ => None,
        };
        seen.extend(what.map(|what| ("seen", what)));
    }
    for event in &told.events {
        if let EventKind::WaitEnded { lease, outcome: Outcome::Granted(grant), .. } = event.kind {
            let ended = matches!(told.command, Command::Close { .. } | Command::Expire { .. });
            if ended {
                seen.insert(("seen", "a hand-over at a lease's end"));
            }
            if grant.lease != lease {
                seen.insert(("seen", "a hand-over to an own lease"));
            }
        }
    }
}
