//! Channels between tasks of one core.
//!
//! They exist because runs of the simulator must be repeatable: tasks are woken in a
//! fixed order, and nothing here depends on a clock, a thread or a random number. No
//! value crosses threads, so there are no locks and no atomics. A waker is never called while a
//! cell is borrowed, because woken code may call back at once.
//!
//! Both runtimes use these channels for openraft.
//!
//! Tokio's watch channel would not do: the order in which it wakes tasks depends on the operating system.

mod mpsc;
mod mutex;
mod notify;
mod oneshot;
mod semaphore;
mod waiters;
mod watch;

pub use mpsc::{LocalMpsc, Receiver, Sender, TrySendError, WeakSender, channel};
pub use mutex::{Guard, Mutex};
pub use notify::{Notified, Notify};
pub use oneshot::{LocalOneshot, OneshotClosed, OneshotReceiver, OneshotSender, oneshot};
pub use semaphore::{Acquire, Closed, Permit, Semaphore};
pub use watch::{LocalWatch, WatchReceiver, WatchSender, watch};
