//! The two versions, and where their programs are.

use std::path::PathBuf;
use std::process::Command;

use leasehold_harness::command::{Printed as _, Run as _};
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

    /// Whether this version has guards and groups, which came with 0.2.0.
    pub(crate) fn has_supervisors(self) -> bool {
        self.minor() >= 2
    }

    /// Whether this version has access policies and health reports, which came with 0.4.0.
    pub(crate) fn has_policies(self) -> bool {
        self.minor() >= 4
    }

    /// Whether this version answers the exchange of capabilities, which came with 0.5.0.
    pub(crate) fn has_capabilities(self) -> bool {
        self.minor() >= 5
    }

    /// Whether this version has `rejoin` and `keep-dir`, which came with 0.6.0.
    pub(crate) fn can_rejoin(self) -> bool {
        self.minor() >= 6
    }

    /// Whether this version has the rules of level 2, which came with 0.7.0. A cluster that it founds
    /// has them from the start.
    pub(crate) fn has_level_2(self) -> bool {
        self.minor() >= 7
    }

    fn minor(self) -> u32 {
        let text =
            Command::new(self.programs().join("leasehold")).arg("--version").succeeds().stdout();
        text.split('.').nth(1).and_then(|minor| minor.parse().ok()).expect(&text)
    }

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
