//! All certificates and the CA are replaced in the steps of docs/operate/certificates.md, while clients of both
//! tenants lock and unlock, and hold locks throughout. No operation fails, and no lock is lost.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use leasehold::blocking::Client;
use leasehold::{Config, HoldState};
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE};
use leasehold_harness::network::{self, Host};
use leasehold_harness::process::{self, POLL};
use rustix::process::Signal;

use super::{CLUSTER, Site, TTL, Tenant};

/// Clients of each tenant. They compete for one key.
const CLIENTS: usize = 3;

/// Clients that work until they are told to stop.
struct Load {
    stop: Arc<AtomicBool>,
    /// Locks that were acquired and released, by client.
    done: Vec<Arc<AtomicUsize>>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(site: &Site) -> Self {
        let mut load = Self { stop: Arc::default(), done: Vec::new(), threads: Vec::new() };
        for tenant in Tenant::ALL {
            for n in 0..CLIENTS {
                let (config, stop) = (site.config(tenant), Arc::clone(&load.stop));
                let done = Arc::<AtomicUsize>::default();
                load.done.push(Arc::clone(&done));
                load.threads.push(thread::spawn(move || work(config, tenant, n, &stop, &done)));
            }
        }
        load
    }

    /// Waits until each client has used the cluster again, on a connection that is up now.
    fn goes_on(&self) {
        let before: Vec<usize> = self.done.iter().map(|done| done.load(Ordering::SeqCst)).collect();
        let deadline = Deadline::after(PATIENCE);
        for (done, before) in self.done.iter().zip(before) {
            while done.load(Ordering::SeqCst) < before + 2 {
                assert!(!deadline.passed(), "a client does not get on");
                thread::sleep(POLL);
            }
        }
    }

    fn end(self) {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads {
            thread.join().expect("no operation failed");
        }
    }
}

fn work(config: Config, tenant: Tenant, n: usize, stop: &AtomicBool, done: &AtomicUsize) {
    let client = Client::with_config(config).expect("connected");
    let session = client.session(TTL).expect("a session");
    let lock = |name: &str| session.lock(format!("{}/{name}", tenant.name())).acquire();
    let kept = lock(&format!("kept-{n}")).expect("it is free");
    while !stop.load(Ordering::SeqCst) {
        let shared = lock("shared").expect("it comes");
        shared.release().expect("it was held");
        done.fetch_add(1, Ordering::SeqCst);
    }
    assert_eq!(kept.state(), HoldState::Held);
    kept.release().expect("it was held all the time");
    client.close().expect("an orderly end");
}

/// Sends SIGHUP to all nodes, and waits until they have read their files.
fn reload(cluster: &mut Cluster) {
    const DONE: &str = "the certificates were replaced";
    let count = |cluster: &Cluster, id| cluster.log(id).matches(DONE).count();
    let deadline = Deadline::after(PATIENCE);
    for id in cluster.ids() {
        let before = count(cluster, id);
        cluster.signal(id, Signal::HUP).expect("it runs");
        while count(cluster, id) == before {
            assert!(!deadline.passed(), "node {id}: {}", cluster.log(id));
            thread::sleep(POLL);
        }
    }
}

/// Reloads the nodes. Then new clients can connect, and the others go on.
fn step(site: &mut Site, load: &Load) {
    reload(&mut site.cluster);
    for tenant in Tenant::ALL {
        let client = Client::with_config(site.config(tenant)).expect("a new client connects");
        let session = client.session(TTL).expect("a session");
        let lock = session.lock(format!("{}/new", tenant.name())).acquire().expect("it is free");
        lock.release().expect("it was held");
        client.close().expect("an orderly end");
    }
    load.goes_on();
}

#[test]
fn a_new_ca_costs_no_lock() {
    if !network::available() {
        return;
    }
    let _slot = process::beside_others();
    let mut site = Site::start();
    let network = site.cluster.network().enter(Host::Client(1)).expect("entered");
    let load = Load::start(&site);
    load.goes_on();

    for order in [
        &["create-ca", "--dir", "new"][..],
        &["create-node", "--dir", "new", "--cluster", CLUSTER],
        &["create-client", "--dir", "new", Tenant::Red.name()],
    ] {
        site.keys.make(order).expect("made");
    }
    let path = |name: &str| site.keys.path(name);
    let [old, new] = ["ca.pem", "new/ca.pem"].map(|name| fs::read(path(name)).expect("readable"));
    let (ca, replaced) = (path("ca.pem"), ["node.pem", "node-key.pem", "red.pem", "red-key.pem"]);
    let replaced = replaced.map(|name| (path(&format!("new/{name}")), path(name)));

    fs::write(&ca, [old, new.clone()].concat()).expect("writable");
    step(&mut site, &load);
    for (from, to) in replaced {
        fs::copy(from, to).expect("writable");
    }
    step(&mut site, &load);
    fs::write(&ca, new).expect("writable");
    fs::copy(site.keys.path("new/crl.pem"), site.keys.path("crl.pem")).expect("writable");
    step(&mut site, &load);

    // All connections are made anew, also those between the nodes, which relied on the old CA.
    for id in site.cluster.ids() {
        site.cluster.terminate(id, PATIENCE).expect("it stops");
        site.start_node(id);
        site.cluster.wait_ready(PATIENCE).expect("all nodes are ready");
        load.goes_on();
    }
    load.end();
    drop(network);
}
