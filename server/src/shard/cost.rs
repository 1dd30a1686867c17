//! What a command costs the cluster, for the fair queue and the window. The unit is a byte of the log.

use leasehold_core::State;
use leasehold_protocol::access::PolicyCommand;
use leasehold_protocol::command::{Command, RemainingTime, Want};
use leasehold_protocol::ids::LeaseId;
use leasehold_protocol::member::MemberCommand;
use leasehold_protocol::peer::MemberEntry;

/// The cost of a command without its keys and values.
const BASE: u64 = 52;
/// The cost of changing one key, in addition to its bytes.
const KEY: u64 = 160;
/// The cost of an ordinary acquire or release, with a key of 16 bytes.
pub(super) const COMMAND: u64 = BASE + KEY + 16;

/// The cost of the packets to and from a connection, which its waiting commands share.
pub(super) const PACKETS: u64 = 3 * COMMAND;

/// An upper bound for the bytes of a command without its keys and values.
const FIXED_LEN: usize = 128;

/// The cost of a lease that the clean-up ends, and again of each of its keys. The clean-up limits its steps itself,
/// so one of them fits into one proposal. Several entries for a step would take several commits.
pub(super) const ENDING: u64 = 21;

/// Returns the cost of a command of `size` bytes.
///
/// The clean-up of a lease costs less than the commands that filled it. So expiries keep up with any rate of
/// grants if they get an equal share.
pub(super) fn cost_of(command: &Command, size: usize, is_from_client: bool, state: &State) -> u64 {
    let keys = match command {
        Command::AcquireAll { wants, .. } => wants.len(),
        Command::Close { lease, .. } | Command::Expire { lease } => {
            let lease_and_keys = 1 + state.lease(*lease).map_or(0, |lease| lease.claims_len());
            if !is_from_client {
                return ENDING * lease_and_keys as u64;
            }
            lease_and_keys
        }
        _ => 1,
    };
    KEY * keys as u64 + likely_len(size) as u64
}

/// Returns about how many bytes a command takes in an entry, if `size` is the upper bound.
pub(super) const fn likely_len(size: usize) -> usize {
    size - FIXED_LEN + BASE as usize
}

/// Returns an upper bound for the bytes that the command takes in an entry.
pub(super) fn size_of_command(command: &Command) -> usize {
    let caller = |acks: usize| 8 * acks;
    FIXED_LEN
        + match command {
            Command::Acquire { caller: who, key, value, .. }
            | Command::SetValue { caller: who, key, value, .. } => {
                caller(who.acks.len()) + key.len() + value.len()
            }
            Command::Release { caller: who, key, .. }
            | Command::Convert { caller: who, key, .. } => caller(who.acks.len()) + key.len(),
            Command::Cancel { caller: who, .. } | Command::ReleaseAll { caller: who, .. } => {
                caller(who.acks.len())
            }
            Command::AcquireAll { caller: who, wants, value, .. } => {
                let keys: usize = wants.iter().map(|want| size_of::<Want>() + want.key.len()).sum();
                caller(who.acks.len()) + keys + value.len()
            }
            Command::SetLimit { key, who, .. } => key.len() + who.len(),
            Command::RestoreLimit(limit) => limit.key.len() + size_of_val(&*limit.replaced),
            Command::ReleaseOwn { key, .. }
            | Command::EndForced { key, .. }
            | Command::EndDelay { key, .. } => key.len(),
            Command::ForceRelease { key, who, why, .. }
            | Command::AskYield { key, who, why, .. }
            | Command::SwitchOver { key, who, why, .. } => key.len() + who.len() + why.len(),
            Command::Open { label, .. } => label.len(),
            Command::Member(command) => size_of_member(command),
            Command::Policy(PolicyCommand::Part { bytes, .. }) => bytes.len(),
            Command::RecordRemaining { leases } => leases.len() * size_of::<RemainingTime>(),
            Command::ForgetRemaining { leases } => leases.len() * size_of::<LeaseId>(),
            Command::Close { .. }
            | Command::Begin { .. }
            | Command::BeginRestored { .. }
            | Command::EndQuarantine
            | Command::ShortenQuarantine { .. }
            | Command::HandOver
            | Command::Upgrade { .. }
            | Command::RaiseTokens { .. }
            | Command::OpenInstallation { .. }
            | Command::Policy(_)
            | Command::Expire { .. }
            | Command::TimeOut { .. } => 0,
        }
}

fn size_of_member(command: &MemberCommand) -> usize {
    let size = |entry: &MemberEntry| {
        size_of::<MemberEntry>() + entry.peer_addr.len() + entry.client_addr.len()
    };
    match command {
        MemberCommand::Found(members) => members.iter().map(size).sum(),
        MemberCommand::Start { add, .. } => add.iter().map(size).sum(),
        MemberCommand::Promote { .. }
        | MemberCommand::Abort { .. }
        | MemberCommand::Finish { .. }
        | MemberCommand::Forget
        | MemberCommand::Fence { .. } => 0,
    }
}
