//! A tour of the API that needs no executor in particular. The project `tests/monoio` includes it too.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use leasehold::election::Observed;
use leasehold::watch::{WatchFrom, WatchItem, WatchTarget};
use leasehold::{Client, Config, Error, LossCause, Session};
use tokio::sync::Notify;

/// Panics unless everything works.
pub(crate) async fn tour(config: Config) -> Result<(), Error> {
    let client = Client::with_config(config).await?;
    let (session, rival) =
        (client.session(Duration::from_secs(5))?, client.session(Duration::from_secs(60))?);
    locks_and_queues(&session, &rival).await?;
    elections_and_watches(&client, &session).await?;
    groups(&client).await?;
    let kept = rival.lock("kept").await?;
    client.clone().close().await?;
    assert_eq!(kept.lost().await, LossCause::SessionClosed);
    // Only tokio can tell that no other task uses it.
    drop(kept);
    client.clone().close().await?;
    assert!(client.get("kept").await?.info.holders.is_empty());
    Ok(())
}

async fn locks_and_queues(session: &Session, rival: &Session) -> Result<(), Error> {
    let local = Rc::new(Cell::new(0));
    session.lock("run").run(async |token| local.set(token.0)).await?;
    assert!(local.get() > 0);

    let first = session.lock("queue").await?;
    let mut second = rival.lock("queue").begin();
    let mut positions = second.queue_positions(Duration::ZERO);
    assert_eq!(positions.next().await.expect("it waits")?.ahead, 0);
    first.wanted().await?;
    first.release().await?;
    // The stream sleeps before it notices that.
    assert!(positions.next().await.is_none());
    second.await?.release().await
}

async fn elections_and_watches(client: &Client, session: &Session) -> Result<(), Error> {
    let election = client.election("election");
    let mut watch = client.watch(WatchTarget::key("election"), WatchFrom::State)?;
    assert!(matches!(watch.next().await.expect("an item")?, WatchItem::State { .. }));
    let mut observation = election.observe()?;
    let leadership = election.campaign(session, "me").patient().await?;
    while !matches!(observation.next().await.expect("an item")?, Observed::Leader(_)) {}
    while !matches!(watch.next().await.expect("an item")?, WatchItem::Change { .. }) {}
    leadership.resign().await?;
    while observation.next().await.expect("an item")? != Observed::Vacant {}
    Ok(())
}

async fn groups(client: &Client) -> Result<(), Error> {
    // The first run fails. The worker leaves when both partitions are at work.
    let (runs, checkpoints, all_run) = (Rc::new(Cell::new(0)), Cell::new(0), Notify::new());
    let work = async |partition: leasehold::group::Partition| {
        match runs.replace(runs.get() + 1) {
            0 => return Err(Error::new(leasehold::error::ErrorCode::INTERNAL, "a bad record")),
            1 => {}
            _ => all_run.notify_one(),
        }
        partition.stopping().await;
        checkpoints.set(checkpoints.get() + 1);
        Ok(())
    };
    client.group("local", 2).run_restarting_local(all_run.notified(), work, |_, _| Ok(())).await?;
    assert_eq!(checkpoints.get(), 2);

    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let work = |partition: leasehold::group::Partition| {
        let started = started.clone();
        async move {
            let _ = started.send(partition.number());
            Ok::<_, Error>(())
        }
    };
    client
        .group("send", 1)
        .run_until(async { assert_eq!(starts.recv().await, Some(0)) }, work)
        .await
}
