//! Tests of starting, joining, mailboxes between real cores, the stall gauge, and the limit for
//! wrong parks.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::thread;

use super::super::inbox::{Inbox, Post, inbox};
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
    probe(1).inspect_err(|error| leasehold_harness::skip::skipped(&error.to_string())).is_ok()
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

#[test]
fn a_task_that_always_runs_starves_neither_timers_nor_other_threads() {
    let (post, mut mailbox) = inbox(1);
    OsRt::run(async {
        let is_over = Rc::new(Cell::new(false));
        let stop = Rc::clone(&is_over);
        let busy = OsRt::spawn(async move {
            while !is_over.get() {
                give_way().await;
            }
        });
        OsRt::sleep(Duration::from_millis(5)).await;
        thread::spawn(move || post.try_send(7));
        assert_eq!(mailbox.recv().await, Some(7));
        stop.set(true);
        busy.await.expect("it ends");
    });
}

/// No pulse and no other timer could make up for a lost wake-up here.
#[test]
fn no_wake_up_between_two_cores_is_lost() {
    let echo = |post: Post<u32>, mut mailbox: Inbox<u32>| async move {
        for number in 0..20_000 {
            post.try_send(number).expect("room: two in flight");
            let late = OsRt::sleep(Duration::from_secs(30));
            let answer = OsRt::select2(late, mailbox.recv()).await;
            assert!(matches!(answer, openraft_rt::Select2::Second(Some(n)) if n == number));
        }
    };
    let ((to_a, a), (to_b, b)) = (inbox(2), inbox(2));
    let other = thread::spawn(move || OsRt::run(echo(to_a, b)));
    OsRt::run(echo(to_b, a));
    other.join().expect("it got every number");
}

/// A core whose driver is not scheduled parks in glommio's reactor, just as after glommio's fault.
/// Only the watchdog can end that; if its wake-up fails, it ends the test with its exit code.
#[test]
fn a_core_that_parks_with_work_to_do_is_woken() {
    if !has_uring() {
        return;
    }
    let config = ExecutorConfig { io: Some(Io::Uring), ..config() };
    let executors = start(&config, vec![()], |core, ()| async move {
        while core.gauges.beats() == 0 {
            OsRt::sleep(Duration::from_millis(1)).await;
        }
        let (post, mut mailbox) = inbox(1);
        super::super::driver::PARKS_ONCE.set(true);
        thread::spawn(move || post.try_send(7));
        for _ in 0..2 {
            OsRt::sleep(Duration::from_millis(5)).await;
        }
        (mailbox.recv().await, core.gauges)
    });
    let (received, gauges) = executors.expect("it starts").join().remove(0).expect("returned");
    assert_eq!(received, Some(7));
    assert!(gauges.kicks() > 0);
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
