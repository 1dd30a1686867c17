//! The Python package, installed by pip, and the programs in `docs/recipes`.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::{beside_others, binary};
use leasehold_harness::skip;

use crate::support::{is_installed, package_dir, run, run_to_end, work_dir};

/// Installs the package as its README says, and returns the interpreter that has it.
fn interpreter() -> Option<PathBuf> {
    if !is_installed("python3") {
        return None;
    }
    let environment = work_dir().join("python");
    let mut venv = Command::new("python3");
    venv.args(["-m", "venv", "--clear"]).arg(&environment);
    if !venv.output().is_ok_and(|output| output.status.success()) {
        skip::missing("Python's module venv (python3-venv in Debian)");
        return None;
    }
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("target/tmp");
    let mut pip = Command::new(environment.join("bin/pip"));
    pip.args(["install", "--no-index", "--disable-pip-version-check"]);
    pip.arg(package_dir().join("python"));
    // The outer make's flags and job server are not meant for the one that pip runs.
    pip.env_remove("MAKEFLAGS").env("CARGO_TARGET_DIR", target).env("PROFILE", "dev");
    run(&mut pip);
    Some(environment.join("bin/python"))
}

#[test]
fn python_programs_use_the_package() {
    let Some(python) = interpreter() else { return };
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default()).expect("it starts");
    let nodes: Vec<_> = cluster.ids().filter_map(|id| cluster.pid(id)).collect();
    let nodes: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    let leasehold = binary("leasehold").expect("it is built");
    let programs = leasehold.parent().expect("it is in a directory").to_owned();
    let path = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths([programs].into_iter().chain(env::split_paths(&path)));
    let path = path.expect("no directory has a colon in its name");
    let tests = fs::read_dir(package_dir().join("python/tests")).expect("it exists");
    for test in tests.map(|entry| entry.expect("readable").path()) {
        if !test.file_name().is_some_and(|name| name.to_string_lossy().starts_with("test_")) {
            continue;
        }
        let mut command = Command::new(&python);
        command.arg("-B").arg(test).env("PATH", &path);
        command.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
        command.env("LEASEHOLD_NODE_PIDS", nodes.join(","));
        run_to_end(command);
    }
}
