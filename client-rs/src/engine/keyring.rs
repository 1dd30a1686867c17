//! The client's credentials, which follow their files.
//!
//! The files are read before each connection is opened, and now and then (`reader`).
//!
//! A file that cannot be used changes nothing. But half a token looks like a whole one, and a token may
//! arrive before the nodes know it. So the former keys stay in reserve until a node accepts the new ones.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::Engine;
use super::blocked_worker::lock;
use super::reader::{Job, READ_EVERY, Reader};
use crate::config::{Config, CredentialFiles, read_secret, read_token};
use crate::credentials::Credentials;
use crate::error::Error;
use crate::shield::shielded;
use crate::threads::Threads;
#[cfg(feature = "tls-no-provider")]
use crate::tls::Tls;

/// What a connection is opened with.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Keys {
    pub(super) credentials: Credentials,
    /// If connections are encrypted.
    #[cfg(feature = "tls-no-provider")]
    pub(super) tls: Option<Tls>,
}

impl Keys {
    /// Returns what the files have now, and the problems of those that cannot be used.
    fn reread(&self, files: &CredentialFiles) -> (Self, Vec<String>) {
        let (mut keys, mut problems) = (self.clone(), Vec::new());
        let mut update = |bytes: &mut Vec<u8>, file: Option<&Path>, read: fn(&Path) -> _| {
            let read: Option<Result<_, Error>> = file.map(read);
            match read {
                Some(Ok(new)) => *bytes = new,
                Some(Err(error)) => problems.push(error.message().to_owned()),
                None => {}
            }
        };
        update(&mut keys.credentials.token, files.token.as_deref(), read_token);
        update(&mut keys.credentials.secret, files.secret.as_deref(), read_secret);
        #[cfg(feature = "tls-no-provider")]
        problems.extend(keys.tls.as_mut().and_then(|tls| tls.reread().err()));
        (keys, problems)
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Keyring {
    job: Job,
    /// Whether there is a file to read, if only the CA's.
    has_files: bool,
    pub(super) is_identified_by_files: bool,
    reader: OnceLock<Option<Reader>>,
    /// How long a connection waits for the files.
    patience: Duration,
    newest: watch::Sender<Arc<Keys>>,
    reserve: Mutex<Arc<Keys>>,
    /// Whether the reader has an order that it has not begun. Further ones would pile up while the files hang.
    is_ordered: AtomicBool,
    was_read: Notify,
    /// The problems of the last reading.
    logged: Mutex<Vec<String>>,
}

impl Keyring {
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        allow(clippy::unnecessary_wraps, reason = "TLS can fail")
    )]
    pub(super) fn open(config: &Config, threads: &Threads) -> Result<Arc<Self>, Error> {
        let keys = Arc::new(Keys {
            credentials: config.credentials.clone(),
            #[cfg(feature = "tls-no-provider")]
            tls: Tls::open(config)?,
        });
        let files = config.credential_files.clone();
        let is_identified_by_files =
            files.token.is_some() || files.secret.is_some() || config.tls.certificate.is_some();
        let has_files = is_identified_by_files || config.tls.ca.is_some();
        Ok(Arc::new(Self {
            job: Job {
                process: std::process::id(),
                files: (files, config.tls.clone()),
                threads: threads.clone(),
            },
            has_files,
            is_identified_by_files,
            reader: OnceLock::new(),
            patience: config.connect_timeout / 4,
            newest: watch::Sender::new(Arc::clone(&keys)),
            reserve: Mutex::new(keys),
            is_ordered: AtomicBool::new(false),
            was_read: Notify::new(),
            logged: Mutex::default(),
        }))
    }

    /// Whether the client has neither a file nor an access token.
    pub(super) fn is_empty(&self) -> bool {
        !self.has_files && self.newest.borrow().credentials.token.is_empty()
    }

    pub(super) fn newest(&self) -> Arc<Keys> {
        Arc::clone(&self.newest.borrow())
    }

    /// Returns the keys to try if a node refuses these.
    pub(super) fn reserve_for(&self, refused: &Keys) -> Option<Arc<Keys>> {
        let reserve = Arc::clone(&self.reserve());
        // A CA that was taken out of its file is not trusted again.
        #[cfg(feature = "tls-no-provider")]
        if reserve.tls.as_ref().map(Tls::roots) != refused.tls.as_ref().map(Tls::roots) {
            return None;
        }
        (*reserve != *refused).then_some(reserve)
    }

    /// Records that a node has accepted these keys.
    pub(super) fn accepted(&self, keys: &Arc<Keys>) {
        if *keys == self.newest() {
            *self.reserve() = Arc::clone(keys);
        }
    }

    /// Only the client's tasks call this, so that the thread inherits their signal mask, and not the program's.
    ///
    /// A process that may start no more threads must still get its new keys, so then the tasks read.
    fn reader(&self) -> Option<&Reader> {
        let start = || self.has_files.then(|| Reader::of(&self.job, self.patience)).flatten();
        self.reader.get_or_init(start).as_ref()
    }

    /// Has the files read, and waits for that unless it takes too long.
    pub(super) async fn refresh(self: &Arc<Self>) {
        if let Some(reader) = self.reader() {
            let was_read = self.was_read.notified();
            if !self.is_ordered.swap(true, Ordering::AcqRel) {
                reader.order(self);
            }
            let _ = timeout(self.patience, was_read).await;
        } else if self.has_files {
            self.read();
        }
    }

    /// Resolves when the files have other keys than these.
    pub(super) async fn outdates(&self, keys: &Keys) {
        let _ = self.newest.subscribe().wait_for(|newest| **newest != *keys).await;
    }

    fn reserve(&self) -> MutexGuard<'_, Arc<Keys>> {
        lock(&self.reserve)
    }

    /// Reads the files, and blocks meanwhile.
    pub(super) fn read(&self) {
        self.is_ordered.store(false, Ordering::Release);
        let (keys, problems) = self.newest().reread(&self.job.files.0);
        let logged = std::mem::replace(&mut *lock(&self.logged), problems.clone());
        for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
            shielded(|| tracing::warn!("the client goes on with its old credentials: {problem}"));
        }
        if keys != *self.newest() {
            self.newest.send_replace(Arc::new(keys));
        }
        self.was_read.notify_waiters();
    }
}

/// Tells the core whenever the files have other keys than the `known` ones. Never ends.
pub(super) async fn follow_files<T>(engine: &Arc<Engine>, mut known: Arc<Keys>) -> T {
    let keyring = &engine.keyring;
    let reads_itself = keyring.reader().is_none() && keyring.is_identified_by_files;
    loop {
        while reads_itself && timeout(READ_EVERY, keyring.outdates(&known)).await.is_err() {
            keyring.read();
        }
        keyring.outdates(&known).await;
        known = keyring.newest();
        engine.enter(|inner, now| inner.core.credentials_changed(now, known.credentials.clone()));
        shielded(|| tracing::info!("the client's credentials have changed"));
    }
}
