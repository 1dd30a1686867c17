//! The options of `bench interfaces`. A build without the clients of other systems has only these.

use std::path::PathBuf;

use clap::value_parser;

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// Chooses the sizes.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Multiplies the large sizes, to show how time grows with the work.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..))]
    pub scale: u8,
    /// Only the jobs whose names contain this.
    #[arg(long, default_value = "")]
    pub jobs: String,
    /// Only Rust, and the interfaces whose names contain this.
    #[arg(long, default_value = "")]
    pub through: String,
    /// The directory that `bench/interfaces/build.sh` has filled.
    #[arg(long, default_value = "target/interfaces")]
    pub programs: PathBuf,
    /// Print one row for each job.
    #[arg(long)]
    pub short: bool,
}
