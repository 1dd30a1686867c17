//! The two versions, and where their programs are.

use std::path::PathBuf;

use leasehold_harness::process::binary;

/// Names the directory with `leaseholdd` and `leasehold` of the last release.
const RELEASE_DIR_VAR: &str = "LEASEHOLD_RELEASE_DIR";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    /// The last release.
    Old,
    /// The programs under test.
    New,
}

impl Version {
    pub(crate) const BOTH: [Self; 2] = [Self::Old, Self::New];

    /// Returns the directory of this version's programs.
    pub(crate) fn programs(self) -> PathBuf {
        let server = binary("leaseholdd").and_then(std::fs::canonicalize).expect("it is built");
        let new = server.parent().expect("a directory").to_owned();
        if self == Self::New {
            return new;
        }
        let Some(old) = std::env::var_os(RELEASE_DIR_VAR).map(PathBuf::from) else {
            panic!("{RELEASE_DIR_VAR} must name the last release's programs: run `make upgrade`");
        };
        for program in ["leaseholdd", "leasehold"].map(|name| old.join(name)) {
            assert!(program.is_file(), "{RELEASE_DIR_VAR}: {} is missing", program.display());
        }
        let old = old.canonicalize().expect("it exists");
        assert_ne!(old, new, "{RELEASE_DIR_VAR} names the programs under test");
        old
    }
}
