//! The commands that wait for a proposal, in one fair queue.
//!
//! The leader's own commands, such as expiries, get as much as all clients together. Identities share the
//! clients' half equally, and so do the programs of one identity, the processes of one program, and the connections
//! of one process. What one of them leaves unused goes to the others. A full queue refuses the newest commands of its
//! heaviest user.
//!
//! The end of a session is *favoured* (`fair`). It has only the TTL, and afterwards the same work would take the
//! leader's half anyway. It stays in its connection's line, so that it overtakes nothing.
//!
//! In a FIFO queue, a quiet client would wait behind a busy client's whole backlog. Fairness has a price:
//!
//! - The leader's commands and those of clients can overtake each other. Whatever depends on their order must
//!   wait for the outcome.
//! - A busy client gets less throughput, because its entries are smaller.
//! - A lock with waiters does not overtake the other closes of its holder's process.
//!
//! An expiry costs less than its grant, so half of the log lets expiry keep up. A turn has up to 32 commands,
//! so that their answers share a packet.
//!
//! | rejected | why |
//! |---|---|
//! | rate limits by default | They leave capacity unused, and a wrong one causes an outage. |
//! | equal shares per connection | A program with 300 connections left another under 50 operations a second. |
//! | equal shares per process | A job of 200 processes leaves a service at most a fifth of what it asks for. |
//! | shares per label, whatever the connection | One connection's commands could overtake each other. |
//! | naming the connection in forwarded requests | That needs a new message, which older followers lack. |
//! | one command in a turn | Each answer travels alone, which halves the throughput of a job of 200 processes. |
//! | closes and abandons as clean-up | They wait among mass expiries, and overtake earlier releases. |
//! | only a lower cost for a close | Its share still shrinks with more processes, and small sessions gain nothing. |
//! | a separate line for closes | They would overtake their connection's commands, or be overtaken. |

use leasehold_protocol::command::Command;

use super::admission::frees;
use super::cost::{COMMAND, PACKETS};
use super::fair::{Fair, Line, Queue, Rate};
use super::sender::Sender;
use super::slot::Slot;
use crate::env::MonoTime;
use crate::lease::LeaseTable;

/// Maximum number of commands that wait, and of their approximate bytes.
const LEN_MAX: usize = 64 * 1024;
const BYTES_MAX: usize = 16 * 1024 * 1024;
/// Additional room for the commands that free something.
const RESERVE: usize = LEN_MAX / 4;
const RESERVE_BYTES: usize = BYTES_MAX / 4;
/// Finding the heaviest user takes a look at all of them, so it loses up to this many commands at once.
const SHED_LEN: usize = 64;
/// The cost of a turn. The commands of one turn share an entry, and so their answers share a packet.
const TURN: u64 = 32 * COMMAND;

/// A command in the queue. It is boxed, or each level would copy it on its way in and out.
pub(super) struct Queued {
    pub(super) command: Command,
    pub(super) slot: Slot,
    /// An upper bound for its bytes in an entry.
    pub(super) size: usize,
    pub(super) since: MonoTime,
    /// Its number in the order of arrival.
    pub(super) serial: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Leader,
    Clients,
}

/// One level of the queue.
type Level<Q> = Fair<u64, Q, TURN>;
/// The commands of a process, by connection.
type Connections = Level<Line<Box<Queued>>>;
/// By side, identity, program and process.
type Shares = Fair<Side, Level<Level<Level<Connections>>>, TURN>;

fn path_of(sender: Option<Sender>) -> <Shares as Queue>::Path {
    let side = if sender.is_some() { Side::Clients } else { Side::Leader };
    let Sender { identity, label, connection } = sender.unwrap_or_default();
    (side, (identity, (label.program, (label.process, (connection, ())))))
}

/// Returns whether a command ends a session, or is a release for which a close waits.
fn is_part_of_ending(command: &Command, leases: &LeaseTable) -> bool {
    match command {
        Command::Close { .. } | Command::Expire { .. } => true,
        Command::Release { caller, .. } => leases.requested_close(caller.lease).is_some(),
        _ => false,
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct Pending {
    shares: Shares,
    len: usize,
    bytes: usize,
    /// The sender of the last command whose client had no other in the queue.
    newcomer: Option<Sender>,
}

impl Pending {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn cost(&self) -> u64 {
        self.shares.cost()
    }

    /// Returns the cost of the commands of the client that has joined the queue last.
    pub(super) fn cost_of_newcomer(&self) -> u64 {
        self.client(self.newcomer).map_or(0, Connections::cost)
    }

    /// Returns the oldest command of the heaviest user.
    pub(super) fn heaviest(&self) -> Option<&Queued> {
        self.shares.heaviest().map(Box::as_ref)
    }

    /// Adds a command. Returns the slots of the commands for which there is no room now, which need not
    /// include this one.
    pub(super) fn push(&mut self, queued: Box<Queued>, cost: u64) -> Vec<Slot> {
        let may_use_reserve = frees(&queued.command);
        let sender = queued.slot.sender;
        let client = self.client(sender);
        let is_first_of_connection = sender.is_some_and(|sender| {
            client.and_then(|client| client.get(sender.connection)).is_none()
        });
        let cost = if is_first_of_connection { cost + PACKETS } else { cost };
        if client.is_none() {
            self.newcomer = sender;
        }
        self.len += 1;
        self.bytes += queued.size;
        self.shares.push(path_of(sender), cost, queued);
        let mut refused = Vec::new();
        if !may_use_reserve && self.exceeds(LEN_MAX, BYTES_MAX) {
            refused = self.shed(|queued| !frees(&queued.command));
        }
        while self.exceeds(LEN_MAX + RESERVE, BYTES_MAX + RESERVE_BYTES) {
            refused.extend(self.shed(|_| true));
        }
        refused
    }

    /// Removes the command whose turn it is, if `fits` accepts it. Returns it with its cost.
    pub(super) fn pop_if(
        &mut self,
        fits: impl FnOnce(&Queued) -> bool,
        leases: &LeaseTable,
    ) -> Option<(u64, Box<Queued>)> {
        let judge = |queued: &Queued| {
            let is_favoured = is_part_of_ending(&queued.command, leases);
            fits(queued).then_some(if is_favoured { Rate::Favoured } else { Rate::Full })
        };
        let (cost, _, queued) = self.shares.pop_if(|queued| judge(queued))?;
        self.len -= 1;
        self.bytes -= queued.size;
        Some((cost, queued))
    }

    /// Removes the commands whose deadlines are at or before `time`, and returns their slots.
    pub(super) fn take_due(&mut self, time: MonoTime) -> Vec<Slot> {
        let mut removed = Vec::new();
        self.shares.extract(&|queued| queued.slot.deadline <= time, &mut removed);
        self.forget(removed)
    }

    fn client(&self, sender: Option<Sender>) -> Option<&Connections> {
        let (side, (identity, (program, (process, _)))) = path_of(sender);
        self.shares.get(side)?.get(identity)?.get(program)?.get(process)
    }

    const fn exceeds(&self, len_max: usize, bytes_max: usize) -> bool {
        self.len > len_max || self.bytes > bytes_max
    }

    fn shed(&mut self, may_go: impl Fn(&Queued) -> bool) -> Vec<Slot> {
        let mut removed = Vec::new();
        self.shares.shed(SHED_LEN, &|queued| may_go(queued), &mut removed);
        self.forget(removed)
    }

    fn forget(&mut self, removed: impl IntoIterator<Item = Box<Queued>>) -> Vec<Slot> {
        let mut slots = Vec::new();
        for queued in removed {
            self.len -= 1;
            self.bytes -= queued.size;
            slots.push(queued.slot);
        }
        assert_eq!(self.len == 0, self.shares.is_empty(), "the count follows the queue");
        slots
    }
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::ids::{LeaseId, Secret};

    use super::*;
    use crate::access::Label;

    const BUSY: Sender =
        Sender { identity: 1, label: Label { program: 1, process: 1 }, connection: 1 };
    const LIGHT: Sender = Sender { connection: 2, ..BUSY };

    fn open() -> Command {
        Command::Open { ttl_ms: 1_000, secret: Secret::default(), label: Vec::new() }
    }

    fn close() -> Command {
        Command::Close { lease: LeaseId(1), secret: Secret::default() }
    }

    /// Returns the senders of the refused commands.
    fn push(pending: &mut Pending, sender: Sender, command: Command, size: usize) -> Vec<Sender> {
        let slot = Slot { sender: Some(sender), ..Slot::internal(None, MonoTime(0), |_| {}) };
        let queued = Box::new(Queued { command, slot, size, since: MonoTime(0), serial: 0 });
        pending.push(queued, size as u64).iter().map(|slot| slot.sender.unwrap()).collect()
    }

    #[test]
    fn a_full_queue_refuses_its_heaviest_user() {
        for (size, capacity) in [(128, LEN_MAX), (4096, BYTES_MAX / 4096)] {
            let mut pending = Pending::default();
            for _ in 0..capacity {
                assert_eq!(push(&mut pending, BUSY, open(), size), []);
            }
            assert_eq!(push(&mut pending, LIGHT, open(), size), [BUSY; SHED_LEN]);
            let left = pending.take_due(MonoTime(0));
            assert!(left.iter().any(|slot| slot.sender == Some(LIGHT)));
            assert_eq!(left.len(), capacity + 1 - SHED_LEN);
            assert_eq!((pending.len, pending.bytes), (0, 0));
        }
    }

    #[test]
    fn the_waiting_commands_of_a_connection_pay_for_its_packets_once() {
        let mut pending = Pending::default();
        for sender in [BUSY, BUSY, BUSY, LIGHT] {
            push(&mut pending, sender, open(), 100);
        }
        assert_eq!(pending.cost(), 4 * 100 + 2 * PACKETS);
    }

    #[test]
    fn what_frees_something_has_a_reserve_which_keeps_no_light_user_out() {
        let mut pending = Pending::default();
        for _ in 0..LEN_MAX + RESERVE {
            assert_eq!(push(&mut pending, BUSY, close(), 128), []);
        }
        assert_eq!(push(&mut pending, LIGHT, open(), 128), [BUSY; SHED_LEN]);
        assert_eq!(push(&mut pending, BUSY, open(), 128), [BUSY]);
    }
}
