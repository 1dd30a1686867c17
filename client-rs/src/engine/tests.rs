use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Wake};

use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;

use super::completions::Answer;
use super::*;
use crate::core::CallRequest;

fn start() -> Arc<Engine> {
    Engine::start(&Config::new("127.0.0.1:1").expect("valid"), 1, None).expect("a timer")
}

/// A caller whose waker calls the client again.
struct Returning {
    engine: Arc<Engine>,
    woken: AtomicBool,
    found_free: AtomicBool,
}

impl Wake for Returning {
    fn wake(self: Arc<Self>) {
        self.found_free.store(self.engine.inner.try_lock().is_ok(), Ordering::SeqCst);
        self.woken.store(true, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn every_close_of_a_session_ends() {
    let engine = start();
    let secret = leasehold_protocol::ids::Secret([1; 16]);
    let answers = engine.enter(|inner, now| {
        let session = inner.core.open_session(now, 1_000, String::new(), secret);
        let session = session.expect("in range");
        let together = [inner.await_close(session), inner.await_close(session)];
        inner.core.close_session(now, session);
        (session, together)
    });
    let (session, [first, second]) = answers;
    first.await.expect("answered").expect("closed");
    second.await.expect("answered").expect("closed");
    let late = engine.enter(|inner, now| {
        let answer = inner.await_close(session);
        inner.core.close_session(now, session);
        answer
    });
    late.await.expect("answered").expect("it is closed");
    engine.say_goodbye();
}

// On a single thread this deadlocks if a caller is woken while the lock is held.
#[tokio::test]
async fn callers_are_woken_when_the_lock_is_free() {
    let timeout = Duration::from_millis(20);
    let engine = start();
    let call = CallRequest { shard: None, request: Request::Ping, timeout };
    let (_, answer) = engine
        .enter(|inner, now| {
            let call = inner.core.call(now, call);
            inner.await_call(call)
        })
        .expect("room");
    let (woken, found_free) = (AtomicBool::new(false), AtomicBool::new(false));
    let caller = Arc::new(Returning { engine: Arc::clone(&engine), woken, found_free });
    let mut answer = pin!(answer);
    let waker = Arc::clone(&caller).into();
    assert!(answer.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    while !caller.woken.load(Ordering::SeqCst) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert!(caller.found_free.load(Ordering::SeqCst));
    engine.say_goodbye();
}

fn ping(engine: &Arc<Engine>, timeout: Duration) -> Result<Answer<Reply>, Failure> {
    let call = CallRequest { shard: None, request: Request::Ping, timeout };
    let begun = engine.enter(|inner, now| {
        let call = inner.core.call(now, call);
        inner.await_call(call)
    });
    begun.map(|(_, answer)| answer)
}

#[tokio::test]
async fn after_a_panic_all_waits_fail_and_calls_are_refused() {
    let engine = start();
    let answer = ping(&engine, Duration::from_mins(1)).expect("room");
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        engine.enter(|_, _| panic!("a fault of this library"));
    }));
    assert!(panicked.is_err(), "whoever called sees the panic");
    let failure = answer.await.expect("answered").expect_err("the client has failed");
    assert_eq!(failure.code, ErrorCode::INTERNAL);
    let refused = ping(&engine, Duration::from_mins(1)).expect_err("refused");
    assert_eq!(refused.code, ErrorCode::INTERNAL);
    engine.say_goodbye();
}

/// A waker of the program that panics.
struct Panicking;

impl Wake for Panicking {
    fn wake(self: Arc<Self>) {
        panic!("the program's own code");
    }
}

#[tokio::test]
async fn a_panic_of_the_programs_own_code_stops_nothing() {
    let engine = start();
    let mut first = pin!(ping(&engine, Duration::from_millis(20)).expect("room"));
    let waker = Arc::new(Panicking).into();
    assert!(first.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    let second = ping(&engine, Duration::from_millis(40)).expect("room");
    assert!(second.await.expect("answered").is_err(), "nobody listens there");
    engine.say_goodbye();
}

#[tokio::test]
async fn hot_calls_and_releases_do_not_wait_for_the_lock() {
    let server = leasehold_fake::TestServer::start();
    let client = crate::Client::connect(&server.endpoint()).await.expect("connected");
    let session = client.session(Duration::from_mins(10)).expect("in range");
    let dropped = session.lock("dropped").await.expect("free");
    let awaited = session.lock("awaited").await.expect("free");
    let mut observation = client.election("e").observe().expect("accepted");
    observation.next().await.expect("an item").expect("vacant");
    let mut context = Context::from_waker(std::task::Waker::noop());
    assert!(!dropped.is_wanted() && pin!(observation.next()).poll(&mut context).is_pending());
    let (monitor, mut released) = (dropped.monitor(), Box::pin(awaited.release()));

    let (done, calls) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let _inner = client.inner.engine.lock();
        scope.spawn(|| {
            let mut context = Context::from_waker(std::task::Waker::noop());
            dropped.progress();
            assert!(!dropped.remaining().is_zero() && !dropped.is_wanted());
            assert!(pin!(observation.next()).poll(&mut context).is_pending());
            assert!(released.as_mut().poll(&mut context).is_pending());
            drop(dropped);
            done.send(monitor.state())
        });
        let state = calls.recv_timeout(Duration::from_secs(30)).expect("no call waits");
        assert_eq!(state, crate::HoldState::Released);
    });
    released.await.expect("confirmed");
    drop(session.lock("dropped").wait(Duration::from_secs(30)).await.expect("free"));
}

#[test]
fn nobody_waits_for_a_runtime_that_has_ended() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let engine = runtime.block_on(async { start() });
    let earlier = ping(&engine, Duration::from_mins(1)).expect("room");
    drop(runtime);
    let later = ping(&engine, Duration::from_mins(1)).expect("room");
    for answer in [earlier, later] {
        let failure = answer.blocking_recv().expect("answered").expect_err("it has ended");
        assert_eq!(failure.code, ErrorCode::DEADLINE);
    }
}
