//! The production machine: Linux, real files, TCP and TLS.

use std::fmt::Display;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use openraft::AsyncRuntime as _;

use super::host::{Accepted, Directory, Disks, Host, Stream};
use crate::access::{Access, Remote};
use crate::disk::linux::LinuxDisk;
use crate::env::{ByteReader as _, Env};
use crate::error::NodeError;
use crate::exit::Exit;
use crate::identity::{CoreDir, DataDir, FileError, Heritage, Loaded, Promise, RestoredLimits};
use crate::rt::clock::OsClock;
use crate::rt::runtime::{Io, OsRt, Sleep};
use crate::tls::{NodeNet, Reader, adopt};
use crate::trace;

/// The production environment, on `io_uring` or on epoll.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Production;

impl Env for Production {
    type Rt = OsRt;
    type Clock = OsClock;
    type Disk = LinuxDisk;
    type Net = NodeNet;

    fn version_suffix() -> &'static str {
        if Io::current() == Io::Epoll { "+epoll" } else { "" }
    }

    fn doze(duration: Duration) -> impl Future<Output = ()> {
        Sleep::without_alarm(duration)
    }

    fn after_output() -> impl Future<Output = ()> {
        crate::rt::after_turn()
    }

    async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, receiver) = mpsc::channel::<Box<dyn FnOnce() -> T + Send>>();
        let run = move || receiver.recv().expect("the work follows")();
        // A stalled core is better than a node that ends for lack of a thread.
        let Ok(thread) = thread::Builder::new().name("offload".to_owned()).spawn(run) else {
            return work();
        };
        sender.send(Box::new(work)).expect("the thread waits for it");
        while !thread.is_finished() {
            OsRt::sleep(Duration::from_millis(1)).await;
        }
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Ends the process at once and says why.
pub(super) fn die(exit: Exit, why: impl Display) -> ! {
    trace::finish(why);
    std::process::exit(i32::from(exit.code()))
}

/// The machine, as one core sees it.
pub(super) struct Linux {
    pub(super) core: usize,
    pub(super) dir: CoreDir,
    pub(super) net: NodeNet,
    pub(super) access: Access,
}

impl Host for Linux {
    type Env = Production;
    type Socket = OwnedFd;
    type Directory = DataDir;

    fn clock(&self) -> OsClock {
        OsClock
    }

    fn net(&self) -> NodeNet {
        self.net.clone()
    }

    fn open_disks(&self) -> Result<Disks<Production>, NodeError> {
        let open = || {
            LinuxDisk::open(&self.dir.path()).map_err(|error| NodeError::Storage(error.to_string()))
        };
        let (log, snapshots) = (open()?, open()?);
        let (io, writes) = (Io::current().name(), log.write_method());
        tracing::info!(core = self.core, %io, %writes, "opening the log");
        Ok(Disks { log, snapshots, has_log: self.dir.has_log() })
    }

    fn log_missing(&self) -> NodeError {
        self.dir.log_missing().into()
    }

    fn mark_log_begun(&self) -> Result<(), FileError> {
        self.dir.mark_log_begun()
    }

    async fn accept_client(&self, socket: OwnedFd) -> Option<Accepted<Production>> {
        let address = address_of(&socket);
        let accepted = self.net.accept_client(socket).await.inspect_err(|error| {
            // Otherwise the client has gone away, or never said anything.
            if error.kind() == ErrorKind::InvalidData {
                self.access.turned_away(address, &error.to_string());
            }
            tracing::debug!("a client's TLS handshake failed: {error}");
        });
        let (reader, writer, refusal) = accepted.ok()?;
        let remote = Remote {
            address,
            encrypted: matches!(reader, Reader::Tls(_)),
            uri_names: reader.certificate().map(|names| names.uris.clone()),
            certificate: self.net.presented(&reader),
        };
        Some(Accepted { stream: (reader, writer), remote, refusal })
    }

    fn adopt_peer(&self, socket: OwnedFd) -> Stream<Production> {
        adopt(socket)
    }

    fn exit(&self, exit: Exit, why: &dyn Display) {
        die(exit, why);
    }
}

/// The other end's address; an impossible one if it has gone away already.
fn address_of(socket: &OwnedFd) -> SocketAddr {
    let address = socket2::SockRef::from(socket).peer_addr().ok();
    let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
    address.and_then(|address| address.as_socket()).unwrap_or(nowhere)
}

impl Directory for DataDir {
    fn promise(&self) -> Option<Promise> {
        Self::promise(self).cloned()
    }

    fn save(&self, promise: &Promise) -> Result<(), FileError> {
        Self::save(self, promise)
    }

    fn heritage(&self) -> Loaded {
        self.loaded().clone()
    }

    async fn keep(&self, heritage: Heritage) -> Result<(), FileError> {
        let dir = self.keep_dir().to_owned();
        Production::offload(move || heritage.store(&dir)).await
    }

    fn restored_limits(&self) -> Result<Option<RestoredLimits>, FileError> {
        RestoredLimits::load(self.keep_dir())
    }

    fn forget_restored_limits(&self) -> Result<(), FileError> {
        RestoredLimits::delete(self.keep_dir())
    }

    fn has_consent(&self) -> bool {
        Self::has_consent(self)
    }

    fn withdraw_consent(&self) -> Result<(), FileError> {
        Self::withdraw_consent(self)
    }

    fn mark_superseded(&self) -> Result<(), FileError> {
        Self::mark_superseded(self)
    }

    fn is_superseded(&self) -> Result<bool, FileError> {
        Self::is_superseded(self)
    }

    fn mark_removed(&self) -> Result<(), FileError> {
        Self::mark_removed(self)
    }

    fn mark_rolled_back(&self) -> Result<(), FileError> {
        Self::mark_rolled_back(self)
    }
}
