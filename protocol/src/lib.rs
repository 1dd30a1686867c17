//! Leasehold's wire protocol: everything sent between clients and nodes, and among nodes.
//!
//! It defines the vocabulary (identifiers, limits, commands, outcomes, events, error codes), the
//! frame (length, header, checksum) and the sans-I/O connection that both sides use. It never opens
//! a socket or reads a clock, and it limits the memory allocated for bytes not received yet.
//!
//! Every body is an rkyv archive of flat types: explicit little-endian, 32-bit relative pointers,
//! no alignment (see [`packed`]), no recursion. A body is validated (`bytecheck`) only after its
//! length and its checksum were accepted. The module `wire` describes it byte by byte, and
//! `docs/reference/protocol.md` says what a client must do.
#![no_std]
#![deny(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod access;
pub mod backup;
pub mod birth;
pub mod codec;
pub mod command;
pub mod conn;
pub mod error;
pub mod event;
pub mod frame;
pub mod group;
pub mod health;
pub mod history;
pub mod ids;
pub mod kind;
pub mod lease;
pub mod limits;
pub mod load;
pub mod member;
pub mod outcome;
pub mod packed;
pub mod peer;
pub mod proof;
pub mod quarantine;
pub mod reply;
pub mod request;
mod scratch;
pub mod shard;
#[doc(hidden)]
pub mod sorted;
pub mod watch;
#[doc = include_str!("wire.md")]
#[allow(clippy::doc_markdown, reason = "the tables name fields without backticks")]
pub mod wire {}
pub mod work;
