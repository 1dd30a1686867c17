use std::time::Duration;

use leasehold::{Client, Error, ErrorKind, Token};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let mut arguments = std::env::args().skip(1);
    let endpoints = arguments.next().unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let key = arguments.next().unwrap_or_else(|| "example".to_owned());

    let client = Client::connect(&endpoints).await?;
    let session = client.session(Duration::from_secs(10))?;
    println!("waiting for {key}");
    match session.lock(key).patient().wait(Duration::from_secs(60)).run(work).await {
        Ok(steps) => println!("{steps} steps done"),
        // The work was stopped. Nothing that depends on the lock may be done any more.
        Err(error) if error.kind() == ErrorKind::Lost => println!("stopped: {error}"),
        Err(error) => return Err(error),
    }
    client.close().await
}

/// Work in small steps, each written with the token.
async fn work(token: Token) -> u32 {
    for step in 1..=5 {
        println!("step {step}, written with token {token}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    5
}
