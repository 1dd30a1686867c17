// The Rust blocks of README.md, word for word, each in a function. The loops over an observation
// and over a watch are left out: `next` has another result since 36b3356.

async fn lock() -> Result<(), Box<dyn std::error::Error>> {
let client = Client::connect("10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400").await?;
let session = client.session(Duration::from_secs(15))?;

let guard = session.lock("accounts/42").wait(Duration::from_secs(30)).acquire().await?;
let token = guard.token();                 // goes into every write that the lock protects

tokio::select! {
    cause = guard.lost() => eprintln!("stop: {}", cause.name()),
    () = work(token) => guard.release().await?,
}
Ok(())
}

async fn election(client: &leasehold::Client, session: leasehold::Session) -> Result<(), Box<dyn std::error::Error>> {
let election = client.election("elections/eu");
let leadership = election.campaign(&session, "10.0.0.7:8080").await?;
leadership.proclaim("10.0.0.7:8081").await?;              // election.leader() shows it, linearizably

tokio::select! {
    cause = leadership.lost() => eprintln!("stop: {}", cause.name()),
    () = lead(leadership.token()) => leadership.resign().await?,
}
Ok(())
}
