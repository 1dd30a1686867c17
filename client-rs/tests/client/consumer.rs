//! The example `consumer`, as three processes against a real cluster: one is paused for longer than
//! its lease lives, one is killed, and one is asked to end.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::binary;
use rustix::process::{Pid, Signal, kill_process};

use crate::eventually;

struct Consumer(Child);

impl Consumer {
    fn start(cluster: &Cluster, dir: &Path) -> Self {
        let mut command = Command::new(binary("examples/consumer").expect("built"));
        command.arg(cluster.endpoint_list()).arg(dir).stdout(Stdio::null());
        Self(command.spawn().expect("it starts"))
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.0.id().cast_signed()).expect("not 0");
        kill_process(pid, signal).expect("it runs");
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The length of the example's stream.
const RECORDS: usize = 1_000;
/// What the store has instead of a result where a leader began.
const NEW_LEADER: &str = "(a new leader)";

/// The leader's token and the result of each file of the store.
fn store(dir: &Path) -> Vec<(u64, String)> {
    let entry = |number: u64| {
        let text = std::fs::read_to_string(dir.join("store").join(number.to_string())).ok()?;
        let mut fields = text.splitn(3, ' ');
        let token = fields.next()?.parse().unwrap_or_else(|_| panic!("{text:?}"));
        Some((token, fields.nth(1)?.to_owned()))
    };
    (0..).map_while(entry).collect()
}

fn leaders(dir: &Path) -> usize {
    store(dir).iter().filter(|(_, result)| result == NEW_LEADER).count()
}

#[tokio::test]
async fn every_record_is_processed_once_whatever_happens_to_the_leaders() {
    let cluster = Cluster::start(Spec::default()).expect("a cluster");
    let client = cluster.client().await;
    let stands_by = async || {
        let waits =
            async || !client.get("consumers/example").await.unwrap().info.waiters.is_empty();
        eventually("one stands by", waits).await;
    };
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    let mut first = Consumer::start(&cluster, dir);
    eventually("the first one consumes", async || store(dir).len() > 100).await;
    let second = Consumer::start(&cluster, dir);
    stands_by().await;

    first.signal(Signal::STOP);
    eventually("the second one takes over", async || leaders(dir) == 2).await;
    first.signal(Signal::CONT);
    stands_by().await;
    second.signal(Signal::KILL);
    eventually("the first one takes over", async || leaders(dir) == 3).await;
    let _third = Consumer::start(&cluster, dir);
    stands_by().await;
    first.signal(Signal::TERM);
    assert!(first.0.wait().expect("it ends").success());

    let mut lines = store(dir);
    assert!(lines.len() < RECORDS, "INVALID: too little was left for the third one");
    while lines.len() < RECORDS + 4 {
        eventually("another record is processed", async || store(dir).len() > lines.len()).await;
        lines = store(dir);
    }
    assert!(lines.is_sorted_by_key(|(token, _)| *token), "an old leader wrote after a new one");
    assert_eq!(leaders(dir), 4);
    let results = lines.iter().map(|(_, result)| result).filter(|result| *result != NEW_LEADER);
    let expected: Vec<String> = (1..=RECORDS).map(|number| format!("RECORD {number}")).collect();
    assert!(results.eq(&expected), "each record once, in order");
}
