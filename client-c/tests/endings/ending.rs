//! See `tests/library/languages/handovers.rs`.

use std::future::pending;
use std::time::Duration;

use leasehold::{Client, Error, Session};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

async fn step() {
    println!("working");
    let read = tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new()));
    read.await.expect("no panic").expect("a line");
}

async fn work(
    session: Session,
    arguments: Vec<String>,
    begun: oneshot::Sender<()>,
) -> Result<(), Error> {
    let delay = Duration::from_millis(arguments[4].parse().expect("a number"));
    let guard = session.lock(&*arguments[2]).lock_delay(delay).await?;
    assert!(!guard.remaining().is_zero());
    let _ = begun.send(());
    match &*arguments[5] {
        "Cancellation" => {
            tokio::select! {
                _ = guard.run(pending::<()>()) => unreachable!("it is not lost"),
                () = step() => Ok(()),
            }
        }
        "Timeout" => {
            let (monitor, (checked, has_checked)) = (guard.monitor(), oneshot::channel());
            let step = tokio::task::spawn_blocking(move || {
                let _ = checked.send(monitor.remaining());
                println!("working");
                std::io::stdin().read_line(&mut String::new())
            });
            let _ = guard.run(async { Err::<(), _>(has_checked.await) }).await?;
            step.await.expect("no panic").expect("a line");
            pending().await
        }
        "Error" => {
            step().await;
            Err(leasehold::error::ErrorCode::INTERNAL.into())
        }
        _ => {
            step().await;
            guard.release().await
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().collect();
    let mut interrupts = signal(SignalKind::interrupt()).expect("a handler");
    let client = Client::connect(&arguments[1]).await?;
    let session = client.session(Duration::from_millis(arguments[3].parse().expect("a number")))?;
    let (begun, has_begun) = oneshot::channel();
    let worker = tokio::spawn(work(session, arguments.clone(), begun));
    has_begun.await.expect("it gets the lock");
    let is_signalled = arguments[5].starts_with("Signal");
    if is_signalled {
        interrupts.recv().await;
    }
    if is_signalled || arguments[5] == "Close" {
        client.clone().close().await?;
    }
    let _ = worker.await.expect("no panic");
    client.close().await
}
