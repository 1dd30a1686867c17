//! The command line against a real cluster.

use std::process::Command;
use std::time::Duration;

use crate::support::cluster::{Cluster, binary};

#[test]
fn the_command_line_locks_over_a_real_cluster() {
    let cluster = Cluster::start();
    let run = |arguments: &[&str]| {
        Command::new(binary("leasehold"))
            .env("LEASEHOLD_ENDPOINTS", &cluster.endpoints)
            .args(arguments)
            .output()
            .expect("it runs")
    };
    let first = run(&["lock", "k", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN; exit 3"]);
    assert_eq!(first.status.code(), Some(3), "{first:?}");
    let second = run(&["lock", "k", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"]);
    let token = |output: &std::process::Output| {
        String::from_utf8_lossy(&output.stdout).trim().parse::<u64>().expect("a token")
    };
    assert!(token(&second) > token(&first));
    let status = run(&["status", "--json"]);
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).expect("JSON");
    assert_eq!(status["nodes"].as_array().map(Vec::len), Some(3), "{status}");
    let inside = run(&["lock", "k", "--", "true"]);
    assert_eq!(inside.status.code(), Some(0), "{inside:?}");
}

#[test]
fn status_tells_a_missing_node_from_a_missing_majority() {
    let cluster = Cluster::start();
    let status = |arguments: &[&str]| {
        let mut command = Command::new(binary("leasehold"));
        command.env("LEASEHOLD_ENDPOINTS", &cluster.endpoints).arg("status").args(arguments);
        let output = command.output().expect("it runs");
        let first = String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or("").to_owned();
        (output.status.code(), first)
    };
    let (code, said) = status(&["--wait-healthy", "--timeout", "1m"]);
    assert_eq!(code, Some(0), "{said}");
    assert!(said.starts_with("3 of 3 nodes healthy, node "), "{said}");
    let nodes: Vec<&str> = cluster.endpoints.split(',').collect();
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
    cluster.kill(nodes[0]);
    eventually((1, "2 of 3 nodes healthy, node "));
    cluster.kill(nodes[1]);
    eventually((122, "NO MAJORITY: 1 of 3 nodes answer"));
    assert_eq!(status(&["--wait-healthy", "--timeout", "5s"]).0, Some(122));
}
