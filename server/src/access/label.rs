//! Writes who a client is into what the cluster remembers of it: the label of its leases, and the
//! `who` of its requests to holders and operators' commands. Both are replicated, so every node,
//! listing and watch shows the same, and no client can claim another's name.

use leasehold_protocol::access::{AccessAction, AccessRequest};
use leasehold_protocol::command::Command;
use leasehold_protocol::limits::LABEL_LEN_MAX;
use leasehold_protocol::request::{CommandRequest, Request};

/// Puts `identity/` in front of the client's own words.
pub(super) fn sign(identity: &str, request: &mut Request) {
    match request {
        Request::Command(CommandRequest {
            command:
                Command::Open { label: text, .. }
                | Command::ForceRelease { who: text, .. }
                | Command::SetLimit { who: text, .. }
                | Command::AskYield { who: text, .. }
                | Command::SwitchOver { who: text, .. },
            ..
        }) => put_before(identity, text),
        Request::Access(AccessRequest { action: AccessAction::EndSessions(end), .. }) => {
            put_before(identity, &mut end.who);
        }
        _ => {}
    }
}

fn put_before(identity: &str, text: &mut Vec<u8>) {
    // A text that is too long by itself stays so, and is refused as without permissions.
    let fitted = text.len() <= LABEL_LEN_MAX;
    text.splice(..0, identity.bytes().chain([b'/']));
    if fitted && text.len() > LABEL_LEN_MAX {
        let is_start = |byte: u8| byte & 0xc0 != 0x80;
        let end = (0..=LABEL_LEN_MAX).rev().find(|at| is_start(text[*at])).unwrap_or(0);
        text.truncate(end);
    }
}
