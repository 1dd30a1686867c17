//! The Kafka example, whose JUnit test runs it under faults beside a real broker.

use std::fs;
use std::process::Command;

use leasehold_harness::command::Printed as _;
use leasehold_harness::languages::java;
use leasehold_harness::process::{beside_others, binary};

use crate::java::{empty_dir, maven_turn};
use crate::support::{package_dir, run};

#[test]
fn the_example_depends_on_this_version() {
    let pom = fs::read_to_string(package_dir().join("java/kafka/pom.xml")).expect("readable");
    assert!(pom.contains(concat!("<leasehold.version>", env!("CARGO_PKG_VERSION"), "<")));
}

#[test]
#[ignore = "extended"]
fn each_record_is_written_once_and_in_order() {
    if !java::installed() {
        return;
    }
    let (jar, output) = (java::jar(), empty_dir("kafka"));
    let server = binary("leaseholdd").expect("it is built");
    let maven = |arguments: &[&str]| {
        let mut maven = Command::new("mvn");
        maven.current_dir(package_dir().join("java/kafka"));
        maven.env("MAVEN_OPTS", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC");
        maven.args(["--batch-mode", "--no-transfer-progress", "-Ptest"]).args(arguments);
        maven.arg(format!("-Djar={}", jar.display())).arg(format!("-Doutput={output}"));
        maven.arg(format!("-Dprograms={}", server.parent().expect("it is a file").display()));
        run(&mut maven).stdout()
    };
    {
        // Surefire downloads what the test needs, although no test is in this group.
        let _turn = maven_turn();
        maven(&["package", "-Dgroups=nothing"]);
    }
    let _slot = beside_others();
    let printed = maven(&["--offline", "surefire:test"]);
    assert!(printed.contains("Tests run: 1, Failures: 0, Errors: 0, Skipped: 0"), "{printed}");
}
