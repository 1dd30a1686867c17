//! The clients of the benchmarks. A [`Crowd`] says what they do, and a [`Locker`] is one of them in some lock
//! service. So every system gets the same loops, clock and record.
//!
//! A crowd is a process. Its argument is a [`Plan`], and its environment names the cluster and the credentials. It
//! prints an empty line when it is ready. The first line of its input begins its work, and at the second it prints a
//! [`Report`] and exits. Both are JSON.

mod crowd;
mod library;
mod record;
mod start;
mod task;

use std::io;

pub use self::crowd::{Crowd, Pace, Plan, Step};
pub use self::library::Library;
pub use self::record::{Record, Report, Sample};
pub use self::start::start;
pub use self::task::Task;

/// Any error of a client.
pub type Fault = Box<dyn std::error::Error + Send + Sync>;

/// Keeps a lock, and tells whether it has been lost.
pub type Kept = Box<dyn Fn() -> bool + Send>;

/// A client of a lock service, and an owner of locks. Clones are the same owner on the same connection.
pub trait Locker: Clone + Send + Sync + 'static {
    /// The addresses of the service, and the credentials.
    type Access: Clone + Send + Sync + 'static;
    /// A lock that is held.
    type Hold: Send;

    /// Makes a client with connections of its own.
    fn connect(
        access: Self::Access,
        label: String,
    ) -> impl Future<Output = Result<Self, Fault>> + Send;

    /// Waits for the lock of a key.
    fn acquire(
        &self,
        key: &str,
        value: &[u8],
    ) -> impl Future<Output = Result<Self::Hold, Fault>> + Send;

    /// Gives the lock back, and waits until the service has confirmed that.
    fn release(&self, hold: Self::Hold) -> impl Future<Output = Result<(), Fault>> + Send;

    /// Returns another owner on the same connection. The two exclude each other.
    fn rival(&self) -> impl Future<Output = Result<Self, Fault>> + Send {
        async { Ok(self.clone()) }
    }

    /// Waits for a lock with a session of its own, which has the crowd's TTL and is renewed from then on.
    fn keep(
        &self,
        _key: String,
        _crowd: Crowd,
    ) -> impl Future<Output = Result<Kept, Fault>> + Send {
        async { Err("this client cannot keep a lock".into()) }
    }

    /// Returns the number of renewals that the service has confirmed to this client.
    fn renewals(&self) -> u64 {
        0
    }

    /// Repeats a step that needs more than the other methods.
    fn work(&self, task: &mut Task) -> impl Future<Output = Result<(), Fault>> + Send {
        async { Err(task.unsupported()) }
    }
}

/// Is the process of a crowd. `allocations` returns how many it has made.
pub fn serve<L: Locker>(
    access: L::Access,
    plan: Plan,
    allocations: fn() -> u64,
) -> Result<(), Fault> {
    let runtime = plan.crowd.runtime()?;
    let record = runtime.block_on(start::<L>(access, plan))?;
    // On a thread of its own, because the runtime may be too busy to answer on time.
    std::thread::spawn(move || {
        let mut orders = io::stdin().lines();
        println!();
        orders.next();
        let before = allocations();
        record.begin();
        orders.next();
        let report = Report { allocations: allocations() - before, ..record.report() };
        println!("{}", serde_json::to_string(&report).expect("it has no maps"));
        // Dropping all tasks would take seconds.
        std::process::exit(0)
    });
    runtime.block_on(std::future::pending())
}
