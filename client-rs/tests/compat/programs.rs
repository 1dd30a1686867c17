//! Runs the examples and README programs of each release against a cluster.
//!
//! A program is included in a module that shadows its arguments, its output and any address in its
//! text, and runs on a thread of its own. `include!` rejects a file that starts with `//!`, so each
//! example `NAME.rs` has a copy without those lines, `NAME.body.rs`.

use std::cell::RefCell;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use leasehold_harness::cluster::{Cluster, Spec};
use rustix::process::{Signal, getpid, kill_process};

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
    pub(super) use std::{error, fs, io, path, process, time};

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

program!(lock_f5a26d6, "golden/f5a26d6/lock.body.rs", test_std as std);
program!(lock_36b3356, "golden/36b3356/lock.body.rs", test_std as std);
program!(consumer_36b3356, "golden/36b3356/consumer.body.rs", test_std as std);
program!(crate_readme_36b3356, "golden/36b3356/crate_readme.rs", test_leasehold as leasehold);
program!(lock_80800250, "golden/80800250/lock.body.rs", test_std as std);
program!(crate_readme_80800250, "golden/80800250/crate_readme.rs", test_leasehold as leasehold);
program!(crate_readme_647c72dd, "golden/647c72dd/crate_readme.rs", test_leasehold as leasehold);

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen")]
mod readme_f5a26d6 {
    use std::time::Duration;

    use super::test_leasehold::{Client, Token};

    include!("golden/f5a26d6/readme.rs");

    async fn work(token: Token) {
        println!("works with {token}");
    }

    async fn lead(token: Token) {
        println!("leads with {token}");
    }

    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn run() {
        lock().await.expect("the lock succeeds");
        let client = Client::connect("").await.expect("the cluster answers");
        let session = client.session(Duration::from_secs(15)).expect("a valid TTL");
        election(&client, session).await.expect("the election succeeds");
    }
}

/// Defines a module whose `run` calls the `lock` of a frozen README.
macro_rules! readme {
    ($name:ident, $file:literal) => {
        #[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen")]
        mod $name {
            use std::time::Duration;

            use super::test_leasehold::{Client, Token};

            include!($file);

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
    };
}

readme!(readme_36b3356, "golden/36b3356/readme.rs");
readme!(readme_80800250, "golden/80800250/readme.rs");

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen; running it needs a database")]
mod consumer_80800250 {
    include!("golden/80800250/consumer.body.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen; running it needs a database")]
mod consumer_647c72dd {
    include!("golden/647c72dd/consumer.body.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen; it reads standard input")]
mod accounts_647c72dd {
    include!("golden/647c72dd/accounts.body.rs");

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
mod glommio_22606210 {
    include!("golden/22606210/glommio.body.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen; running it needs an exchange")]
mod gateway_5e50e06b {
    include!("golden/5e50e06b/gateway.body.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen; running it needs an exchange")]
mod gateway_e9399314 {
    include!("golden/e9399314/gateway.body.rs");
}

/// Defines a module whose `run` calls the `group` of a frozen guide.
macro_rules! group {
    ($name:ident, $file:literal) => {
        #[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen")]
        mod $name {
            use std::time::Duration;

            use leasehold::{Client, Error, Token};

            include!($file);

            static WORKED: tokio::sync::Notify = tokio::sync::Notify::const_new();

            async fn process_batch(number: u32, token: Token) -> Result<(), Error> {
                println!("a batch of {number} with {token}");
                tokio::time::sleep(Duration::from_millis(50)).await;
                WORKED.notify_one();
                Ok(())
            }

            #[tokio::main(flavor = "current_thread")]
            pub(super) async fn run() {
                let client =
                    Client::connect(super::endpoints()).await.expect("the cluster answers");
                group(&client, WORKED.notified()).await.expect("the worker succeeds");
            }
        }
    };
}

group!(group_80800250, "golden/80800250/group.rs");
group!(group_647c72dd, "golden/647c72dd/group.rs");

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
fn programs_of_earlier_releases_run() {
    let cluster = Cluster::start(Spec::default()).expect("a cluster");
    ENDPOINTS.set(cluster.endpoint_list()).expect("only this test sets it");
    let dir = tempfile::tempdir().expect("a directory");
    let consumer = start(consumer_36b3356::run, &dir.path().to_string_lossy(), "handed over");
    let others = [
        start(lock_f5a26d6::run, "lock/f5a26d6", "done"),
        start(readme_f5a26d6::run, "", "leads with"),
        start(lock_36b3356::run, "lock/36b3356", "5 steps done"),
        start(readme_36b3356::run, "", "new balance with"),
        start(crate_readme_36b3356::run, "", "goes into every write"),
        start(lock_80800250::run, "lock/80800250", "5 steps done"),
        start(readme_80800250::run, "", "new balance with"),
        start(crate_readme_80800250::run, "", "goes into every write"),
        start(group_80800250::run, "", "a batch of"),
        start(crate_readme_647c72dd::run, "", "with every write"),
        start(group_647c72dd::run, "", "a batch of"),
        start(accounts_647c72dd::run, "", "account 7, token"),
    ];
    for program in others {
        program.join().expect("the program succeeds");
    }

    // The consumer runs until SIGTERM, which it handles from before its first result.
    let has_results = || dir.path().join("store/10").exists();
    for _ in 0..6000 {
        if has_results() || consumer.is_finished() {
            break;
        }
        thread::sleep(Duration::from_millis(10));
    }
    assert!(has_results(), "the consumer has stored nothing");
    kill_process(getpid(), Signal::TERM).expect("this process exists");
    consumer.join().expect("the consumer succeeds");
}

#[test]
fn the_examples_that_run_are_the_released_ones() {
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/golden");
    let read = |file: String| std::fs::read_to_string(format!("{golden}/{file}")).expect("text");
    for name in [
        "f5a26d6/lock",
        "36b3356/lock",
        "36b3356/consumer",
        "80800250/lock",
        "80800250/consumer",
        "647c72dd/accounts",
        "647c72dd/consumer",
        "22606210/glommio",
        "5e50e06b/gateway",
        "e9399314/gateway",
    ] {
        let released = read(format!("{name}.rs"));
        let lines = released.split_inclusive('\n').skip_while(|line| line.starts_with("//!"));
        assert_eq!(lines.collect::<String>(), read(format!("{name}.body.rs")), "{name}");
    }
}
