//! Tests of starting, joining, mailboxes between real cores, the stall gauge, and the limit for
//! wrong parks.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::ThreadId;

use glommio::Placement;

use super::super::inbox::inbox;
use super::super::runtime::builder;
use super::super::timers;
use super::*;

const CONFIG_EXIT_CODE: i32 = 70;

fn config() -> ExecutorConfig {
    ExecutorConfig::new(CONFIG_EXIT_CODE)
}

#[test]
fn cores_start_run_and_end_with_their_results() {
    let executors = start(&config(), vec![10, 20, 30], |core, input| async move {
        assert_eq!(core.count, 3);
        core.id + input
    })
    .expect("io_uring is available");
    let results: Vec<usize> = executors.join().into_iter().map(|r| r.expect("returned")).collect();
    assert_eq!(results, [10, 21, 32]);
}

#[test]
fn messages_hop_between_cores_and_replies_come_back() {
    for io in [None, Some(Io::Epoll)] {
        let (posts, inboxes): (Vec<_>, Vec<_>) = (0..2).map(|_| inbox::<u64>(1)).unzip();
        let config = ExecutorConfig { io, ..config() };
        let executors = start(&config, inboxes, move |core, mut inbox| async move {
            for number in (0..10_000).step_by(2) {
                if core.id == 0 {
                    posts[1].try_send(number).expect("room: one in flight");
                    assert_eq!(inbox.recv().await, Some(number + 1));
                } else {
                    assert_eq!(inbox.recv().await, Some(number));
                    posts[0].try_send(number + 1).expect("room: one in flight");
                }
            }
        });
        assert_eq!(executors.expect("they start").join(), [Ok(()), Ok(())]);
    }
}

/// Returns false where the tests of glommio's own faults cannot run.
fn has_uring() -> bool {
    probe(1).inspect_err(|error| println!("skipped: {error}")).is_ok()
}

#[test]
fn a_thread_wakes_a_sleeping_core() {
    let (post, mailbox) = inbox::<u32>(2);
    let (reply, replies) = bounded(1);
    let executors =
        start(&config(), vec![(mailbox, reply)], |_, (mut mailbox, reply)| async move {
            while let Some(number) = mailbox.recv().await {
                reply.send(number * 2).expect("the test waits");
            }
        })
        .expect("io_uring is available");
    for number in 0..200 {
        post.try_send(number).expect("room");
        assert_eq!(replies.recv(), Ok(number * 2));
    }
    drop(post);
    assert_eq!(executors.join(), [Ok(())]);
}

#[test]
fn a_blocked_core_shows_in_its_gauge() {
    let blocked = Duration::from_millis(300);
    let executors = start(&config(), vec![()], move |core, ()| async move {
        while core.gauges.beats() == 0 {
            OsRt::sleep(Duration::from_millis(1)).await;
        }
        core.gauges.take_longest_gap();
        let beats = core.gauges.beats();
        thread::sleep(blocked);
        while core.gauges.beats() == beats {
            OsRt::sleep(Duration::from_millis(1)).await;
        }
        core.gauges.take_longest_gap()
    })
    .expect("io_uring is available");
    let gap = executors.join().remove(0).expect("returned");
    assert!(gap + pulse::REST_IDLE >= blocked, "{gap:?}");
}

/// Yields to every other task once.
async fn give_way() {
    let mut asked = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut asked, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// A waker that ignores calls from its own core: such a wake-up is lost, as in a run queue that
/// glommio forgot.
struct Deaf {
    core: ThreadId,
    task: Waker,
    unheard: AtomicU64,
}

impl Wake for Deaf {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if thread::current().id() == self.core {
            self.unheard.fetch_add(1, Ordering::Relaxed);
        } else {
            self.task.wake_by_ref();
        }
    }
}

/// The core repeatedly sleeps without a timer while its pulse is due, which is the effect of a
/// wrong park. So each beat is caused by the watchdog. Without its wake-up the core would sleep for
/// ever, and the watchdog would end the test with its exit code.
#[test]
fn a_core_whose_pulse_hears_no_timer_is_kicked_for_each_beat() {
    const BEATS: u64 = 4;
    if !has_uring() {
        return;
    }
    let executor = builder(Placement::Unbound).make().expect("io_uring is available");
    let gauges = Arc::new(CoreGauges::default());
    let limit = Duration::from_secs(10);
    let watched = vec![Arc::clone(&gauges)];
    let watchdog = Watchdog::start(watched, limit, CONFIG_EXIT_CODE).expect("a thread");
    let unheard = executor.run(timers::drive(async {
        let _retiring = pulse::Retiring::new(&gauges);
        let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        let core = thread::current().id();
        let deaf = Arc::new(Deaf { core, task, unheard: AtomicU64::new(0) });
        let waker = Waker::from(Arc::clone(&deaf));
        let mut pulse = pin!(pulse::run(Arc::clone(&gauges)));
        poll_fn(|_| {
            let never = pulse.as_mut().poll(&mut Context::from_waker(&waker));
            assert!(never.is_pending(), "the pulse ticks for ever");
            if gauges.beats() < BEATS { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        deaf.unheard.load(Ordering::Relaxed)
    }));
    drop(watchdog);
    assert!(unheard >= BEATS, "only {unheard} timers rang in vain");
    assert!(gauges.kicks() >= BEATS, "{} kicks for {BEATS} beats", gauges.kicks());
}

/// Runs a task that is always runnable, until it has had its turns or the watchdog had to wake the
/// core. Returns the number of turns and of the watchdog's wake-ups.
fn run_with_preempt_timer(timer: Duration) -> (u64, u64) {
    const TURNS_MAX: u64 = 100_000;
    let executor = builder(Placement::Unbound).preempt_timer(timer).make();
    let gauges = Arc::new(CoreGauges::default());
    let watched = vec![Arc::clone(&gauges)];
    let limit = Duration::from_secs(10);
    let watchdog = Watchdog::start(watched, limit, CONFIG_EXIT_CODE).expect("a thread");
    let turns = executor.expect("io_uring is available").run(timers::drive(async {
        let _retiring = pulse::Retiring::new(&gauges);
        drop(OsRt::spawn(pulse::run(Arc::clone(&gauges))));
        let mut turns = 0;
        while gauges.kicks() == 0 && turns < TURNS_MAX {
            give_way().await;
            turns += 1;
        }
        turns
    }));
    drop(watchdog);
    (turns, gauges.kicks())
}

/// Makes glommio's fault more likely step by step: the shorter the preemption timer, the more often
/// it has expired when the run queue is first examined, so that the core parks with runnable tasks.
/// Without the watchdog's wake-up this run would sleep for ever, even with a pulse: sooner or later
/// the pulse itself waits in the forgotten queue. The watchdog would then end the test with its
/// exit code.
///
/// The timer must not be far below 100 us: on a busy machine it would expire before *every* look at
/// the queue, and no wake-up would help. The server's own timer is 100 ms.
#[test]
fn a_core_that_parks_with_work_to_do_is_woken() {
    if !has_uring() {
        return;
    }
    for micros in [400, 200, 100] {
        let (turns, kicks) = run_with_preempt_timer(Duration::from_micros(micros));
        println!("preempt timer {micros} us: {turns} turns, {kicks} kicks");
        if kicks > 0 {
            return;
        }
    }
    println!("the fault did not show on this machine");
}

#[test]
fn long_work_gives_way_on_a_real_core() {
    const TURNS: usize = 100;
    let others = OsRt::run(async {
        let turns = Rc::new(Cell::new(0));
        for _ in 0..TURNS {
            let turns = Rc::clone(&turns);
            drop(OsRt::spawn(async move { turns.set(turns.get() + 1) }));
            crate::env::give_way::<crate::node::Production>().await;
        }
        turns.get()
    });
    assert!(others > TURNS / 2, "{others}");
}
