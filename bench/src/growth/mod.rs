//! Measurements with many sessions, each of which holds a lock and is renewed.

pub mod deaths;
#[cfg(feature = "peers")]
pub(crate) mod etcd;
pub mod holders;
pub mod renewals;
pub mod rounds;
