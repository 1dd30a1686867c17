//! The member table of the cluster (in shard 0), and the fence of each shard.
//!
//! The table contains all node ids and data directories that were ever used, the voters, and the
//! operation in progress. Every change raises the table's version. A shard's *fence* is the highest
//! version for which its group was, or may have been, changed. Steps for an older version are
//! refused, so that a late step of a deposed driver cannot undo what a later driver did.
//!
//! Invariants: an id or data directory in the table is never accepted again; `Forget` keeps the highest id
//! of each seat, by which leaders know the dropped ones; there is at least one voter; at most one operation is in progress, and none of its phases is repeated; an
//! aborted operation can only be undone.
//!
//! The command that ends an operation names a version too. Otherwise a late one could end an aborted operation,
//! and leave the shards and the table with different voters.

use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{DiskId, NodeId, Revision, Token};
use leasehold_protocol::limits::{MEMBERS_EVER_MAX, MEMBERS_MAX};
use leasehold_protocol::member::{
    MemberCommand, MemberInfo, MemberOperation, MemberPhase, Standing, seat_of,
};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::peer::{ADDR_LEN_MAX, MemberEntry};

use crate::hash::Mix;
use crate::state::{State, Step};

/// Tag of the table's hash.
const MEMBERS: u64 = 0x61;

/// The member table. In other shards than shard 0, only the fence is used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub(crate) version: u64,
    pub(crate) fence: u64,
    pub(crate) nodes: BTreeMap<NodeId, MemberInfo>,
    pub(crate) operation: Option<MemberOperation>,
}

impl Members {
    /// Returns the table's version, which every change raises; 0 before `Found`.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the highest version for which this shard's group may have been changed.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Returns the operation in progress.
    pub fn operation(&self) -> Option<MemberOperation> {
        self.operation
    }

    /// Returns every node that is or was a member, in ascending order.
    pub fn nodes(&self) -> impl Iterator<Item = &MemberInfo> {
        self.nodes.values()
    }

    /// Returns the entry of one node.
    pub fn node(&self, node: NodeId) -> Option<&MemberInfo> {
        self.nodes.get(&node)
    }

    /// Returns the voters of every shard once the operation in progress is complete, or undone if
    /// it was aborted.
    pub fn voters_after(&self) -> Vec<MemberEntry> {
        let operation = self.operation.filter(|it| it.phase != MemberPhase::Undo);
        let (add, remove) = operation.map_or((NodeId(0), NodeId(0)), |it| (it.add, it.remove));
        let votes = |info: &&MemberInfo| {
            let node = info.entry.node;
            node == add || (info.standing == Standing::Voter && node != remove)
        };
        self.nodes.values().filter(votes).map(|info| info.entry.clone()).collect()
    }

    /// Returns whether `MemberCommand::Forget` would drop a node.
    pub fn can_forget(&self) -> bool {
        self.nodes().any(|info| self.is_superseded(info))
    }

    fn is_superseded(&self, info: &MemberInfo) -> bool {
        let node = info.entry.node;
        let mut later = self.nodes.range(node..).skip(1);
        info.standing == Standing::Removed && later.any(|(it, _)| seat_of(*it) == seat_of(node))
    }

    fn voters_len(&self) -> usize {
        self.nodes.values().filter(|info| info.standing == Standing::Voter).count()
    }

    fn knows_disk(&self, disk: DiskId) -> bool {
        self.nodes.values().any(|info| info.entry.disk == disk)
    }

    fn put(&mut self, entry: MemberEntry, standing: Standing) {
        self.nodes.insert(entry.node, MemberInfo { entry, standing });
    }

    /// Marks a node's id and data directory as used up. Its addresses are not needed any more.
    fn retire(&mut self, node: NodeId) {
        if let Some(info) = self.nodes.get_mut(&node) {
            info.standing = Standing::Removed;
            info.entry.peer_addr = String::new();
            info.entry.client_addr = String::new();
        }
    }

    /// Returns the table's part of the state's digest; 0 for an empty table.
    pub(crate) fn print(&self) -> u64 {
        if *self == Self::default() {
            return 0;
        }
        let mut mix = Mix::new(MEMBERS).word(self.version).word(self.fence);
        for info in self.nodes.values() {
            let disk = u128::from_le_bytes(info.entry.disk.0);
            mix = mix
                .word(info.entry.node.0)
                .word(disk as u64)
                .word((disk >> 64) as u64)
                .bytes(info.entry.peer_addr.as_bytes())
                .bytes(info.entry.client_addr.as_bytes())
                .word(info.standing as u64);
        }
        if let Some(operation) = &self.operation {
            mix = mix
                .word(operation.operation)
                .word(operation.phase as u64)
                .word(operation.add.0)
                .word(operation.remove.0);
        }
        mix.done()
    }

    /// Checks a table, for example one from a snapshot.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.version == 0 {
            let empty = self.nodes.is_empty() && self.operation.is_none();
            return if empty { Ok(()) } else { Err("a member table without a version") };
        }
        if self.voters_len() == 0 || self.voters_len() > MEMBERS_MAX {
            return Err("a member table without voters, or with too many");
        }
        if self.nodes.len() > MEMBERS_EVER_MAX {
            return Err("a member table with too many nodes");
        }
        let Some(operation) = self.operation else {
            let joining = self.nodes.values().any(|info| info.standing == Standing::Joining);
            return if joining { Err("a node that joins without an operation") } else { Ok(()) };
        };
        let standing = |node| self.nodes.get(&node).map(|info| info.standing);
        let comes =
            operation.add == NodeId(0) || standing(operation.add) == Some(Standing::Joining);
        let goes =
            operation.remove == NodeId(0) || standing(operation.remove) == Some(Standing::Voter);
        let some = operation.add != operation.remove;
        let dated = (1..=self.version).contains(&operation.operation);
        if comes && goes && some && dated { Ok(()) } else { Err("an impossible operation") }
    }
}

impl State {
    /// Returns the member table and this shard's fence.
    pub fn members(&self) -> &Members {
        &self.members
    }

    pub(crate) fn member(&mut self, step: &mut Step<'_>, command: &MemberCommand) -> Outcome {
        let mut members = (*self.members).clone();
        let operation = match members.apply(command) {
            Ok(operation) => operation,
            Err(code) => return self.refusal(code, Token(0)),
        };
        let fences = matches!(command, MemberCommand::Fence { .. });
        let version = if fences { members.fence } else { members.version };
        let mut revision = Revision(self.revision);
        if members != *self.members {
            revision = self.raise(step);
            self.members = Rc::new(members);
        }
        Outcome::Members { version, operation, revision }
    }
}

impl Members {
    /// Applies a command. Returns the number of the operation that it concerns; 0 if there is none.
    fn apply(&mut self, command: &MemberCommand) -> Result<u64, ErrorCode> {
        match command {
            MemberCommand::Found(members) => self.found(members),
            MemberCommand::Start { add, remove } => self.start(add.as_ref(), *remove),
            MemberCommand::Promote { operation } => {
                match self.under_way(*operation)?.phase {
                    MemberPhase::Learn => self.enter(MemberPhase::Vote),
                    MemberPhase::Vote => {}
                    MemberPhase::Undo => return Err(ErrorCode::MEMBER_CHANGE_OVER),
                }
                Ok(*operation)
            }
            MemberCommand::Abort { operation } => {
                match self.under_way(*operation)?.phase {
                    MemberPhase::Learn | MemberPhase::Vote => self.enter(MemberPhase::Undo),
                    MemberPhase::Undo => {}
                }
                Ok(*operation)
            }
            MemberCommand::Finish { operation, version } => self.finish(*operation, *version),
            MemberCommand::Fence { version } => {
                if *version < self.fence {
                    return Err(ErrorCode::MEMBER_CHANGE_OVER);
                }
                self.fence = *version;
                Ok(0)
            }
            MemberCommand::Forget if self.operation.is_some() => {
                Err(ErrorCode::MEMBER_CHANGE_UNDER_WAY)
            }
            MemberCommand::Forget => {
                let before = self.clone();
                self.nodes.retain(|_, info| !before.is_superseded(info));
                self.version += u64::from(*self != before);
                Ok(0)
            }
        }
    }

    fn found(&mut self, members: &[MemberEntry]) -> Result<u64, ErrorCode> {
        if self.version > 0 {
            return Err(ErrorCode::ALREADY_BEGUN);
        }
        let ascend = members.windows(2).all(|pair| pair[0].node < pair[1].node);
        if members.is_empty() || members.len() > MEMBERS_MAX || !ascend {
            return Err(ErrorCode::TOO_MANY_MEMBERS);
        }
        for entry in members {
            self.put(entry.clone(), Standing::Voter);
        }
        self.version = 1;
        Ok(0)
    }

    fn start(
        &mut self,
        add: Option<&MemberEntry>,
        remove: Option<NodeId>,
    ) -> Result<u64, ErrorCode> {
        if self.version == 0 {
            return Err(ErrorCode::NOT_READY);
        }
        let goes = remove.unwrap_or(NodeId(0));
        let comes = add.map_or(NodeId(0), |entry| entry.node);
        if let Some(operation) = self.operation {
            let known = self.nodes.get(&comes).map(|info| &info.entry);
            let same = operation.add == comes
                && operation.remove == goes
                && operation.phase != MemberPhase::Undo
                && known.map(|entry| entry.disk) == add.map(|entry| entry.disk);
            let code = ErrorCode::MEMBER_CHANGE_UNDER_WAY;
            return if same { Ok(operation.operation) } else { Err(code) };
        }
        if let Some(entry) = add {
            self.check_new(entry)?;
        }
        if let Some(node) = remove
            && self.nodes.get(&node).map(|info| info.standing) != Some(Standing::Voter)
        {
            return Err(ErrorCode::NOT_A_MEMBER);
        }
        let voters = self.voters_len() + usize::from(add.is_some()) - usize::from(remove.is_some());
        if voters == 0 {
            return Err(ErrorCode::LAST_VOTER);
        }
        if voters > MEMBERS_MAX {
            return Err(ErrorCode::TOO_MANY_MEMBERS);
        }
        let phase = match add {
            Some(entry) => {
                self.put(entry.clone(), Standing::Joining);
                MemberPhase::Learn
            }
            None if remove.is_some() => MemberPhase::Vote,
            None => return Err(ErrorCode::BAD_COMBINATION),
        };
        self.version += 1;
        let operation = self.version;
        self.operation = Some(MemberOperation { operation, phase, add: comes, remove: goes });
        Ok(operation)
    }

    fn check_new(&self, entry: &MemberEntry) -> Result<(), ErrorCode> {
        let used = self.nodes.contains_key(&entry.node) || self.knows_disk(entry.disk);
        if used || entry.node == NodeId(0) || entry.disk == DiskId::UNKNOWN {
            return Err(ErrorCode::NODE_ID_USED);
        }
        if self.nodes.len() >= MEMBERS_EVER_MAX {
            return Err(ErrorCode::TOO_MANY_MEMBERS);
        }
        let fits = |addr: &String| addr.len() <= ADDR_LEN_MAX;
        if !fits(&entry.peer_addr) || !fits(&entry.client_addr) || entry.peer_addr.is_empty() {
            return Err(ErrorCode::BAD_COMBINATION);
        }
        Ok(())
    }

    /// Returns the operation in progress if it has this number.
    fn under_way(&self, operation: u64) -> Result<MemberOperation, ErrorCode> {
        let present = self.operation.filter(|present| present.operation == operation);
        present.ok_or(ErrorCode::MEMBER_CHANGE_OVER)
    }

    fn enter(&mut self, phase: MemberPhase) {
        self.version += 1;
        if let Some(operation) = &mut self.operation {
            operation.phase = phase;
        }
    }

    fn finish(&mut self, number: u64, version: u64) -> Result<u64, ErrorCode> {
        let operation = self.under_way(number)?;
        // The shards were changed for an older version of the table, which is not what is wanted
        // any more.
        if version != self.version {
            return Err(ErrorCode::MEMBER_CHANGE_OVER);
        }
        match operation.phase {
            MemberPhase::Learn => return Err(ErrorCode::MEMBER_CHANGE_OVER),
            MemberPhase::Vote => {
                if let Some(info) = self.nodes.get_mut(&operation.add) {
                    info.standing = Standing::Voter;
                }
                self.retire(operation.remove);
            }
            MemberPhase::Undo => self.retire(operation.add),
        }
        self.operation = None;
        self.version += 1;
        Ok(number)
    }
}

#[cfg(test)]
mod tests;
