//! After a rolling restart, the workers of a group have their own partitions again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use leasehold::Client;
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process::beside_others;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The worker that works on each partition.
type Owners = Arc<Mutex<BTreeMap<u32, usize>>>;

struct Group {
    partitions: u32,
    owners: Owners,
    /// Dropping the sender makes a worker leave.
    workers: BTreeMap<usize, (oneshot::Sender<()>, JoinHandle<()>)>,
}

async fn work(
    client: Client,
    name: usize,
    partitions: u32,
    owners: Owners,
    stop: oneshot::Receiver<()>,
) {
    let group = client.group(format!("g{partitions}"), partitions).ttl(10 * PATIENCE);
    let (mut worker, mut stop) = (group.join().await.expect("it joins"), stop);
    loop {
        let partition = tokio::select! {
            next = worker.next() => next.expect("it is a member").expect("no error"),
            _ = &mut stop => return worker.leave().await.expect("it leaves"),
        };
        let owners = Arc::clone(&owners);
        tokio::spawn(async move {
            assert_eq!(owners.lock().expect("no panic").insert(partition.number(), name), None);
            partition.stopping().await;
            owners.lock().expect("no panic").remove(&partition.number());
        });
    }
}

impl Group {
    async fn start(&mut self, cluster: &Cluster, name: usize) {
        let ((sender, stop), owners) = (oneshot::channel(), Arc::clone(&self.owners));
        let task = work(cluster.client().await, name, self.partitions, owners, stop);
        self.workers.insert(name, (sender, tokio::spawn(task)));
        self.settled().await;
    }

    async fn stop(&mut self, name: usize) {
        let (sender, task) = self.workers.remove(&name).expect("it runs");
        drop(sender);
        task.await.expect("no panic");
        self.settled().await;
    }

    async fn settled(&self) -> BTreeMap<u32, usize> {
        let (deadline, least) =
            (Deadline::after(PATIENCE), self.partitions as usize / self.workers.len());
        loop {
            let owners = self.owners.lock().expect("no panic").clone();
            let share = |name| owners.values().filter(|owner| *owner == name).count();
            let is_even =
                self.workers.keys().all(|name| (least..=least + 1).contains(&share(name)));
            if is_even && owners.len() == self.partitions as usize {
                return owners;
            }
            assert!(!deadline.passed(), "the group does not settle: {owners:?}");
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    }
}

#[tokio::test]
async fn partitions_return_after_a_rolling_restart() {
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
    for (workers, partitions) in [(2, 15), (5, 60), (5, 64), (20, 40), (20, 150)] {
        let mut group = Group { partitions, owners: Owners::default(), workers: BTreeMap::new() };
        for name in 0..workers {
            group.start(&cluster, name).await;
        }
        let before = group.settled().await;
        for name in 0..workers {
            group.stop(name).await;
            group.start(&cluster, name).await;
        }
        let after = group.settled().await;
        let moved = before.iter().filter(|(number, name)| after[number] != **name).count();
        println!("{workers} workers: {moved} of {partitions} partitions have moved");
        let most = if (partitions as usize).is_multiple_of(workers) { 0 } else { workers };
        assert!(moved <= most, "{before:?} became {after:?}");
    }
}
