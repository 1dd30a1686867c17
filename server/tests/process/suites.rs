//! openraft's conformance suite for runtimes, run on both runtimes of this project.

use leasehold_server::rt::runtime::OsRt;
use leasehold_sim_env::rt::SimRt;
use openraft_rt::testing::Suite;

#[test]
fn glommio_passes_the_runtime_suite() {
    Suite::<OsRt>::test_all();
}

#[test]
fn the_simulator_passes_the_runtime_suite() {
    Suite::<SimRt>::test_all();
}
