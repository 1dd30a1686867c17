//! The thread that reads credential files, so that a file system that hangs stops no renewal.
//!
//! Clients with the same files share it, and it ends after the last of them. It wakes a client only if that has asked
//! for a reading, or if the files have changed.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::keyring::Keyring;
use crate::clock::BootTime;
use crate::config::{Config, CredentialFiles, TlsFiles};
use crate::threads::Threads;

/// How often the files are read that identify a client.
pub(super) const READ_EVERY: Duration = Duration::from_secs(2);

type Orders = Sender<Weak<Keyring>>;
/// With the id of the process, because a child of `fork` has none of its parent's threads.
type Files = (u32, CredentialFiles, TlsFiles);

static RUNNING: Mutex<Vec<(Files, Weak<Orders>)>> = Mutex::new(Vec::new());

/// A client's share of the thread.
#[derive(Debug)]
pub(super) struct Reader(Arc<Orders>);

impl Reader {
    /// Returns `None` if the process may start no more threads.
    pub(super) fn of(config: &Config, threads: &Threads) -> Option<Self> {
        let files = (std::process::id(), config.credential_files.clone(), config.tls.clone());
        // After a fork, the lock may stay taken for good. Sharing only saves a thread, so nobody waits for it.
        let mut running = RUNNING.try_lock().ok();
        if let Some(running) = &mut running {
            running.retain(|(_, orders)| orders.strong_count() > 0);
            let shared = running.iter().find(|(theirs, _)| *theirs == files);
            if let Some(orders) = shared.and_then(|(_, orders)| orders.upgrade()) {
                return Some(Self(orders));
            }
        }
        let (sender, receiver) = channel();
        threads.spawn("leasehold-files", move || run(&receiver)).ok()?;
        let orders = Arc::new(sender);
        if let Some(running) = &mut running {
            running.push((files, Arc::downgrade(&orders)));
        }
        Some(Self(orders))
    }

    /// Has a client's files read now, and from then on regularly if they identify it.
    pub(super) fn order(&self, keyring: &Arc<Keyring>) {
        let _ = self.0.send(Arc::downgrade(keyring));
    }
}

fn run(orders: &Receiver<Weak<Keyring>>) {
    let (mut followed, mut due) = (Vec::<Weak<Keyring>>::new(), BootTime::now().after(READ_EVERY));
    loop {
        let wait = if followed.is_empty() { Duration::MAX } else { due.since(BootTime::now()) };
        match orders.recv_timeout(wait) {
            Ok(order) => {
                let Some(keyring) = order.upgrade() else { continue };
                keyring.read();
                if keyring.is_identified_by_files && !followed.iter().any(|it| it.ptr_eq(&order)) {
                    followed.push(order);
                }
            }
            Err(RecvTimeoutError::Timeout) => {
                followed.retain(|keyring| keyring.upgrade().inspect(|it| it.read()).is_some());
                due = BootTime::now().after(READ_EVERY);
            }
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
