//! A batch of commands as one entry of the log.
//!
//! Bytes: format version (1), wall clock of the proposer (u64), number of commands (u32), then each
//! command as a u32 length and its rkyv archive, exactly as the client sent it; all little-endian.
//! So a batch can be built command by command, and its size is known at any time.

use alloc::vec::Vec;

use leasehold_protocol::codec;
use leasehold_protocol::command::{ArchivedCommand, Command, Level};
use leasehold_protocol::member::MemberCommand;
use rkyv::Deserialize;
use rkyv::api::low::{LowDeserializer, deserialize};
use rkyv::rancor::Failure;

use crate::deferred::GRANTS_MAX;

/// The format that `Batch::encode` writes.
pub const BATCH_VERSION: u8 = 2;
/// The same bytes, in a batch that has a `Command::Policy`.
const POLICY_VERSION: u8 = 3;
/// The same bytes, in a batch that has a `MemberCommand::Forget`.
const FORGET_VERSION: u8 = 4;
/// The same bytes, in a batch that has a `Command::Upgrade` or a `Command::SwitchOver`.
const LEVEL_2_VERSION: u8 = 5;
/// The same bytes, in a batch that switches to `Level::V3`, or has a command of that level.
const LEVEL_3_VERSION: u8 = 6;
/// The same bytes, but a command of such a batch grants any number of holds.
const UNLIMITED_VERSION: u8 = 1;

const HEADER_LEN: usize = 13;
const COUNT_AT: core::ops::Range<usize> = 9..13;

/// The content of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The proposer's wall clock, in Unix milliseconds; for display only.
    pub wall_ms: u64,
    /// The commands, in the order in which they are applied.
    pub commands: Vec<Command>,
}

/// An encoded batch that was validated, to be applied without copying its commands.
pub struct BatchView<'a> {
    /// See `Batch`.
    pub wall_ms: u64,
    /// Maximum number of holds that each command grants to waiters.
    pub grants_max: usize,
    /// See `Batch`.
    pub commands: Vec<&'a ArchivedCommand>,
}

/// Why a batch cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// Unknown format version: the batch was written by a newer build.
    #[error("a batch of format version {0}; this build reads versions up to {LEVEL_3_VERSION}")]
    Version(u8),
    /// The bytes end too early or continue after the last command.
    #[error("a batch whose length does not fit its content")]
    Length,
    /// A command is malformed.
    #[error("command {0} of a batch is malformed")]
    Malformed(u32),
}

impl Batch {
    /// Returns the bytes for the log.
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = BatchWriter::new(self.wall_ms);
        self.commands.iter().for_each(|command| writer.push(command));
        writer.finish()
    }

    /// Decodes what `encode` wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let BatchView { wall_ms, commands, .. } = BatchView::of(bytes)?;
        Ok(Self { wall_ms, commands: commands.into_iter().map(native).collect() })
    }
}

impl<'a> BatchView<'a> {
    /// Reads what `Batch::encode` wrote. The input is not trusted: every command is validated, and no
    /// memory is allocated for counts and lengths that exceed the input.
    pub fn of(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let grants_max = match bytes.first() {
            Some(&UNLIMITED_VERSION) => usize::MAX,
            Some(&(BATCH_VERSION..=LEVEL_3_VERSION)) => GRANTS_MAX,
            Some(&version) => return Err(DecodeError::Version(version)),
            None => return Err(DecodeError::Length),
        };
        let (header, mut rest) = bytes.split_at_checked(HEADER_LEN).ok_or(DecodeError::Length)?;
        let wall_ms = u64::from_le_bytes(header[1..9].try_into().expect("8 bytes"));
        let count = u32::from_le_bytes(header[COUNT_AT].try_into().expect("4 bytes"));
        let mut commands = Vec::with_capacity((count as usize).min(rest.len() / 8));
        for index in 0..count {
            let (len, after) = rest.split_first_chunk().ok_or(DecodeError::Length)?;
            let len = u32::from_le_bytes(*len) as usize;
            let (archive, after) = after.split_at_checked(len).ok_or(DecodeError::Length)?;
            commands.push(access(archive).ok_or(DecodeError::Malformed(index))?);
            rest = after;
        }
        let view = Self { wall_ms, grants_max, commands };
        if rest.is_empty() { Ok(view) } else { Err(DecodeError::Length) }
    }
}

/// Validates the archive of a command.
pub(crate) fn access(archive: &[u8]) -> Option<&ArchivedCommand> {
    rkyv::access::<_, Failure>(archive).ok()
}

/// Copies a value out of a valid archive.
#[inline]
pub(crate) fn native<T>(archived: &impl Deserialize<T, LowDeserializer<Failure>>) -> T {
    deserialize(archived).expect("it was validated")
}

/// Builds a batch's bytes one command at a time.
#[derive(Clone, Debug)]
pub struct BatchWriter {
    bytes: Vec<u8>,
    count: u32,
}

impl BatchWriter {
    /// Creates an empty batch.
    pub fn new(wall_ms: u64) -> Self {
        Self::with_capacity(wall_ms, 0)
    }

    /// Creates an empty batch with room for commands of this many bytes.
    pub fn with_capacity(wall_ms: u64, len: usize) -> Self {
        let mut bytes = Vec::with_capacity(HEADER_LEN + len);
        bytes.push(BATCH_VERSION);
        bytes.extend_from_slice(&wall_ms.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        Self { bytes, count: 0 }
    }

    /// Appends a command.
    pub fn push(&mut self, command: &Command) {
        let version = match command {
            Command::Upgrade { to: Level::V3 }
            | Command::RaiseTokens { .. }
            | Command::RestoreLimit(_) => LEVEL_3_VERSION,
            Command::Upgrade { .. } | Command::SwitchOver { .. } => LEVEL_2_VERSION,
            Command::Member(MemberCommand::Forget) => FORGET_VERSION,
            Command::Policy(_) => POLICY_VERSION,
            _ => BATCH_VERSION,
        };
        self.bytes[0] = self.bytes[0].max(version);
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 4]);
        codec::encode_into(command, &mut self.bytes);
        let len = (self.bytes.len() - start - 4) as u32;
        self.bytes[start..start + 4].copy_from_slice(&len.to_le_bytes());
        self.count += 1;
    }

    /// Returns the number of commands so far.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether the batch has no commands yet.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Encoded size so far, in bytes.
    pub fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    /// Completes the batch and returns the bytes for the log.
    pub fn finish(mut self) -> Vec<u8> {
        self.bytes[COUNT_AT].copy_from_slice(&self.count.to_le_bytes());
        self.bytes
    }
}
