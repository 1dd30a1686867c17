//! The test programs, and the tiers in which they are run: the cheapest first.

use std::fmt;
use std::time::Duration;

/// One test program.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Program {
    pub(crate) package: &'static str,
    /// The name of its target; `lib` for a crate's unit tests.
    pub(crate) target: &'static str,
    pub(crate) arguments: &'static [&'static str],
    /// Time limit; a program that takes longer counts as hanging.
    pub(crate) limit: Duration,
}

impl Program {
    /// A single test of a program.
    pub(crate) fn one_test(
        package: &'static str,
        target: &'static str,
        test: &'static str,
    ) -> Self {
        Self { arguments: vec!["--exact", test].leak(), ..program(package, target) }
    }

    /// Returns whether it starts the workspace's own programs.
    pub(crate) fn needs_bins(&self) -> bool {
        matches!(self.package, BENCH | CLI) || self.package == CLIENT && self.target != "lib"
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let package = self.package.trim_start_matches("leasehold-");
        write!(f, "{package} {}", self.target)?;
        self.arguments.iter().try_for_each(|argument| write!(f, " {argument}"))
    }
}

/// Programs of one kind. `make test-all` runs all but the last ones, at the same size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// Frames and connections.
    Protocol,
    /// The state machine and lease time.
    Core,
    /// The server's unit tests.
    Server,
    /// The log: recovery, damage, crash images.
    Wal,
    /// Raft on simulated nodes.
    Raft,
    /// One shard's service on simulated nodes.
    Shard,
    /// The whole server on virtual time.
    Simulator,
    /// The client's core on virtual time.
    Client,
    /// Client and command line against a real cluster.
    Cluster,
    /// Faults on real processes.
    Processes,
    /// The simulator with more seeds than `make test-all` takes.
    LongSimulator,
    /// The tests that a patch names.
    Named(&'static [Program]),
}

const LIMIT: Duration = Duration::from_mins(5);

const fn program(package: &'static str, target: &'static str) -> Program {
    Program { package, target, arguments: &[], limit: LIMIT }
}

/// The tests of a program whose names contain one of `filters`.
const fn part(
    package: &'static str,
    target: &'static str,
    filters: &'static [&'static str],
) -> Program {
    Program { arguments: filters, ..program(package, target) }
}

const PROTOCOL: &str = "leasehold-protocol";
const CORE: &str = "leasehold-core";
const SERVER: &str = "leasehold-server";
const SIM: &str = "leasehold-sim";
const CLIENT: &str = "leasehold";
const CLI: &str = "leasehold-cli";
const BENCH: &str = "leasehold-bench";

static PROTOCOL_TESTS: [Program; 2] = [program(PROTOCOL, "protocol"), program(PROTOCOL, "lib")];
static CORE_TESTS: [Program; 4] = [
    part(CORE, "state", &["scripts::"]),
    program(CORE, "lib"),
    part(CORE, "state", &["batch::", "wheel::", "model::"]),
    part(CORE, "state", &["search::"]),
];
static SERVER_TESTS: [Program; 1] = [program(SERVER, "lib")];
static WAL_TESTS: [Program; 1] = [program(SERVER, "wal")];
static RAFT_TESTS: [Program; 2] =
    [part(SERVER, "simulated", &["raft::"]), part(SERVER, "process", &["suites::"])];
static SHARD_TESTS: [Program; 1] = [part(SERVER, "simulated", &["shard::", "takeover::"])];
static SIMULATOR: [Program; 1] = [Program { limit: LONG, ..program(SIM, "sim") }];
static CLIENT_TESTS: [Program; 1] = [program(CLIENT, "lib")];
static CLUSTER_TESTS: [Program; 2] =
    [part(CLIENT, "client", &["api::", "cluster::"]), program(CLI, "cli")];
static PROCESS_TESTS: [Program; 5] = [
    part(BENCH, "smoke", &["restart::", "snapshot::", "modes::"]),
    part(BENCH, "system", &["contention::", "watch::"]),
    part(BENCH, "system", &["identity::"]),
    part(BENCH, "system", &["recipes_leader::"]),
    part(BENCH, "system", &["members::"]),
];
static LONG_SIMULATOR: [Program; 1] =
    [Program { arguments: &["--seeds", "100"], limit: LONG, ..program(SIM, "sim") }];

const LONG: Duration = Duration::from_mins(30);

impl Tier {
    pub(crate) fn programs(self) -> &'static [Program] {
        match self {
            Self::Protocol => &PROTOCOL_TESTS,
            Self::Core => &CORE_TESTS,
            Self::Server => &SERVER_TESTS,
            Self::Wal => &WAL_TESTS,
            Self::Raft => &RAFT_TESTS,
            Self::Shard => &SHARD_TESTS,
            Self::Simulator => &SIMULATOR,
            Self::Client => &CLIENT_TESTS,
            Self::Cluster => &CLUSTER_TESTS,
            Self::Processes => &PROCESS_TESTS,
            Self::LongSimulator => &LONG_SIMULATOR,
            Self::Named(programs) => programs,
        }
    }
}
