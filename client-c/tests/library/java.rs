//! The Java library as a jar: its JUnit tests, its setup, and the programs in the manual.

use std::fs;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use leasehold_harness::cluster::{Cluster, Spec, token_hash};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::documents;
use leasehold_harness::languages::java::{self, Program};
use leasehold_harness::process::{beside_others, binary};

use crate::support::{package_dir, run, run_to_end, skipped, work_dir};

/// Compiles the programs of the JUnit tests. Returns `None` without a JDK.
fn classes() -> Option<Program> {
    let source = package_dir().join("java/src/test/java/programs/Programs.java");
    java::installed().then(|| java::build(&[source]))
}

/// Returns the path of an empty directory.
pub(crate) fn empty_dir(name: &str) -> String {
    let dir = work_dir().join("java").join(name);
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).expect("writable");
    dir.display().to_string()
}

/// Maven's downloads into its local repository must not overlap.
pub(crate) fn maven_turn() -> MutexGuard<'static, ()> {
    static MAVEN: Mutex<()> = Mutex::new(());
    MAVEN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn run_junit(target: &str) {
    if !java::installed() {
        return;
    }
    java::jar();
    let _turn = maven_turn();
    let _slot = beside_others();
    let server = binary("leaseholdd").expect("it is built");
    let mut make = java::make(target, empty_dir(target).as_ref());
    make.arg(format!("PROGRAMS={}", server.parent().expect("it is a file").display()));
    run(&mut make);
}

#[test]
#[ignore = "external"]
fn junit_tests_pass() {
    run_junit("test");
}

#[test]
#[ignore = "external"]
fn the_adapters_work_in_spring_boot() {
    run_junit("test-adapters");
}

#[test]
#[ignore = "external"]
fn threads_share_a_quota_of_two_sessions() {
    const TOKEN: &str = "the-access-token-of-the-red-tenant";
    let Some(classes) = classes() else { return };
    let _slot = beside_others();
    let rules =
        format!("[red]\nlock = ['*']\nsessions = 2\ntoken-sha256 = '{}'", token_hash(TOKEN));
    let spec = Spec { nodes: 1, shards: 1, permissions: Some(rules), ..Spec::default() };
    let cluster = Cluster::start(spec).expect("it starts");
    let token = cluster.path().join("r&d token");
    fs::write(&token, TOKEN).expect("written");
    let mut jvm = classes.command("programs.Programs");
    jvm.arg("quota").env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
    jvm.env("LEASEHOLD_ACCESS_TOKEN_FILE", token);
    run_to_end(jvm);
}

#[test]
#[ignore = "external"]
fn documents_run_against_a_secure_cluster() {
    if !java::installed() {
        return;
    }
    let _slot = beside_others();
    let spec = Spec { nodes: 1, ..Spec::default() }.secure().expect("keys");
    let cluster = Cluster::start(spec).expect("it starts");
    let (mut names, mut sources) = (Vec::new(), Vec::new());
    let blocks = documents::all().expect("readable").into_iter().flat_map(|page| page.blocks());
    for block in blocks.filter(|block| block.language == "java" && block.not_run.is_none()) {
        let name = block.text.split_whitespace().skip_while(|word| *word != "class").nth(1);
        let name = name.unwrap_or_else(|| panic!("{}: no class", block.place));
        // Blocks may use the same class name.
        let package = format!("block{}", names.len());
        println!("{package}: {}", block.place);
        let source = format!("{}/{name}.java", empty_dir(&package));
        let text = block.text.replace("127.0.0.1:7400", &cluster.endpoint_list());
        fs::write(&source, format!("package {package}; {text}")).expect("writable");
        sources.push(source.into());
        names.push(format!("{package}.{name}"));
    }
    assert!(!names.is_empty(), "no document has an example in Java");
    let programs = java::build(&sources);
    let command_line = cluster.command_line().expect("it is built");
    for name in names {
        let mut jvm = programs.command(&name);
        jvm.envs(command_line.get_envs().filter_map(|(name, value)| Some((name, value?))));
        jvm.env("LEASEHOLDD", binary("leaseholdd").expect("it is built"));
        run_to_end(jvm);
    }
}

#[test]
#[ignore = "external"]
fn setup_errors_name_the_remedy_and_leave_no_files() {
    let Some(classes) = classes() else { return };
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
    let dir = empty_dir("unpacked");
    let program = |property: &str, name: &str| {
        let mut jvm = classes.jvm();
        jvm.args([property, "programs.Programs", name]);
        jvm.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
        jvm.env("LEASEHOLDD", format!("{dir}/missing"));
        jvm
    };
    let temporary = format!("-Djava.io.tmpdir={dir}");
    for (property, name, remedy) in [
        (temporary.clone(), "node", "Install the leasehold-server package"),
        (format!("{temporary}/missing"), "lock", "a writable directory"),
        (format!("-Dleasehold.library={dir}/missing"), "lock", "Check the system property"),
    ] {
        let error = program(&property, name).exits(1).stderr();
        assert!(error.contains(remedy), "{error}");
    }
    assert_eq!(fs::read_dir(&dir).expect("readable").count(), 0);

    let script = r#"mount -t tmpfs -o noexec none "$0" || exit; "$@"; ls -A "$0""#;
    let jvm = program(&temporary, "lock");
    let mut unshare = Command::new("unshare");
    unshare.args(["-Urm", "sh", "-c", script, &dir]).arg(jvm.get_program()).args(jvm.get_args());
    let output = unshare.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list()).run();
    if !output.status.success() {
        return skipped("no mount namespace for a noexec directory");
    }
    assert!(output.stderr().contains("not mounted noexec"), "{}", output.text());
    assert_eq!(output.stdout(), "");
}
