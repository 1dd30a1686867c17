use std::time::Duration;
use leasehold::{Client, Token};

#[tokio::main]
async fn main() -> Result<(), leasehold::Error> {
    let client = Client::connect("127.0.0.1:7400").await?;
    let session = client.session(Duration::from_secs(15))?;

    // Waits for the lock, runs the job, and stops it if the lock is lost.
    session.lock("jobs/nightly").patient().run(nightly).await?;

    client.close().await
}

async fn nightly(token: Token) {
    println!("send fencing token {token} with every write");
}
