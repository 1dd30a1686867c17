//! Asks for one lock through the Rust library: see `tests/library/waiting/waiter.rs`.

use std::io::stdin;
use std::time::Duration;

use leasehold::{Client, Error, ErrorKind, blocking};

const TTL: Duration = Duration::from_secs(3);

struct Request {
    key: String,
    limit: Option<Duration>,
    patient: bool,
}

fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [api, endpoints, key, limit_ms, patient] = &arguments[..] else { panic!("{arguments:?}") };
    let limit = limit_ms.parse().ok().map(Duration::from_millis);
    let request = Request { key: key.clone(), limit, patient: patient == "1" };
    if api == "blocking" {
        return lock(endpoints, request);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(campaign(endpoints, request))
}

fn lock(endpoints: &str, Request { key, limit, patient }: Request) -> Result<(), Error> {
    let mut request = blocking::Client::connect(endpoints)?.session(TTL)?.lock(key);
    if patient {
        request = request.patient();
    }
    if let Some(limit) = limit {
        request = request.wait(limit);
    }
    await_start();
    report(&request.acquire());
    Ok(())
}

async fn campaign(endpoints: &str, Request { key, limit, patient }: Request) -> Result<(), Error> {
    let client = Client::connect(endpoints).await?;
    let mut campaign = client.election(key).campaign(&client.session(TTL)?, "me");
    if patient {
        campaign = campaign.patient();
    }
    if let Some(limit) = limit {
        campaign = campaign.wait(limit);
    }
    tokio::task::spawn_blocking(await_start).await.expect("it does not panic");
    report(&campaign.await);
    Ok(())
}

fn await_start() {
    println!("ready");
    stdin().read_line(&mut String::new()).expect("readable");
}

fn report<T>(outcome: &Result<T, Error>) {
    match outcome.as_ref().map_err(|error| (error.kind(), error)) {
        Ok(_) => println!("granted"),
        Err((ErrorKind::Held | ErrorKind::TimedOut, _)) => println!("taken"),
        Err((ErrorKind::Unavailable | ErrorKind::Unknown, _)) => println!("away"),
        Err((ErrorKind::Lost, _)) => println!("expired"),
        Err((_, error)) => println!("{error}"),
    }
}
