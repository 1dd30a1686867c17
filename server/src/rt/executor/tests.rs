//! Tests of starting, joining, mailboxes between real cores, the stall gauge, and the limit for
//! wrong parks.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};

use glommio::Placement;

use super::super::hop::{HopError, lanes};
use super::super::inbox::inbox;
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
    let executors = start(&config(), lanes::<u64>(3, 4), |core, ports| async move {
        let (outbox, mut mailbox) = ports.connect().await;
        let others = (0..core.count).filter(|other| *other != core.id);
        if core.id > 0 {
            // Answers core 0 until the last number.
            while let Some((from, number)) = mailbox.recv().await {
                outbox.try_send(from, number * 10 + core.id as u64).expect("room: one in flight");
                if number == 99 {
                    break;
                }
            }
            return 0;
        }
        let mut sum = 0;
        for number in (0..50).chain([99]) {
            for other in others.clone() {
                outbox.try_send(other, number).expect("room: one in flight");
                let (from, reply) = mailbox.recv().await.expect("the other core lives");
                assert_eq!((from, reply), (other, number * 10 + other as u64));
                sum += reply;
            }
        }
        sum
    })
    .expect("io_uring is available");
    let results = executors.join();
    let numbers: u64 = (0..50).chain([99]).sum();
    assert_eq!(results[0], Ok(numbers * 20 + 51 * 3));
}

#[test]
fn a_core_that_waits_for_another_to_connect_sleeps() {
    static POLLS: AtomicU64 = AtomicU64::new(0);
    let executors = start(&config(), lanes::<u64>(2, 1), |core, ports| async move {
        if core.id == 0 {
            thread::sleep(Duration::from_millis(300));
        }
        let polls_of_the_other = POLLS.load(Ordering::Relaxed);
        let mut connect = pin!(ports.connect());
        let counted = poll_fn(|cx| {
            POLLS.fetch_add(1, Ordering::Relaxed);
            connect.as_mut().poll(cx)
        });
        let (outbox, mut mailbox) = counted.await;
        // Neither core may end before the other has connected.
        outbox.try_send(1 - core.id, 0).expect("room");
        mailbox.recv().await;
        polls_of_the_other
    })
    .expect("io_uring is available");
    let polls = executors.join().remove(0).expect("returned");
    assert!(polls < 1_000, "{polls} polls");
}

#[test]
fn a_full_lane_refuses_and_gives_the_message_back() {
    const CAPACITY: usize = 4;
    let (go, wait) = bounded::<()>(0);
    let executors = start(
        &config(),
        lanes::<usize>(2, CAPACITY).into_iter().zip([Some(go), None]).collect(),
        move |core, (ports, go)| async move {
            let (outbox, mut mailbox) = ports.connect().await;
            if core.id == 1 {
                // Core 0 fills the lane while this core's thread is blocked.
                wait.recv().expect("core 0 says when");
                let mut received = 0;
                while received < CAPACITY {
                    assert_eq!(mailbox.recv().await, Some((0, received)));
                    received += 1;
                }
                return;
            }
            let mut sent = 0;
            while outbox.try_send(1, sent).is_ok() {
                sent += 1;
            }
            assert!(sent >= CAPACITY);
            assert_eq!(outbox.try_send(1, 777), Err(HopError::Full(777)));
            go.expect("core 0 has it").send(()).expect("core 1 waits");
            // Stays until core 1 has read all messages.
            assert_eq!(mailbox.recv().await, None);
        },
    )
    .expect("io_uring is available");
    assert!(executors.join().iter().all(Result::is_ok));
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
            GlommioRt::sleep(Duration::from_millis(1)).await;
        }
        core.gauges.take_longest_gap();
        let beats = core.gauges.beats();
        thread::sleep(blocked);
        while core.gauges.beats() == beats {
            GlommioRt::sleep(Duration::from_millis(1)).await;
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
        drop(GlommioRt::spawn(pulse::run(Arc::clone(&gauges))));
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
    let executor = builder(Placement::Unbound).make().expect("io_uring is available");
    let others = executor.run(timers::drive(async {
        let turns = Rc::new(Cell::new(0));
        for _ in 0..TURNS {
            let turns = Rc::clone(&turns);
            drop(GlommioRt::spawn(async move { turns.set(turns.get() + 1) }));
            crate::env::give_way::<crate::node::Production>().await;
        }
        turns.get()
    }));
    assert!(others > TURNS / 2, "{others}");
}
