//! The thread that reads credential files, so that a file system that hangs stops no renewal.
//!
//! Clients with the same files and scheduling share it, and it ends after the last of them. It wakes a client only if that has asked
//! for a reading, or if the files have changed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::keyring::Keyring;
use crate::clock::BootTime;
use crate::config::{CredentialFiles, TlsFiles};
use crate::threads::Threads;

/// How often the files are read that identify a client.
pub(super) const READ_EVERY: Duration = Duration::from_secs(2);

static RUNNING: Mutex<Vec<(Job, Weak<Thread>)>> = Mutex::new(Vec::new());

/// What clients must have in common to share a thread.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Job {
    /// A child of `fork` has none of its parent's threads.
    pub(super) process: u32,
    pub(super) files: (CredentialFiles, TlsFiles),
    pub(super) threads: Threads,
}

#[derive(Debug)]
struct Thread {
    orders: Sender<Weak<Keyring>>,
    reading: Arc<Reading>,
}

/// When the thread has begun its current reading, if it is in one.
#[derive(Debug)]
struct Reading(AtomicU64);

impl Reading {
    fn read(&self, keyring: &Keyring) {
        self.0.store(BootTime::now().0, Ordering::Relaxed);
        keyring.read();
        self.0.store(BootTime::NEVER.0, Ordering::Relaxed);
    }

    fn outlasts(&self, patience: Duration) -> bool {
        BootTime::now().since(BootTime(self.0.load(Ordering::Relaxed))) > patience
    }
}

/// A client's share of the thread.
#[derive(Debug)]
pub(super) struct Reader(Arc<Thread>);

impl Reader {
    /// Joins a thread that does not hang, or starts one. Returns `None` if the process may start no more threads.
    pub(super) fn of(job: &Job, patience: Duration) -> Option<Self> {
        // After a fork, the lock may stay taken for good. Sharing only saves a thread, so nobody waits for it.
        let mut running = RUNNING.try_lock().ok();
        if let Some(running) = &mut running {
            running.retain(|(_, thread)| thread.strong_count() > 0);
            let alike = running.iter().filter(|(theirs, _)| theirs == job);
            let mut alike = alike.filter_map(|(_, thread)| thread.upgrade());
            if let Some(thread) = alike.find(|thread| !thread.reading.outlasts(patience)) {
                return Some(Self(thread));
            }
        }
        let (orders, received) = channel();
        let reading = Arc::new(Reading(AtomicU64::new(BootTime::NEVER.0)));
        let thread = Arc::new(Thread { orders, reading: Arc::clone(&reading) });
        job.threads.spawn("leasehold-files", move || run(&received, &reading)).ok()?;
        if let Some(running) = &mut running {
            running.push((job.clone(), Arc::downgrade(&thread)));
        }
        Some(Self(thread))
    }

    /// Has a client's files read now, and from then on regularly if they identify it.
    pub(super) fn order(&self, keyring: &Arc<Keyring>) {
        let _ = self.0.orders.send(Arc::downgrade(keyring));
    }
}

fn run(orders: &Receiver<Weak<Keyring>>, reading: &Reading) {
    let (mut followed, mut due) = (Vec::<Weak<Keyring>>::new(), BootTime::now().after(READ_EVERY));
    loop {
        let wait = if followed.is_empty() { Duration::MAX } else { due.since(BootTime::now()) };
        match orders.recv_timeout(wait) {
            Ok(order) => {
                let Some(keyring) = order.upgrade() else { continue };
                reading.read(&keyring);
                if keyring.is_identified_by_files && !followed.iter().any(|it| it.ptr_eq(&order)) {
                    followed.push(order);
                }
            }
            Err(RecvTimeoutError::Timeout) => {
                followed.retain(|it| it.upgrade().inspect(|it| reading.read(it)).is_some());
                due = BootTime::now().after(READ_EVERY);
            }
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
