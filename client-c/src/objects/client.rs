//! `Client`: a connection to a cluster with its thread, and what all calls for it share.

use std::collections::BTreeSet;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use leasehold::Config;
use leasehold::blocking::Worker;
use leasehold::error::ErrorCode;
use tokio::sync::Notify;

use super::expiry::Expiry;
use super::keep_alive::KeepAlive;
use super::kinds::{Object, Source, kind};
use super::task::Tasks;
use crate::ffi::error::{self, Failure};
use crate::ffi::handle::{self, Handle, Kind};
use crate::ffi::queue::Events;
use crate::ffi::time::TimeLimit;
use crate::ffi::{panic, signals};

pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) api: leasehold::Client,
    pub(crate) worker: Arc<Worker>,
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) events: Events<Arc<dyn Source>>,
    pub(crate) expiry: Arc<Expiry>,
    pub(crate) keep_alive: Arc<KeepAlive>,
    pub(crate) closed: AtomicBool,
    pub(crate) outlasting: Outlasting,
    /// What a panic of this library said.
    fault: OnceLock<String>,
}

/// The locks that other threads were using when their client was closed.
#[derive(Default)]
pub(crate) struct Outlasting {
    ids: Mutex<BTreeSet<u64>>,
    pub(super) are_released: Notify,
}

impl Outlasting {
    pub(super) fn ids(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

kind!(Client, 0xc, "client");

impl Object for Client {
    fn owner(&self) -> u64 {
        self.id
    }
}

impl Client {
    /// Connects, and starts the client's thread.
    pub(crate) fn open(config: Config, limit: TimeLimit) -> Result<Handle<Self>, Failure> {
        handle::prepare_for_fork();
        // A panic while connecting must not break a client for which this thread has worked before.
        panic::serve(0);
        panic::install_hook(|id, panic| {
            _ = handle::peek(Handle::<Self>::of(id), |client| client.fail(panic));
        });
        let events = Events::new()?;
        let (api, worker) = connect(config, limit)?;
        let client = handle::insert(|id| {
            let (closed, fault) = (AtomicBool::new(false), OnceLock::new());
            let (tasks, expiry, keep_alive, outlasting) = Default::default();
            Self { id, api, worker, tasks, events, expiry, keep_alive, closed, outlasting, fault }
        })?;
        let (id, sentinel) = (client.id, Sentinel(Arc::downgrade(&client)));
        let tasks = Arc::clone(&client.tasks);
        let checks = keep_ahead(Arc::downgrade(&client), Arc::clone(&client.expiry));
        client.worker.runtime().spawn(async move {
            let _sentinel = sentinel;
            panic::serve(id);
            tasks.run().await;
        });
        client.worker.runtime().spawn(checks);
        Ok(Handle::of(id))
    }

    fn objects(&self) -> impl Iterator<Item = Arc<dyn Object>> {
        handle::all_of(self.id).into_iter()
    }

    /// See `leasehold_fd`.
    pub(crate) fn fd(&self) -> Option<RawFd> {
        self.expiry.fd(&self.events)
    }

    /// Reports the locks that have run out.
    pub(crate) fn check_expiry(&self) {
        self.expiry
            .check(&self.events, || self.objects().filter_map(Object::remaining_or_report_loss));
    }

    /// Follows the release of each lock. If that has outlasted a close, waits for the cluster's confirmation.
    #[inline]
    pub(crate) fn note_release(&self, lock: u64, limit: TimeLimit) {
        if !self.is_closed() || !self.outlasting.ids().contains(&lock) {
            return;
        }
        // The caller hears of the loss, and an unconfirmed lock expires by itself.
        let _ = self.await_close(limit, self.api.clone().close());
        let mut outlasting = self.outlasting.ids();
        if outlasting.remove(&lock) && outlasting.is_empty() {
            self.outlasting.are_released.notify_one();
        }
    }

    /// See `leasehold_keep_alive`.
    pub(crate) fn keep_alive_for(&self, time: Duration) {
        self.keep_alive.extend_by(time, self.worker.runtime());
    }

    /// See `leasehold_test_fault`.
    pub(crate) fn provoke_fault(&self) {
        let fault = async { panic!("leasehold_test_fault was called") };
        // The thread reports the fault by ending the task without an answer.
        let _ = run::<()>(&self.worker, TimeLimit(None), fault);
    }

    /// Returns the client of a handle, if calls may still use it.
    pub(crate) fn usable(handle: Handle<Self>) -> Result<Arc<Self>, Failure> {
        let client = handle::find(handle)?;
        client.check()?;
        Ok(client)
    }

    /// Marks the client as broken, and ends its thread: nothing is renewed any more.
    pub(crate) fn fail(&self, panic: &str) {
        let _ = self.fault.set(panic.to_owned());
        self.keep_alive.end();
        self.worker.stop(Duration::ZERO);
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.fault.get().is_some()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Whether calls may still use it; else why not.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if let Some(panic) = self.fault.get() {
            return Err(Failure::new(error::LIBRARY_FAULT, format!("close this client: {panic}")));
        }
        if self.is_closed() {
            return Err(Failure::new(error::BAD_HANDLE, "the client was closed"));
        }
        Ok(())
    }

    /// Makes an object of this client, and its handle.
    pub(crate) fn adopt<T: Kind>(&self, make: impl FnOnce(u64) -> T) -> Result<Arc<T>, Failure> {
        let mut id = 0;
        let object = handle::insert(|own| {
            id = own;
            make(own)
        })?;
        // `close` marks the client first and then collects its objects, so one of the two sees
        // this.
        self.check().inspect_err(|_| drop(handle::remove(Handle::<T>::of(id))))?;
        Ok(object)
    }

    /// Waits for the close of this client. If the limit passes first, the close goes on; a limit of 0 asks
    /// for no answer.
    pub(crate) fn await_close(
        &self,
        limit: TimeLimit,
        close: impl Future<Output = Result<(), leasehold::Error>> + Send + 'static,
    ) -> Result<(), Failure> {
        match self.ask(limit, close) {
            Err(failure) if failure.code == ErrorCode::DEADLINE && limit.is_zero() => Ok(()),
            result => result,
        }
    }

    /// Runs work that is no `Request` on the client's thread. If the limit passes first, its result is dropped.
    pub(crate) fn ask<T: Send + 'static>(
        &self,
        limit: TimeLimit,
        work: impl Future<Output = Result<T, leasehold::Error>> + Send + 'static,
    ) -> Result<T, Failure> {
        match run(&self.worker, limit, work) {
            Ok(result) => result.map_err(|error| error::from_api(&error)),
            Err(RecvTimeoutError::Timeout) => Err(Failure::of(ErrorCode::DEADLINE)),
            Err(RecvTimeoutError::Disconnected) => {
                self.check().and(Err(Failure::of(error::LIBRARY_FAULT)))
            }
        }
    }
}

/// Runs a future on a worker's thread. `Disconnected` means that the thread has ended.
fn run<T: Send + 'static>(
    worker: &Worker,
    limit: TimeLimit,
    future: impl Future<Output = T> + Send + 'static,
) -> Result<T, RecvTimeoutError> {
    let (sender, answer) = mpsc::sync_channel(1);
    worker.runtime().spawn(async move {
        let _ = sender.send(future.await);
    });
    limit.receive(&answer)
}

fn failure_to_start(error: &leasehold::Error) -> Failure {
    match error.code() {
        ErrorCode::INTERNAL => Failure::new(error::NO_RESOURCES, error.message()),
        _ => error::from_api(error),
    }
}

/// Connects on a new thread, which ends if that fails.
fn connect(config: Config, limit: TimeLimit) -> Result<(leasehold::Client, Arc<Worker>), Failure> {
    let worker = signals::blocked(|| Worker::start(&config));
    let worker = Arc::new(worker.map_err(|error| failure_to_start(&error))?);
    match leasehold::Client::connect_on(
        &worker,
        config.with_explicit_failures(),
        limit.0.unwrap_or(Duration::MAX),
    ) {
        Ok(api) => Ok((api, worker)),
        Err(error) => {
            // The thread is not awaited: it may have been starved, and the limit has passed.
            worker.stop(Duration::ZERO);
            Err(failure_to_start(&error))
        }
    }
}

/// Lives on the client's thread. If that ends because of a fault, everybody who waits must hear of
/// it.
struct Sentinel(Weak<Client>);

impl Drop for Sentinel {
    fn drop(&mut self) {
        if let Some(client) = self.0.upgrade().filter(|client| client.is_broken()) {
            client.objects().for_each(Object::break_off);
            client.events.interrupt();
        }
    }
}

/// Keeps the client's `Expiry` ahead of the clock. Runs on the client's thread.
async fn keep_ahead(client: Weak<Client>, expiry: Arc<Expiry>) {
    loop {
        expiry.next_check().await;
        let Some(client) = client.upgrade() else { return };
        client.check_expiry();
    }
}
