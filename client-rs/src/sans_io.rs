//! The client's core for drivers that bring their own sockets, clock and tasks. The simulator runs
//! it on virtual time. Not part of the library's public interface; it may change at any time.
//!
//! Drive it as `engine` does: call a method with the current time, then drain `poll_action` and
//! `poll_event`, and call `tick` at `next_deadline`. Times are nanoseconds of a monotonic clock.
//! Sessions, acquires, calls, watches and connections are identified by numbers that are never
//! reused.

use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::ids::{LeaseId, Mode, Secret, ShardId, Token};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;

use crate::clock::BootTime;
use crate::config::Config;
use crate::core::watch::{Begin, Target};
use crate::core::{
    self, AcquireRequest, CallRequest, ConnId, Core, Further, HoldCell, HoldChange, HoldState,
    Intent, LossCause, OpId, Options, Output, SessionId, Wait, WatchId,
};
use crate::error::{Error, Failure};
use crate::watch::WatchItem;

/// The client without I/O.
#[derive(Debug)]
pub struct ClientCore {
    core: Core,
    call_timeout: Duration,
}

/// A task for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a stream to this address. Then call `conn_up`, or `conn_down` if that fails.
    Connect {
        /// The connection.
        conn: u64,
        /// The address.
        addr: String,
    },
    /// Call `take_output` and write the result.
    Write {
        /// The connection.
        conn: u64,
    },
    /// Close the stream. Nothing more is expected from this connection.
    Close {
        /// The connection.
        conn: u64,
    },
}

/// A result or a change for the user.
#[derive(Debug)]
pub enum Event {
    /// The operation with this number has ended.
    Ended {
        /// The acquire, release, change, call or session.
        id: u64,
        /// The result.
        result: Result<Answer, Error>,
    },
    /// A reported hold was lost.
    Lost {
        /// Its acquire.
        id: u64,
        /// Why.
        cause: LossCause,
    },
    /// A reported hold is at risk.
    AtRisk {
        /// Its acquire.
        id: u64,
    },
    /// A watch has items to take.
    Watched {
        /// The watch.
        id: u64,
    },
}

/// The result of an operation.
#[derive(Debug)]
pub enum Answer {
    /// An acquire was granted.
    Held(Hold),
    /// A call was answered.
    Reply(Reply),
    /// Any other operation has succeeded.
    Done,
}

/// The state of a hold, as a guard sees it.
#[derive(Clone, Debug)]
pub struct Hold(Arc<HoldCell>);

impl Hold {
    /// The fencing token. Further keys of the same acquire have the tokens that follow.
    pub fn token(&self) -> Token {
        self.0.token()
    }

    /// The mode.
    pub fn mode(&self) -> Mode {
        self.0.mode()
    }

    /// Whether the holder may still rely on it.
    pub fn state(&self, now_ns: u64) -> HoldState {
        self.0.state(BootTime(now_ns))
    }

    /// How long it remains valid without another renewal.
    pub fn remaining(&self, now_ns: u64) -> Duration {
        self.0.remaining(BootTime(now_ns))
    }
}

/// A request for a lock.
#[derive(Clone, Debug)]
pub struct Acquire {
    /// The session.
    pub session: u64,
    /// One key, or several of one shard.
    pub keys: Vec<Vec<u8>>,
    /// The mode.
    pub mode: Mode,
    /// The number of permits of the semaphore; 0 for other modes.
    pub limit: u32,
    /// Enter a hold that the same session already has.
    pub reentrant: bool,
    /// The lock-delay, in milliseconds.
    pub delay_ms: u64,
    /// The value attached to the hold.
    pub value: Vec<u8>,
    /// Zero does not wait; `None` waits without a limit.
    pub wait: Option<Duration>,
}

impl ClientCore {
    /// A client with this configuration. `seed` determines its jitter.
    pub fn new(config: &Config, seed: u64) -> Self {
        let (credentials, endpoints) = (config.credentials.clone(), config.endpoints.clone());
        let core = Core::new(config.timing(), credentials, endpoints, seed);
        Self { core, call_timeout: config.call_timeout }
    }

    /// Runs the timers that are due.
    pub fn tick(&mut self, now_ns: u64) {
        self.core.tick(BootTime(now_ns));
    }

    /// The latest time for the next `tick`.
    pub fn next_deadline(&mut self) -> Option<u64> {
        self.core.next_deadline().map(|at| at.0)
    }

    /// The next task for the driver.
    pub fn poll_action(&mut self) -> Option<Action> {
        Some(match self.core.poll_output()? {
            Output::Connect { conn, addr } => Action::Connect { conn: conn.0, addr },
            Output::Write { conn } => Action::Write { conn: conn.0 },
            // Such a driver has no kernel to ask.
            Output::Inspect { .. } => {
                self.core.conn_stuck(BootTime(0));
                return self.poll_action();
            }
            Output::Close { conn } => Action::Close { conn: conn.0 },
        })
    }

    /// The next event for the user.
    pub fn poll_event(&mut self) -> Option<Event> {
        loop {
            let event = self.core.poll_event()?;
            if let core::Event::RollCall { op } = event {
                // The program itself has called. The core keeps the time that it was told last.
                self.core.answer_roll_call(BootTime(0), op);
            }
            if let Some(event) = event_of(event) {
                return Some(event);
            }
        }
    }

    /// The stream is open.
    pub fn conn_up(&mut self, now_ns: u64, conn: u64) {
        self.core.conn_up(BootTime(now_ns), ConnId(conn));
    }

    /// The stream could not be opened, or has ended.
    pub fn conn_down(&mut self, now_ns: u64, conn: u64, why: &str) {
        let why = Failure::unreachable(why);
        self.core.conn_down(BootTime(now_ns), ConnId(conn), &why);
    }

    /// Passes received bytes to the connection.
    pub fn feed(&mut self, now_ns: u64, conn: u64, bytes: &[u8]) {
        self.core.feed(BootTime(now_ns), ConnId(conn), bytes);
    }

    /// The bytes to write. `spare` is a buffer to reuse.
    pub fn take_output(&mut self, conn: u64, spare: Vec<u8>) -> Vec<u8> {
        self.core.take_output(ConnId(conn), spare)
    }

    /// Connects to the cluster, like `Client::connect`. Must come first.
    pub fn connect(&mut self, now_ns: u64) -> Result<u64, Error> {
        Ok(self.core.connect(BootTime(now_ns))?.0)
    }

    /// The number of shards; 0 until a node has answered.
    pub fn shards(&self) -> u32 {
        self.core.shards()
    }

    /// Whether this is the address of an endpoint or of a member that a node has named.
    pub fn knows(&self, addr: &str) -> bool {
        self.core.transport().knows(addr)
    }

    /// Opens a session.
    pub fn open_session(
        &mut self,
        now_ns: u64,
        ttl_ms: u32,
        label: String,
        secret: Secret,
    ) -> Result<u64, Error> {
        let session = self.core.open_session(BootTime(now_ns), ttl_ms.into(), label, secret);
        Ok(session?.0)
    }

    /// Ends a session and releases everything it holds.
    pub fn close_session(&mut self, now_ns: u64, session: u64) {
        self.core.close_session(BootTime(now_ns), SessionId(session));
    }

    /// Acquires a lock.
    pub fn acquire(&mut self, now_ns: u64, acquire: Acquire) -> Result<u64, Error> {
        let Acquire { session, keys, mode, limit, reentrant, delay_ms, value, wait } = acquire;
        let mut keys = keys.into_iter();
        let request = AcquireRequest {
            session: SessionId(session),
            key: keys.next().unwrap_or_default().into(),
            more: keys.map(|key| Further { key: key.into(), mode, limit }).collect(),
            value,
            wait: match wait {
                None => Wait::Unlimited,
                Some(Duration::ZERO) => Wait::Try,
                Some(wait) => Wait::For(wait),
            },
            own: None,
            options: Options { mode, limit, reentrant, delay_ms, ..Options::PLAIN },
        };
        Ok(self.core.acquire(BootTime(now_ns), request)?.0)
    }

    /// Ends the interest in an acquire: it is cancelled or, if granted, released.
    pub fn abandon(&mut self, now_ns: u64, acquire: u64) {
        self.core.abandon(BootTime(now_ns), OpId(acquire));
    }

    /// The lease under which an acquire waits or holds, if it is known yet.
    pub fn lease_of(&self, acquire: u64) -> Option<LeaseId> {
        self.core.lease_of(OpId(acquire))
    }

    /// Releases a hold. The result is reported under the number of the acquire.
    pub fn release(&mut self, now_ns: u64, acquire: u64) -> Result<u64, Error> {
        self.core.release(BootTime(now_ns), OpId(acquire), true)?;
        Ok(acquire)
    }

    /// Changes the mode of a hold.
    pub fn convert(&mut self, now_ns: u64, acquire: u64, mode: Mode) -> Result<u64, Error> {
        Ok(self.core.change(BootTime(now_ns), OpId(acquire), Intent::Mode(mode))?.0)
    }

    /// Changes the value of a hold.
    pub fn set_value(&mut self, now_ns: u64, acquire: u64, value: Vec<u8>) -> Result<u64, Error> {
        Ok(self.core.change(BootTime(now_ns), OpId(acquire), Intent::Value(value))?.0)
    }

    /// Sends a read or an operator's request.
    pub fn call(
        &mut self,
        now_ns: u64,
        shard: Option<ShardId>,
        request: Request,
    ) -> Result<u64, Error> {
        let call = CallRequest { shard, request, timeout: self.call_timeout };
        Ok(self.core.call(BootTime(now_ns), call)?.0)
    }

    /// Watches the keys with this prefix, starting with their current state.
    pub fn watch(&mut self, now_ns: u64, prefix: &[u8]) -> Result<u64, Error> {
        let target = Target { prefix: true, key: prefix.to_vec() };
        Ok(self.core.watch(BootTime(now_ns), target, &Begin::State)?.0)
    }

    /// The next item of a watch. `None` if there is none until the next `Event::Watched`.
    pub fn take_item(&mut self, now_ns: u64, watch: u64) -> Option<Result<WatchItem, Error>> {
        let item = self.core.take_item(BootTime(now_ns), WatchId(watch))?;
        Some(item.map(WatchItem::from).map_err(Error::from))
    }
}

/// Converts an event; `None` for those that users of this interface do not need.
fn event_of(event: core::Event) -> Option<Event> {
    let done = |id, result: Result<(), Failure>| Event::Ended {
        id,
        result: result.map(|()| Answer::Done).map_err(Error::from),
    };
    Some(match event {
        core::Event::Acquired { op, result } => {
            let result = result.map(|held| Answer::Held(Hold(held.cell))).map_err(Error::from);
            Event::Ended { id: op.0, result }
        }
        core::Event::Answered { call, result } => {
            Event::Ended { id: call.0, result: result.map(Answer::Reply).map_err(Error::from) }
        }
        core::Event::Released { op, result } => done(op.0, result),
        core::Event::Renewed { call, result } | core::Event::Changed { call, result } => {
            done(call.0, result)
        }
        core::Event::Closed { session, result } => done(session.0, result),
        core::Event::Hold { op, change: HoldChange::Lost(cause), .. } => {
            Event::Lost { id: op.0, cause }
        }
        core::Event::Hold { op, change: HoldChange::AtRisk, .. } => Event::AtRisk { id: op.0 },
        core::Event::Hold { change: HoldChange::Safe, .. } | core::Event::RollCall { .. } => {
            return None;
        }
        core::Event::Watched { watch } => Event::Watched { id: watch.0 },
    })
}
