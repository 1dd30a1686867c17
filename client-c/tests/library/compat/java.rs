//! The Java declarations and programs of the last release, with today's jar.

use std::collections::BTreeSet;
use std::fs::{self, File};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::languages::java;
use leasehold_harness::process::{Process, beside_others, binary};

use super::{frozen, scratch};
use crate::support::run_to_end;

/// The manual's programs, which end by themselves.
const PROGRAMS: [&str; 5] = ["Nightly", "Scheduler", "Export", "JobTest", "Importer"];
/// The examples, which run forever, and what they print when they work.
const EXAMPLES: [(&str, &str); 2] = [("HotStandby", "order 0"), ("PartitionConsumer", "record 1")];

/// Returns each declaration in the output of `javap`, with the name of its class. Each interface
/// counts as a declaration, so that a class can gain further ones.
fn declarations(text: &str) -> BTreeSet<(&str, &str)> {
    let (mut class, mut found) = ("", BTreeSet::new());
    for line in text.lines() {
        if let Some(head) = line.strip_suffix(" {") {
            class = head.split([' ', '<']).find(|word| word.contains('.')).expect("a name");
            let parts = head.split(" implements ").flat_map(|part| part.split(','));
            found.extend(parts.map(|part| (class, part.trim())));
        } else if let Some(member) = line.strip_prefix("  ") {
            found.insert((class, member));
        }
    }
    found
}

#[test]
#[ignore = "external"]
fn the_jar_has_every_released_declaration() {
    if !java::installed() {
        return;
    }
    let text = fs::read_to_string(frozen("java-api.txt")).expect("it was captured");
    let released = declarations(&text);
    let classes: BTreeSet<_> = released.iter().map(|(class, _)| *class).collect();
    assert!(classes.contains("leasehold.Client"), "{classes:?}");
    let mut javap = java::tool("javap");
    javap.args(["-protected", "-constants", "-cp"]).arg(java::jar()).args(classes);
    let current = javap.succeeds().stdout();
    let missing = &released - &declarations(&current);
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
#[ignore = "external"]
fn released_programs_run() {
    if !java::installed() {
        return;
    }
    // `java::build` would refuse a program that uses a deprecated name.
    let (mut javac, classes) = (java::tool("javac"), scratch("classes"));
    javac.args(["-J-XX:TieredStopAtLevel=1", "-cp"]).arg(java::jar()).arg("-d").arg(&classes);
    let names = PROGRAMS.into_iter().chain(EXAMPLES.map(|(name, _)| name));
    javac.args(names.map(|name| frozen(&format!("{name}.java")))).succeeds();

    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
    let program = |name: &str| {
        let mut jvm = java::tool("java");
        jvm.args(["--enable-native-access=ALL-UNNAMED", "-XX:-UsePerfData", "-cp"]);
        jvm.arg(format!("{}:{}", java::jar().display(), classes.display()));
        jvm.args(["-XX:TieredStopAtLevel=1", name]).current_dir(cluster.path());
        jvm.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
        jvm.env("LEASEHOLDD", binary("leaseholdd").expect("it is built"));
        jvm
    };
    for name in PROGRAMS {
        run_to_end(program(name));
    }
    for (name, report) in EXAMPLES {
        let (mut jvm, output) = (program(name), cluster.path().join(name));
        jvm.stdout(File::create(&output).expect("writable"));
        let _running = Process::spawn(jvm).expect("it starts");
        until(name, || fs::read_to_string(&output).expect("text").contains(report));
    }
}
