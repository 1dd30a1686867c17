//! What `--version` prints in Leasehold's programs.

/// The version and the commit, as in `0.2.0 (1a2b3c4)`.
pub const LONG: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("LEASEHOLD_COMMIT"), ")");
