//! Runs the examples and README programs of the last release against a cluster.
//!
//! A program is included in a module that shadows its arguments, its output and any address in its
//! text, and runs on a thread of its own. `include!` rejects a file that starts with `//!`, so
//! the examples are frozen without those lines.

use std::cell::RefCell;
use std::sync::OnceLock;
use std::thread;

use leasehold_harness::cluster::{Cluster, Spec};

static ENDPOINTS: OnceLock<String> = OnceLock::new();

thread_local! {
    /// The program's argument after the endpoints.
    static ARGUMENT: RefCell<String> = const { RefCell::new(String::new()) };
    static OUTPUT: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

macro_rules! println {
    ($($text:tt)*) => {
        crate::programs::OUTPUT.with_borrow_mut(|output| output.push(format!($($text)*)))
    };
}

fn endpoints() -> &'static str {
    ENDPOINTS.get().expect("the cluster was started")
}

/// Stands in for `std`, with the arguments of this thread's program.
mod test_std {
    pub(super) use std::time;

    pub(super) mod env {
        use crate::programs::{ARGUMENT, endpoints};

        pub(crate) fn args() -> impl Iterator<Item = String> {
            ["program".to_owned(), endpoints().to_owned(), ARGUMENT.take()].into_iter()
        }
    }
}

/// Stands in for `leasehold`, and connects to the test's cluster whatever the address is.
mod test_leasehold {
    pub(super) use leasehold::{Error, Token};

    pub(super) struct Client;

    impl Client {
        pub(super) async fn connect(_: &str) -> Result<leasehold::Client, Error> {
            leasehold::Client::connect(super::endpoints()).await
        }
    }
}

/// Defines a module whose `run` calls the `main` of a frozen program.
macro_rules! program {
    ($name:ident, $file:literal, $stand_in:ident as $shadowed:ident) => {
        #[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen")]
        mod $name {
            use super::$stand_in as $shadowed;

            include!($file);

            pub(super) fn run() {
                main().expect("the program succeeds");
            }
        }
    };
}

program!(lock, "golden/d7bb92dc/lock.rs", test_std as std);
program!(crate_readme, "golden/d7bb92dc/crate_readme.rs", test_leasehold as leasehold);

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen")]
mod readme {
    use std::time::Duration;

    use super::test_leasehold::{Client, Token};

    include!("golden/d7bb92dc/readme.rs");

    struct Store;

    impl Store {
        async fn write(self, token: Token, value: &str) {
            println!("{value} with {token}");
        }
    }

    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn run() {
        lock(Store).await.expect("the lock succeeds");
    }
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen; running it needs a database")]
mod consumer {
    include!("golden/d7bb92dc/consumer.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen; it reads standard input")]
mod accounts {
    include!("golden/d7bb92dc/accounts.rs");

    /// Books one order. It stands in for `main`.
    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn run() {
        let client = Client::connect(super::endpoints()).await.expect("the cluster answers");
        let session = client.session(Duration::from_secs(15)).expect("a valid TTL");
        let (sender, orders) = channel(1);
        sender.send(Order).await.expect("there is room");
        drop(sender);
        serve(session, 7, orders).await.expect("the order is booked");
    }
}

#[cfg(target_os = "linux")]
#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen; it spins and never ends")]
mod glommio {
    include!("golden/d7bb92dc/glommio.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen; running it needs an exchange")]
mod gateway {
    include!("golden/d7bb92dc/gateway.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen")]
mod group {
    use std::time::Duration;

    use leasehold::{Client, Error, Token};

    include!("golden/d7bb92dc/group.rs");

    static WORKED: tokio::sync::Notify = tokio::sync::Notify::const_new();

    async fn process_batch(number: u32, token: Token) -> Result<(), Error> {
        println!("a batch of {number} with {token}");
        tokio::time::sleep(Duration::from_millis(50)).await;
        WORKED.notify_one();
        Ok(())
    }

    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn run() {
        let client = Client::connect(super::endpoints()).await.expect("the cluster answers");
        group(&client, WORKED.notified()).await.expect("the worker succeeds");
    }
}

/// Starts a program, whose last line of output must contain `last_line`.
fn start(program: fn(), argument: &str, last_line: &'static str) -> thread::JoinHandle<()> {
    let argument = argument.to_owned();
    thread::spawn(move || {
        ARGUMENT.set(argument);
        program();
        let output = OUTPUT.take();
        assert!(output.last().is_some_and(|line| line.contains(last_line)), "{output:#?}");
    })
}

#[test]
fn released_programs_run() {
    let cluster = Cluster::start(Spec::default()).expect("a cluster");
    ENDPOINTS.set(cluster.endpoint_list()).expect("only this test sets it");
    let programs = [
        start(lock::run, "lock/released", "5 steps done"),
        start(readme::run, "", "new balance with"),
        start(crate_readme::run, "", "with every write"),
        start(group::run, "", "a batch of"),
        start(accounts::run, "", "account 7, token"),
    ];
    for program in programs {
        program.join().expect("the program succeeds");
    }
}
