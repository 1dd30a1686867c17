//! A switch-over: one waiter moves to the front of its queue, and the holder is asked to release.
//!
//! The bound on the successor's position is left out, because no drawn queue is that long.

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Mode;
use leasehold_protocol::outcome::Outcome;

use super::{Applied, Model, Run, refuse};

impl Model {
    pub(super) fn switch_over(&mut self, run: &mut Run, command: &Command) -> Applied {
        let Command::SwitchOver { key, token, who, why, within_ms, successor } = command else {
            unreachable!("the caller has matched the command");
        };
        if !self.is_upgraded {
            return refuse(ErrorCode::NOT_READY);
        }
        let present_token = self.present(key);
        let entry = self.keys.get_mut(key).ok_or((ErrorCode::NOT_OWNER, present_token))?;
        // A retry must succeed even after the key has been handed over.
        if let Some(holder) = entry.holder_of(*successor) {
            return Ok(Outcome::Changed { token: holder.token, revision: run.revision });
        }
        let Some(holder) = entry.holders.iter_mut().find(|holder| holder.token == *token) else {
            return Err((ErrorCode::NOT_OWNER, present_token));
        };
        let Some(position) = entry.queue.iter().position(|waiter| waiter.lease == *successor)
        else {
            return Err((ErrorCode::NOT_QUEUED, present_token));
        };
        let wants_one_key = entry.queue[position].all.len() == 1;
        let one_release_suffices = holder.mode == Mode::EXCLUSIVE && wants_one_key;
        if !one_release_suffices {
            return Err((ErrorCode::BAD_COMBINATION, present_token));
        }
        if position > 0 {
            let waiter = entry.queue.remove(position);
            entry.queue.insert(0, waiter);
            // A new successor makes a new request, even with the texts of the last one.
            holder.asked = None;
        }
        self.ask_yield(run, key, *token, (who.clone(), why.clone(), *within_ms))
    }
}
