//! The Python package, installed by pip, and the programs in `docs/recipes`.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold_harness::cluster::{Cluster, Spec, token_hash};
use leasehold_harness::command::Printed as _;
use leasehold_harness::process::{beside_others, binary, tool};
use leasehold_harness::skip;

use crate::support::{command, is_installed, package_dir, run, run_to_end, work_dir};

/// Returns the interpreter that has pytest and gevent, or reports the calling test as skipped.
fn python_with_tools() -> Option<PathBuf> {
    let python = package_dir().join("../target/tools/python/bin/python");
    if !python.exists() {
        skip::missing("pytest and gevent, which .ci/install installs");
        return None;
    }
    Some(python)
}

/// Installs the package as its README says, and returns the interpreter that has it.
fn install_package() -> PathBuf {
    let environment = work_dir().join("python");
    run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&environment));
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("target/tmp");
    let mut pip = Command::new(environment.join("bin/pip"));
    pip.args(["install", "--no-index", "--disable-pip-version-check"]);
    pip.arg(package_dir().join("python"));
    // The outer make's flags and job server are not meant for the one that pip runs.
    pip.env_remove("MAKEFLAGS").env("CARGO_TARGET_DIR", target).env("PROFILE", "dev");
    // Packs the library of `make build`. `make test-dist` lets pip compile one.
    pip.env("CARGO", "true");
    tool("libleasehold_c.so").expect("it is built");
    run(&mut pip);
    environment.join("bin/python")
}

fn node_pids(cluster: &Cluster) -> String {
    let pids = cluster.ids().filter_map(|id| cluster.pid(id));
    pids.map(|pid| pid.to_string()).collect::<Vec<_>>().join(",")
}

#[test]
#[ignore = "external"]
fn python_programs_use_the_package() {
    let Some(with_tools) = python_with_tools() else { return };
    let python = install_package();
    run_the_packages_tests(&python);
    run_the_manuals_test(&python, &with_tools);
}

fn run_the_packages_tests(python: &Path) {
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default()).expect("it starts");
    let leasehold = binary("leasehold").expect("it is built");
    let programs = leasehold.parent().expect("it is in a directory").to_owned();
    let path = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths([programs].into_iter().chain(env::split_paths(&path)));
    let path = path.expect("no directory has a colon in its name");
    let tests = fs::read_dir(package_dir().join("python/tests")).expect("it exists");
    let mut tests: Vec<_> = tests.map(|entry| entry.expect("readable")).collect();
    tests.retain(|test| test.file_name().to_string_lossy().starts_with("test_"));
    assert!(!tests.is_empty(), "the package has no tests");
    for test in tests {
        let mut command = Command::new(python);
        command.arg("-B").arg(test.path()).env("PATH", &path);
        command.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
        command.env("LEASEHOLD_NODE_PIDS", node_pids(&cluster));
        run_to_end(command);
    }
}

/// Pytest must find the fixture through the installed package.
fn run_the_manuals_test(python: &Path, with_tools: &Path) {
    const SITE: &str = "import site; print(site.getsitepackages()[0])";
    let page = include_str!("../../../docs/use/testing.md");
    let block = page.split("```").find_map(|part| part.strip_prefix("python\n"));
    let file = work_dir().join("test_job.py");
    fs::write(&file, block.expect("the page has one")).expect("writable");
    let mut pytest = Command::new(python);
    pytest.args(["-B", "-m", "pytest", "-q", "-p", "no:cacheprovider"]).arg(file);
    let packages = run(Command::new(with_tools).args(["-c", SITE]));
    pytest
        .env("PYTHONPATH", packages.stdout().trim())
        .env("LEASEHOLDD", binary("leaseholdd").expect("it is built"));
    run_to_end(pytest);
}

/// Returns a command for an interpreter, which finds the package in the repository.
fn uninstalled(python: impl AsRef<Path>) -> Command {
    let mut python = command(python.as_ref());
    python.arg("-B").env("PYTHONPATH", package_dir().join("python"));
    python
}

#[test]
#[ignore = "external"]
fn python_programs_run_under_gevent() {
    let Some(with_tools) = python_with_tools() else { return };
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default()).expect("it starts");
    for order in ["early", "late"] {
        let mut python = uninstalled(&with_tools);
        python.arg(package_dir().join("python/tests/with_gevent.py")).arg(order);
        python.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
        python.env("LEASEHOLD_NODE_PIDS", node_pids(&cluster));
        run_to_end(python);
    }
}

#[test]
#[ignore = "external"]
fn slow_python_programs_share_a_quota_of_two_sessions() {
    const TOKEN: &str = "the-access-token-of-the-red-tenant";
    if !is_installed("python3") {
        return;
    }
    let rules =
        format!("[red]\nlock = ['*']\nsessions = 2\ntoken-sha256 = '{}'", token_hash(TOKEN));
    let spec = Spec { nodes: 1, shards: 1, permissions: Some(rules), ..Spec::default() };
    let cluster = Cluster::start(spec).expect("it starts");
    let token = cluster.path().join("token");
    fs::write(&token, TOKEN).expect("written");
    let mut python = uninstalled("python3");
    python.arg(package_dir().join("python/tests/with_quota.py"));
    python.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
    python.env("LEASEHOLD_ACCESS_TOKEN_FILE", token);
    run_to_end(python);
}

#[test]
#[ignore = "external"]
fn python_programs_find_a_secure_cluster_by_variables_or_arguments() {
    const PROGRAM: &str = r#"
import os, pathlib, shutil, sys, leasehold
def lock(*address, **files):
    with leasehold.connect(*address, **files) as client, client.lock("k") as lock:
        assert client.get("k").holders[0].token == lock.token
lock()
address = os.environ["LEASEHOLD_ENDPOINTS"]
lock(address)
def is_plain(**files):
    try:
        lock(address, **files)
    except leasehold.Error as error:
        return error.code == 120
assert is_plain(ca="", cert="", cert_key=""), "an empty argument turns the variable off"
del os.environ["LEASEHOLD_ENDPOINTS"]
assert is_plain(), "the variables do not apply to other nodes"
files = {name: os.environ.pop("LEASEHOLD_" + name.upper()) for name in ("ca", "cert", "cert_key")}
files["ca"] = shutil.copy(files["ca"], pathlib.Path(sys.argv[1], "r&d ca.pem"))
lock(address, **files)
"#;
    if !is_installed("python3") {
        return;
    }
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default().secure().expect("keys")).expect("it starts");
    let command_line = cluster.command_line().expect("it is built");
    let mut python = uninstalled("python3");
    python.envs(command_line.get_envs().filter_map(|(name, value)| Some((name, value?))));
    python.args(["-c", PROGRAM]).arg(cluster.path());
    run_to_end(python);
}
