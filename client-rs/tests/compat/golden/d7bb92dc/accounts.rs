use std::collections::BTreeMap;
use std::time::Duration;

use leasehold::{Client, Error, Session};
use tokio::sync::mpsc::{Receiver, channel};

/// The longest time that a booking takes.
const BOOKING: Duration = Duration::from_millis(5);

struct Order;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let client = Client::connect(&endpoints).await?;
    let session = client.session(Duration::from_secs(15))?;

    // Each account has a task, so waiting for one lock never delays the release of another.
    let mut accounts = BTreeMap::new();
    for line in std::io::stdin().lines() {
        let account: u32 = line?.trim().parse()?;
        let (orders, _) = accounts.entry(account).or_insert_with(|| {
            let (sender, receiver) = channel(1024);
            (sender, tokio::spawn(serve(session.clone(), account, receiver)))
        });
        if orders.send(Order).await.is_err() {
            break; // The task has failed; its error is returned below.
        }
    }
    for (orders, task) in accounts.into_values() {
        drop(orders);
        task.await??;
    }
    Ok(client.close().await?)
}

async fn serve(session: Session, account: u32, mut orders: Receiver<Order>) -> Result<(), Error> {
    let mut next = orders.recv().await;
    while next.is_some() {
        let guard = session.lock(format!("accounts/{account}")).patient().await?;
        // Somebody else may have changed the account: a real service reads it again here.
        let mut wanted = std::pin::pin!(guard.wanted());
        while next.is_some() && guard.remaining() > BOOKING {
            println!("account {account}, token {}", guard.token());
            next = tokio::select! {
                biased;
                _ = &mut wanted => None,
                order = orders.recv() => order,
            };
        }
        drop(guard);
        if next.is_none() {
            next = orders.recv().await;
        }
    }
    Ok(())
}
