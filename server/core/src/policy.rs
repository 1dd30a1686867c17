//! The access policy of the cluster (in shard 0), and the policy fence of each shard.
//!
//! The state only stores the policy's bytes; nodes enforce it outside of `apply`. It arrives in parts,
//! which form a draft until one command makes it the policy. A shard's *fence* is the lowest edition
//! under which the clients that it serves must have been admitted.
//!
//! Invariants: edition and fence only rise; the policy is always one whole draft.

use alloc::rc::Rc;
use alloc::vec::Vec;

use leasehold_protocol::access::PolicyCommand;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Token;
use leasehold_protocol::limits::POLICY_LEN_MAX;
use leasehold_protocol::outcome::Outcome;

use crate::hash::Mix;
use crate::state::{State, Step};

/// Tag of the policy's hash.
const POLICY: u64 = 0x62;
/// Maximum length of a piece, which is one item of a snapshot.
const PIECE_LEN_MAX: usize = 8 * 1024;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    pub(crate) edition: u64,
    pub(crate) fence: u64,
    pub(crate) content: Pieces,
    pub(crate) draft_id: u64,
    pub(crate) draft: Pieces,
}

/// Bytes that grow without being copied or hashed again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pieces {
    pub(crate) list: Vec<Rc<[u8]>>,
    len: usize,
    hash: u64,
}

impl Pieces {
    /// Appends bytes, or returns false if they would exceed the limit.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> bool {
        if self.len + bytes.len() > POLICY_LEN_MAX {
            return false;
        }
        for piece in bytes.chunks(PIECE_LEN_MAX) {
            self.hash = Mix::new(POLICY).word(self.hash).bytes(piece).done();
            self.list.push(piece.into());
        }
        self.len += bytes.len();
        true
    }
}

impl Policy {
    /// Returns the edition; 0 if there is no policy.
    pub fn edition(&self) -> u64 {
        self.edition
    }

    /// Returns the shard's fence.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Returns a copy of the policy's bytes.
    pub fn bytes(&self) -> Vec<u8> {
        self.content.list.concat()
    }

    /// Whether no policy command has changed anything yet.
    pub(crate) fn is_unused(&self) -> bool {
        (self.edition, self.fence, self.draft_id, self.draft.len, self.content.len)
            == (0, 0, 0, 0, 0)
    }

    /// Returns the policy's part of the state's digest.
    pub(crate) fn print(&self) -> u64 {
        let words = [self.edition, self.fence, self.content.hash, self.draft_id, self.draft.hash];
        words.into_iter().fold(Mix::new(POLICY), Mix::word).done()
    }

    /// Returns the policy after a command; `None` if the command is refused.
    fn after(&self, command: &PolicyCommand) -> Option<Self> {
        let mut next = self.clone();
        let continues = |draft, len: u32| (self.draft_id, self.draft.len) == (draft, len as usize);
        let is_allowed = match *command {
            PolicyCommand::Part { draft, edition, offset, ref bytes } => {
                if offset == 0 {
                    (next.draft_id, next.draft) = (draft, Pieces::default());
                }
                let is_next = offset == 0 || continues(draft, offset);
                edition > self.edition && is_next && next.draft.append(bytes)
            }
            PolicyCommand::Commit { draft, len, replaces, edition } => {
                (next.edition, next.content) = (edition, core::mem::take(&mut next.draft));
                len > 0 && continues(draft, len) && replaces == self.edition && edition > replaces
            }
            PolicyCommand::Fence { edition } => {
                next.fence = edition.max(self.fence);
                true
            }
        };
        is_allowed.then_some(next)
    }
}

impl State {
    /// Returns the policy, and this shard's fence.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    pub(crate) fn change_policy(
        &mut self,
        step: &mut Step<'_>,
        command: &PolicyCommand,
    ) -> Outcome {
        let Some(next) = self.policy.after(command) else {
            return self.refusal(ErrorCode::POLICY_REFUSED, Token(0));
        };
        if next.print() != self.policy.print() {
            self.raise(step);
            self.policy = Rc::new(next);
        }
        Outcome::Changed { token: Token(0), revision: self.revision() }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use leasehold_protocol::command::Command;
    use leasehold_protocol::ids::ShardId;

    use super::*;
    use crate::snapshot::{Decoder, Encoder};
    use crate::{Batch, BatchView};

    fn begun() -> State {
        let mut state = State::new(ShardId(0));
        state.apply(0, &Command::Begin { token_base: Token(1) }, &mut Vec::new());
        state
    }

    fn accepts(state: &mut State, command: PolicyCommand) -> bool {
        let before = (state.revision(), state.digest());
        let outcome = state.apply(0, &Command::Policy(command), &mut Vec::new());
        assert_eq!(state.revision() == before.0, state.digest() == before.1);
        matches!(outcome, Outcome::Changed { .. })
    }

    fn part(draft: u64, edition: u64, offset: u32, bytes: &[u8]) -> PolicyCommand {
        PolicyCommand::Part { draft, edition, offset, bytes: bytes.to_vec() }
    }

    fn commit(draft: u64, len: u32, replaces: u64, edition: u64) -> PolicyCommand {
        PolicyCommand::Commit { draft, len, replaces, edition }
    }

    #[test]
    fn only_a_whole_draft_on_top_of_the_present_edition_becomes_the_policy() {
        let mut state = begun();
        assert!(accepts(&mut state, part(7, 1, 0, b"ab")));
        assert!(!accepts(&mut state, part(7, 1, 3, b"gap")));
        assert!(!accepts(&mut state, commit(7, 4, 0, 1)), "a part is missing");
        assert!(accepts(&mut state, part(8, 1, 0, b"xy")));
        assert!(!accepts(&mut state, part(7, 1, 2, b"cd")), "another draft has begun");
        assert!(accepts(&mut state, part(8, 1, 2, b"z")));
        assert!(accepts(&mut state, commit(8, 3, 0, 1)));
        assert!(!accepts(&mut state, commit(8, 0, 1, 2)), "the draft is used up");
        assert!(!accepts(&mut state, part(9, 1, 0, b"late")));
        assert!(accepts(&mut state, part(9, 2, 0, b"next")));
        assert!(!accepts(&mut state, commit(9, 4, 0, 2)), "it is based on a former edition");
        assert!(!accepts(&mut state, commit(9, 4, 1, 1)));
        assert_eq!((state.policy().edition(), state.policy().bytes()), (1, b"xyz".to_vec()));
    }

    #[test]
    fn a_fence_never_falls_and_a_draft_has_a_limit() {
        let mut state = begun();
        for edition in [3, 2] {
            assert!(accepts(&mut state, PolicyCommand::Fence { edition }));
            assert_eq!(state.policy().fence(), 3);
        }
        assert!(accepts(&mut state, part(1, 1, 0, &vec![0; POLICY_LEN_MAX])));
        assert!(!accepts(&mut state, part(1, 1, POLICY_LEN_MAX as u32, b"x")));
    }

    #[test]
    fn stored_formats_change_only_with_the_first_policy_command() {
        let snapshot = |state: &State| Encoder::new(state).flatten().collect::<Vec<u8>>();
        let mut state = begun();
        assert_eq!(snapshot(&state)[8], 3);
        let long: Vec<u8> = (0..100_000_u32).map(|at| at as u8).collect();
        for command in [part(1, 1, 0, &long), commit(1, 100_000, 0, 1), part(2, 2, 0, b"draft")] {
            let commands = vec![Command::HandOver, Command::Policy(command.clone())];
            let batch = Batch { wall_ms: 0, commands }.encode();
            assert!(batch[0] == 3 && BatchView::of(&batch).is_ok());
            assert!(accepts(&mut state, command));
            let (bytes, mut decoder) = (snapshot(&state), Decoder::new());
            assert_eq!(bytes[8], 4);
            decoder.feed(&bytes).expect("it is whole");
            assert_eq!(decoder.finish().expect("it is sound").policy(), state.policy());
        }
        assert_eq!(Batch { wall_ms: 0, commands: vec![Command::HandOver] }.encode()[0], 2);
    }
}
