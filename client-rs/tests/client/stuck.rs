//! Callers learn of a loss, and keep their time limits, while the library's thread stands still.

use std::pin::pin;
use std::process::Command;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use leasehold::{Client, Config, HoldState, LossCause, blocking};
use leasehold_fake::TestServer;
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::skip;

const TTL: Duration = Duration::from_secs(1);

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// An executor without timers, which polls only after a wake-up.
fn park_on<T>(future: impl IntoFuture<Output = T>) -> T {
    let (mut future, waker) =
        (pin!(future.into_future()), Arc::new(Unpark(thread::current())).into());
    loop {
        if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return done;
        }
        thread::park();
    }
}

/// A waker that holds up the library's thread until the sender of `go_on` is dropped.
struct Trap {
    caught: mpsc::Sender<()>,
    go_on: Mutex<mpsc::Receiver<()>>,
}

impl Wake for Trap {
    fn wake(self: Arc<Self>) {
        let _ = self.caught.send(());
        let _ = self.go_on.lock().expect("not poisoned").recv();
    }
}

/// Stops the client's thread until the result is dropped.
fn stop_thread_of(client: &Client) -> mpsc::Sender<()> {
    let ((caught, is_caught), (release, go_on)) = (mpsc::channel(), mpsc::channel());
    let trap = Waker::from(Arc::new(Trap { caught, go_on: Mutex::new(go_on) }));
    loop {
        // The answer may come before the waker is set.
        let mut ping = pin!(client.ping());
        if ping.as_mut().poll(&mut Context::from_waker(&trap)).is_pending() {
            is_caught.recv().expect("the answer wakes it");
            return release;
        }
    }
}

/// Runs a program beside a node. A wake-up that never comes makes it hang, which is a failure.
fn run(program: fn(Config)) {
    let (server, (done, end)) = (TestServer::start(), mpsc::channel());
    let config = Config::new(&server.endpoint()).expect("valid");
    thread::spawn(move || {
        program(config);
        done.send(())
    });
    end.recv_timeout(Duration::from_secs(60)).expect("it ends well");
}

async fn lose_two_locks(config: Config) {
    let client = Client::with_config(config).await.expect("connected");
    let lock = async |key| client.session(TTL).expect("in range").lock(key).await.expect("free");
    let first = lock("first").await;
    let stopped = stop_thread_of(&client);
    assert_eq!(first.lost().await, LossCause::Expired);
    drop(stopped);

    let second = lock("second").await;
    let _stopped = stop_thread_of(&client);
    let mut changes = second.monitor().changes();
    while !matches!(changes.next().await.expect("a loss comes first"), HoldState::Lost(_)) {}
}

#[test]
fn a_task_on_a_bare_executor_is_woken() {
    run(|config| park_on(lose_two_locks(config)));
}

#[test]
fn a_task_on_glommio_is_woken() {
    if let Err(error) = io_uring::IoUring::new(1) {
        return skip::unavailable("io_uring", &error);
    }
    run(|config| glommio::LocalExecutor::default().run(lose_two_locks(config)));
}

#[test]
fn a_blocked_caller_is_woken_and_its_close_ends() {
    run(|config| {
        let client =
            blocking::Client::with_config(config.call_timeout(TTL * 2)).expect("connected");
        let guard = client.session(TTL).expect("in range").lock("k").acquire().expect("free");
        let _stopped = stop_thread_of(client.as_async());
        guard.wait_lost(Duration::from_millis(10));
        assert_eq!(guard.wait_lost(Duration::MAX), Some(LossCause::Expired));
        let _ = client.close();
    });
}

/// A loop with `select!` does this. The test runs itself under `strace`.
#[test]
#[ignore = "external"]
fn a_new_future_for_the_loss_usually_makes_no_system_call() {
    const TURNS: usize = 2_000;
    if std::env::var_os("IS_TRACED").is_some() {
        return run(|config| {
            let client = park_on(Client::with_config(config)).expect("connected");
            let guard =
                park_on(client.session(TTL * 60).expect("in range").lock("k")).expect("free");
            let mut context = Context::from_waker(Waker::noop());
            assert!((0..TURNS).all(|_| pin!(guard.lost()).poll(&mut context).is_pending()));
        });
    }
    if !skip::installed(&["strace"]) {
        return;
    }
    let mut strace = Command::new("strace");
    // Without a vDSO, reading the clock is a system call.
    strace.args(["-f", "-z", "-e", "trace=!clock_gettime"]).env("IS_TRACED", "1");
    strace.arg(std::env::current_exe().expect("its path"));
    let output = strace.args(["--ignored", "usually_makes_no_system_call"]).succeeds();
    assert!(output.stdout().contains("1 passed"));
    let calls = output.stderr().lines().count();
    assert!(calls < TURNS, "{calls} system calls");
}
