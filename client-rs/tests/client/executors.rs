//! The library on other executors than tokio's, and on a thread of its own.

mod tour;

use std::pin::pin;
use std::sync::mpsc;
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use leasehold::{Client, Config};
use leasehold_fake::TestServer;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::{runtime, skip};

use self::tour::tour;

/// Runs a program beside a real node. A wake-up that is lost makes it hang, which is a failure.
fn run(program: fn(Config)) {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
    let (config, (done, end)) = (cluster.client_config(), mpsc::channel());
    thread::spawn(move || {
        program(config);
        done.send(())
    });
    end.recv_timeout(Duration::from_secs(120)).expect("it ends well");
}

/// An executor that never sleeps, and ignores wake-ups.
pub(crate) fn spin_on<T>(future: impl IntoFuture<Output = T>) -> T {
    let mut future = pin!(future.into_future());
    loop {
        if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return done;
        }
        thread::yield_now();
    }
}

#[test]
fn the_whole_api_works_on_glommio() {
    if let Err(error) = io_uring::IoUring::new(1) {
        return skip::unavailable("io_uring", &error);
    }
    run(|config| glommio::LocalExecutor::default().run(tour(config)).expect("no call fails"));
}

#[test]
fn the_whole_api_works_on_an_executor_that_spins() {
    run(|config| spin_on(tour(config)).expect("no call fails"));
}

#[test]
fn the_whole_api_works_in_tokio_with_a_thread_of_its_own() {
    run(|config| {
        runtime::on_this_thread().block_on(tour(config.own_thread())).expect("no call fails");
    });
}

#[tokio::test]
async fn a_thread_of_its_own_renews_while_the_whole_runtime_is_blocked() {
    let (server, ttl) = (TestServer::start(), Duration::from_secs(3));
    let config = Config::new(&server.endpoint()).expect("valid").own_thread();
    let session = Client::with_config(config).await.expect("connected").session(ttl);
    let guard = session.expect("in range").lock("k").await.expect("free");
    thread::sleep(ttl * 3 / 2);
    assert!(!guard.remaining().is_zero());
}

#[test]
fn close_keeps_its_time_limit_outside_tokio() {
    let server = TestServer::start();
    let config = Config::new(&server.endpoint()).expect("valid");
    let client = spin_on(Client::with_config(config.call_timeout(Duration::from_secs(3))));
    let client = client.expect("connected");
    let session = client.session(Duration::from_mins(10)).expect("in range");
    let guard = spin_on(session.lock("k"));
    server.mute(true);
    drop(guard);
    spin_on(client.close()).expect_err("no answer");
}
