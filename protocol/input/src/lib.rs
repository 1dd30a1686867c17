//! Reads the files and values that people give to Leasehold, and makes their text safe to show.
//!
//! The server, the command line and the libraries all read through this crate. It accepts the ways
//! in which editors and shells save the same content, and refuses or reports what it would have to
//! guess.
//!
//! An error is a short sentence for people. It does not name the file, which the caller knows, and
//! never quotes a secret.
#![forbid(unsafe_code)]

pub mod address;
#[cfg(feature = "duration")]
pub mod duration;
pub mod file;
#[cfg(feature = "pem")]
pub mod pem;
pub mod secret;
pub mod show;
pub mod text;
#[cfg(feature = "toml")]
pub mod toml;
pub mod unopened;
