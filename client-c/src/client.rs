//! `Client`: a connection to a cluster with its thread, and what all calls for it share.

use std::ffi::{c_char, c_int};
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use leasehold::Config;
use leasehold::blocking::Worker;
use leasehold::error::ErrorCode;

use crate::border::{self, ErrorReport, Out, Texts};
use crate::close::Outlasting;
use crate::error::{self, Failure};
use crate::expiry::{self, Expiry};
use crate::handle::{self, Handle, Kind, Object};
use crate::keep_alive::KeepAlive;
use crate::options::{self, Limit};
use crate::queue::Events;
use crate::task::Tasks;
use crate::{fork, panic};

/// More than there are settings.
const SETTINGS_MAX: usize = 64;

/// See the module.
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) api: leasehold::Client,
    pub(crate) worker: Arc<Worker>,
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) events: Events,
    pub(crate) expiry: Arc<Expiry>,
    pub(crate) keep_alive: Arc<KeepAlive>,
    pub(crate) closed: AtomicBool,
    /// See `close`.
    pub(crate) outlasting: Outlasting,
    /// What a panic of this library said.
    fault: OnceLock<String>,
}

impl Client {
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
        limit: Limit,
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
        limit: Limit,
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
    limit: Limit,
    future: impl Future<Output = T> + Send + 'static,
) -> Result<T, RecvTimeoutError> {
    let (sender, answer) = mpsc::sync_channel(1);
    worker.runtime().spawn(async move {
        let _ = sender.send(future.await);
    });
    limit.receive(&answer)
}

/// Starts a thread that no signal interrupts: those are the program's.
fn start_worker(config: &Config) -> Result<Worker, Failure> {
    // SAFETY: both sets are valid and on this stack; `sigfillset` initialises the first one,
    // `pthread_sigmask` the second.
    let mask = unsafe {
        let (mut all, mut before) = (mem::zeroed(), mem::zeroed());
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut before);
        before
    };
    let worker = Worker::start(config);
    // SAFETY: the mask is what the call above returned.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const mask, std::ptr::null_mut()) };
    worker.map_err(|error| failure_to_start(&error))
}

fn failure_to_start(error: &leasehold::Error) -> Failure {
    match error.code() {
        ErrorCode::INTERNAL => Failure::new(error::NO_RESOURCES, error.message()),
        _ => error::from_api(error),
    }
}

/// Connects on a new thread, which ends if that fails.
fn connect(config: Config, limit: Limit) -> Result<(leasehold::Client, Arc<Worker>), Failure> {
    let worker = Arc::new(start_worker(&config)?);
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
            handle::all_of(&client).iter().for_each(break_off);
            client.events.interrupt();
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_open(
    address: *const c_char,
    timeout_ms: i64,
    client: *mut Handle<Client>,
    error: *mut ErrorReport,
) -> c_int {
    leasehold_open_with(address, std::ptr::null(), 0, timeout_ms, client, error)
}

#[unsafe(no_mangle)]
pub(crate) extern "C" fn leasehold_open_with(
    address: *const c_char,
    settings: Texts,
    count: usize,
    timeout_ms: i64,
    client: *mut Handle<Client>,
    error: *mut ErrorReport,
) -> c_int {
    open((settings, count), timeout_ms, client, error, |settings| {
        Config::new(options::address(address)?)
            .and_then(|it| it.with_options(settings.iter().copied()))
            .map_err(|error| error::from_api(&error))
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_open_env(
    address: *const c_char,
    settings: Texts,
    count: usize,
    timeout_ms: i64,
    client: *mut Handle<Client>,
    error: *mut ErrorReport,
) -> c_int {
    open((settings, count), timeout_ms, client, error, |settings| {
        let address = (!address.is_null()).then(|| options::address(address)).transpose()?;
        Config::from_env_with(address, settings).map_err(|error| error::from_api(&error))
    })
}

fn open(
    (settings, count): (Texts, usize),
    timeout_ms: i64,
    client: *mut Handle<Client>,
    error: *mut ErrorReport,
    configure: impl FnOnce(&[&str]) -> Result<Config, Failure>,
) -> c_int {
    border::call(error, || {
        let opened = Out::new(client, "client")?;
        let settings =
            border::items(settings, count, "settings", (SETTINGS_MAX, error::BAD_ARGUMENT))?;
        let settings = settings.iter().map(|setting| border::utf8(*setting, "a setting"));
        let settings: Vec<&str> = settings.collect::<Result<_, _>>()?;
        let config = configure(&settings)?;
        let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
        fork::prepare_for();
        // A panic while connecting must not break a client for which this thread has worked before.
        panic::serve(0);
        panic::install_hook();
        let events = Events::new()?;
        let (api, worker) = connect(config, limit)?;
        let client = handle::insert(|id| {
            let (closed, fault) = (AtomicBool::new(false), OnceLock::new());
            let (tasks, expiry, keep_alive, outlasting) = Default::default();
            Client { id, api, worker, tasks, events, expiry, keep_alive, closed, outlasting, fault }
        })?;
        let (id, sentinel) = (client.id, Sentinel(Arc::downgrade(&client)));
        let tasks = Arc::clone(&client.tasks);
        let checks = expiry::keep_ahead(Arc::downgrade(&client), Arc::clone(&client.expiry));
        client.worker.runtime().spawn(async move {
            let _sentinel = sentinel;
            panic::serve(id);
            tasks.run().await;
        });
        client.worker.runtime().spawn(checks);
        opened.write(Handle::of(id));
        Ok(())
    })
}

fn break_off(object: &Object) {
    match object {
        Object::Lock(lock) => lock.break_off(),
        Object::Watch(watch) => watch.break_off(),
        Object::Group(group) => group.end(Err(Failure::of(error::LIBRARY_FAULT))),
        Object::Call(call) => call.settle(Err(Failure::of(error::LIBRARY_FAULT))),
        Object::Client(_) | Object::Session(_) => {}
    }
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_fd(client: Handle<Client>) -> c_int {
    let fd = panic::caught(|| expiry::fd(handle::find(client).ok()?.as_ref()));
    fd.ok().flatten().unwrap_or(-1)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_shares_cpu(client: Handle<Client>) -> bool {
    panic::caught(|| handle::find(client).is_ok_and(|it| it.api.shares_cpu())).unwrap_or(false)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_place_thread(client: Handle<Client>) {
    let _ = panic::caught(|| handle::find(client).map(|client| client.api.place_thread()));
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_test_fault(client: Handle<Client>, error: *mut ErrorReport) -> c_int {
    border::call(error, || {
        let client = handle::find(client)?;
        client.check()?;
        let fault = async { panic!("leasehold_test_fault was called") };
        // The thread reports the fault by ending the task without an answer.
        let _ = run::<()>(&client.worker, Limit(None), fault);
        Ok(())
    })
}
