// The Rust block of README.md, word for word, in a function.

async fn lock(store: Store) -> Result<(), Box<dyn std::error::Error>> {
let client = Client::connect("10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400").await?;
let session = client.session(Duration::from_secs(15))?;      // a crashed holder loses its locks after 15 s

session.lock("accounts/42").patient().run(|token| async move {
    store.write(token, "new balance").await;                 // stops here if the lock is lost
}).await?;

client.close().await?;                                       // waits until all locks are released
Ok(())
}
