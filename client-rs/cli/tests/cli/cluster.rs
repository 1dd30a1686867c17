//! The command line against a real cluster.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::{Process, binary};
use rustix::process::{Pid, Signal, kill_process};

#[test]
#[ignore = "slow"]
fn status_tells_a_missing_node_from_a_missing_majority() {
    // With `leaseholdd dev`, which must leave the other nodes running when one of them ends.
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(binary("leaseholdd").expect("built"));
    command.args(["dev", "--nodes", "3", "--port", "0", "--dir"]).arg(dir.path().join("cluster"));
    command.stdout(Stdio::piped());
    let mut dev = Process::spawn(command).expect("it starts");
    let mut lines = BufReader::new(dev.child().stdout.take().expect("piped")).lines();
    let mut setting = |name: &str| {
        let line = lines.next().expect("two lines").expect("it speaks");
        line.strip_prefix(name).expect("in this order").to_owned()
    };
    let endpoints = setting("LEASEHOLD_ENDPOINTS=");
    assert!(Path::new(&setting("LEASEHOLD_SECRET_FILE=")).is_file());
    let status = |arguments: &[&str]| {
        let mut command = Command::new(binary("leasehold").expect("built"));
        command.env("LEASEHOLD_ENDPOINTS", &endpoints).arg("status").args(arguments);
        let output = command.run();
        let first = output.stdout().lines().next().unwrap_or("").to_owned();
        (output.status.code(), first)
    };
    // The manual's wait for a quarantine, which is longer than any request may take.
    let (code, said) = status(&["--wait-healthy", "--timeout", "11m"]);
    assert_eq!(code, Some(0), "{said}");
    assert!(said.starts_with("3 of 3 nodes healthy, node "), "{said}");
    let children = format!("/proc/{0}/task/{0}/children", dev.pid());
    let children = std::fs::read_to_string(children).expect("it runs");
    let mut nodes = children.split_whitespace().map(|pid| Pid::from_raw(pid.parse().ok()?));
    let mut kill = || kill_process(nodes.next().flatten().expect("a node"), Signal::KILL);
    // The next leader, or none, is there after an election.
    let eventually = |expected: (i32, &str)| {
        for _ in 0..200 {
            let (code, said) = status(&[]);
            if code == Some(expected.0) && said.starts_with(expected.1) {
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        panic!("never came: {expected:?}; now: {:?}", status(&["--shards"]));
    };
    kill().expect("it runs");
    eventually((1, "2 of 3 nodes healthy, node "));
    kill().expect("it runs");
    eventually((122, "NO MAJORITY: 1 of 3 nodes answer"));
    assert_eq!(status(&["--wait-healthy", "--timeout", "5s"]).0, Some(122));
}
