//! The client's credentials, which follow their files.
//!
//! The files are read before each connection is opened, and now and then. That happens on a thread
//! of its own, so a file system that hangs stops no renewal.
//!
//! A file that cannot be used changes nothing. But half a token looks like a whole one, and a token may
//! arrive before the nodes know it. So the former keys stay in reserve until a node accepts the new ones.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, mpsc, watch};
use tokio::time::timeout;

use super::Engine;
use crate::config::{Config, CredentialFiles, read_secret, read_token};
use crate::credentials::Credentials;
use crate::error::Error;
use crate::shield::shielded;
use crate::threads::Threads;
#[cfg(feature = "tls-no-provider")]
use crate::tls::Tls;

/// How often a client reads the files that identify it.
const READ_EVERY: Duration = Duration::from_secs(2);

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
    files: CredentialFiles,
    /// Whether there is a file to read, if only the CA's.
    has_files: bool,
    is_identified_by_files: bool,
    /// How long a connection waits for the files.
    patience: Duration,
    newest: watch::Sender<Arc<Keys>>,
    reserve: Mutex<Arc<Keys>>,
    wanted: Notify,
    read: Notify,
}

impl Keyring {
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        allow(clippy::unnecessary_wraps, reason = "TLS can fail")
    )]
    pub(super) fn open(config: &Config) -> Result<Self, Error> {
        let keys = Arc::new(Keys {
            credentials: config.credentials.clone(),
            #[cfg(feature = "tls-no-provider")]
            tls: Tls::open(config)?,
        });
        let files = config.credential_files.clone();
        let is_identified_by_files =
            files.token.is_some() || files.secret.is_some() || config.tls.certificate.is_some();
        Ok(Self {
            files,
            has_files: is_identified_by_files || config.tls.ca.is_some(),
            is_identified_by_files,
            patience: config.connect_timeout / 4,
            newest: watch::Sender::new(Arc::clone(&keys)),
            reserve: Mutex::new(keys),
            wanted: Notify::new(),
            read: Notify::new(),
        })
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

    /// Has the files read, and waits for that unless it takes too long.
    pub(super) async fn refresh(&self) {
        if self.has_files {
            let read = self.read.notified();
            self.wanted.notify_one();
            let _ = timeout(self.patience, read).await;
        }
    }

    /// Resolves when the files have other keys than these.
    pub(super) async fn outdates(&self, keys: &Keys) {
        let _ = self.newest.subscribe().wait_for(|newest| **newest != *keys).await;
    }

    fn reserve(&self) -> MutexGuard<'_, Arc<Keys>> {
        self.reserve.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn read_files(&self, threads: &Threads) -> Option<(Keys, Vec<String>)> {
        let (keys, files) = (self.newest(), self.files.clone());
        let (sender, mut receiver) = mpsc::channel(1);
        let read = move || drop(sender.try_send(keys.reread(&files)));
        // A process that may start no more threads must still get its new keys.
        if threads.spawn("leasehold-files", read.clone()).is_err() {
            read();
        }
        drop(read);
        receiver.recv().await
    }
}

/// Reads the files whenever that is due. Never ends.
pub(super) async fn follow_files<T>(engine: &Arc<Engine>) -> T {
    let (keyring, mut logged) = (&engine.keyring, Vec::new());
    loop {
        if keyring.is_identified_by_files {
            let _ = timeout(READ_EVERY, keyring.wanted.notified()).await;
        } else {
            keyring.wanted.notified().await;
        }
        let Some((keys, problems)) = keyring.read_files(&engine.threads).await else { continue };
        for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
            shielded(|| tracing::warn!("the client goes on with its old credentials: {problem}"));
        }
        logged = problems;
        if keys != *keyring.newest() {
            let credentials = keys.credentials.clone();
            keyring.newest.send_replace(Arc::new(keys));
            engine.enter(|inner, now| inner.core.credentials_changed(now, credentials));
            shielded(|| tracing::info!("the client's credentials have changed"));
        }
        keyring.read.notify_waiters();
    }
}
