//! The border to C. It knows no kind of object, and has all `unsafe` code.

pub(crate) mod border;
pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod fork;
pub(crate) mod handle;
pub(crate) mod key_reports;
pub(crate) mod layout;
pub(crate) mod options;
pub(crate) mod panic;
pub(crate) mod queue;
pub(crate) mod signals;
mod slot;
pub(crate) mod structs;
pub(crate) mod time;
