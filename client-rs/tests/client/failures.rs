//! Only a success releases a lock at once, and no failure frees it under another thread.

use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use leasehold::{Client, Guard};
use leasehold_harness::cluster::{Cluster, Spec};

/// Longer than any test waits.
const TTL: Duration = Duration::from_mins(10);
const DELAY: Duration = Duration::from_mins(1);

fn one_node() -> Cluster {
    Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a node")
}

/// Waits until a key has no holder, and returns whether a lock-delay has begun.
async fn ends_with_delay(client: &Client, key: &str) -> bool {
    crate::eventually(key, async || {
        client.get(key).await.expect("it answers").info.holders.is_empty()
    })
    .await;
    !client.get(key).await.expect("it answers").info.delays.is_empty()
}

/// Checks the lock on another thread, which then stays in a step until the sender is dropped.
fn begin_step(guard: &Guard) -> (mpsc::Sender<()>, JoinHandle<()>) {
    let (monitor, (end, ended), (begun, has_begun)) =
        (guard.monitor(), mpsc::channel(), mpsc::channel());
    let step = thread::spawn(move || {
        begun.send(monitor.remaining()).expect("the test waits");
        ended.recv().expect_err("nothing is sent");
        assert!(monitor.remaining().is_zero());
    });
    assert!(!has_begun.recv().expect("it has checked").is_zero());
    (end, step)
}

#[tokio::test]
async fn only_a_success_skips_the_lock_delay() {
    let cluster = one_node();
    let client = cluster.client().await;
    let lock = |key| client.session(TTL).unwrap().lock(key).lock_delay(DELAY);
    lock("released").await.unwrap().release().await.unwrap();
    lock("finished").await.unwrap().finish();
    assert_eq!(lock("ok").run(|_| async { Ok::<_, String>(1) }).await.unwrap(), Ok(1));
    assert_eq!(lock("error").run(|_| async { Err::<(), _>(2) }).await.unwrap(), Err(2));
    drop(lock("dropped").await.unwrap());
    for key in ["released", "finished", "ok", "error", "dropped"] {
        assert_eq!(
            ends_with_delay(&client, key).await,
            ["error", "dropped"].contains(&key),
            "{key}"
        );
    }
}

#[tokio::test]
async fn a_failure_returns_at_once_although_its_session_holds_the_release_back() {
    let cluster = one_node();
    let client = cluster.client().await;
    let session = client.session(TTL).unwrap();
    let _other = session.lock("{a}other").await.unwrap();
    let failed = session.lock("{a}k").lock_delay(DELAY).run(|_| async { Err::<(), _>(()) });
    tokio::time::timeout(DELAY / 2, failed).await.unwrap().unwrap().unwrap_err();
    assert_eq!(client.get("{a}k").await.unwrap().info.holders.len(), 1);
}

#[tokio::test]
async fn keys_that_the_program_never_got_have_no_lock_delay() {
    let cluster = one_node();
    let client = cluster.client().await;
    let _taken = client.session(TTL).unwrap().lock("b").await.unwrap();
    let session = client.session(TTL).unwrap();
    session.lock_each(["a", "b"]).lock_delay(DELAY).wait(Duration::ZERO).await.unwrap_err();
    assert!(!ends_with_delay(&client, "a").await);
}

#[tokio::test]
async fn a_partition_gets_its_lock_delay_unless_its_work_has_succeeded() {
    let cluster = one_node();
    let client = cluster.client().await;
    for has_succeeded in [true, false] {
        let group = client.group(format!("g-{has_succeeded}"), 1).lock_delay(DELAY);
        let mut worker = group.join().await.unwrap();
        let partition = worker.next().await.unwrap().unwrap();
        let key = partition.key().to_owned();
        drop(worker);
        partition.stopping().await;
        if has_succeeded {
            partition.finish();
        } else {
            drop(partition);
        }
        let is_over = async || {
            let info = client.get(&*key).await.unwrap().info;
            info.holders.is_empty() && info.delays.is_empty()
        };
        if has_succeeded {
            crate::eventually(&key, is_over).await;
        } else {
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert!(!is_over().await);
        }
    }
}

#[tokio::test]
async fn a_failed_partition_waits_for_a_step_of_another_thread() {
    let cluster = one_node();
    let client = cluster.client().await;
    let mut worker = client.group("g", 1).ttl(TTL).join().await.unwrap();
    let partition = worker.next().await.unwrap().unwrap();
    let (key, token, monitor) =
        (partition.key().to_owned(), partition.token(), partition.monitor());
    let in_step =
        tokio::task::spawn_blocking(move || (monitor.remaining(), monitor)).await.unwrap();
    partition.restart();
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert_eq!(client.get(&*key).await.unwrap().info.holders[0].token, token);
    drop(in_step);
    assert!(worker.next().await.unwrap().unwrap().token() > token);
}

#[tokio::test]
async fn a_dropped_guard_waits_for_a_step_of_another_thread_also_through_a_close() {
    let cluster = one_node();
    let client = cluster.client().await;
    for closes in [false, true] {
        let session = client.session(TTL).unwrap();
        let guard = session.lock("k").await.unwrap();
        let (end, step) = begin_step(&guard);
        drop(guard);
        if closes {
            session.close().await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!(client.get("k").await.unwrap().info.holders.len(), 1, "{closes}");
        drop(end);
        step.join().unwrap();
        assert!(!ends_with_delay(&client, "k").await);
    }
}

#[tokio::test]
async fn a_step_that_never_ends_keeps_the_lock_only_for_the_promised_time() {
    let cluster = one_node();
    let client = cluster.client().await;
    let session = client.session(Duration::from_secs(3)).unwrap();
    let guard = session.lock("k").await.unwrap();
    let _step = begin_step(&guard);
    drop(guard);
    assert!(!ends_with_delay(&client, "k").await);
}

#[tokio::test]
async fn correct_programs_free_their_keys_at_once() {
    let cluster = one_node();
    let client = cluster.client().await;
    let session = client.session(TTL).unwrap();

    let guard = session.lock("success beside a step").await.unwrap();
    let _step = begin_step(&guard);
    guard.release().await.unwrap();

    let guard = session.lock("a pool's finished task").await.unwrap();
    let monitor = guard.monitor();
    tokio::task::spawn_blocking(move || monitor.remaining()).await.unwrap();
    drop(guard);

    let guard = session.lock("moved to a task").await.unwrap();
    let _unchecked = guard.monitor();
    tokio::spawn(async move { guard.remaining() }).await.unwrap();

    let guard = session.lock("its own monitor").await.unwrap();
    let own = guard.monitor();
    assert!(!own.remaining().is_zero());
    drop(guard);

    for key in
        ["success beside a step", "a pool's finished task", "moved to a task", "its own monitor"]
    {
        assert!(!ends_with_delay(&client, key).await);
    }
}
