//! Finding the cluster. If nobody listens at the endpoints, an error says so within a second, and
//! not only after the deadline that a slow cluster gets.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::{Client, Config, Error};
use leasehold_dial::Name;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::exit::{CliError, is_refusal};
use super::options::Options;

/// A cluster mostly answers sooner. After this time, the endpoints are checked.
const CHECK_AFTER: Duration = Duration::from_millis(700);
/// How long an endpoint may take to accept a connection in that check.
const CHECK_FOR: Duration = Duration::from_millis(300);
/// Pause between two attempts of a verb that waits.
const PAUSE: Duration = Duration::from_millis(200);
/// A wait that is not over: 0 would mean not to wait.
const WAIT_MIN: Duration = Duration::from_millis(1);
/// Time for connecting that even the shortest wait gets. The check of the endpoints fits into it.
const CONNECT_MIN: Duration = Duration::from_millis(1200);

/// Connects once.
pub(super) async fn connect(options: &Options) -> Result<Client, CliError> {
    Ok(attempt(options, options.config()?).await?)
}

/// Connects for a verb that may wait: without a cluster, it goes on trying for as long, and calls
/// `in_vain` after each attempt. Returns also what is left of the wait.
pub(super) async fn connect_within(
    options: &Options,
    config: Config,
    wait: Option<Duration>,
    mut in_vain: impl AsyncFnMut(&Error),
) -> Result<(Client, Option<Duration>), CliError> {
    let begun = Instant::now();
    let limit = wait.filter(|wait| !wait.is_zero()).unwrap_or(Duration::MAX).max(CONNECT_MIN);
    let mut last = None;
    loop {
        let left = limit.saturating_sub(begun.elapsed());
        let error = match tokio::time::timeout(left, attempt(options, config.clone())).await {
            Ok(Ok(client)) => return Ok((client, wait.map(|wait| rest(wait, begun.elapsed())))),
            Ok(Err(error)) => error,
            Err(_) => return Err(last.unwrap_or_else(|| no_answer(&config)).into()),
        };
        if is_refusal(&error) || wait.is_none_or(|wait| begun.elapsed() >= wait) {
            return Err(error.into());
        }
        in_vain(&error).await;
        last = Some(error);
        tokio::time::sleep(PAUSE).await;
    }
}

fn no_answer(config: &Config) -> Error {
    let text =
        format!("no node at {} has admitted the client in time", config.endpoints().join(", "));
    Error::new(ErrorCode::UNREACHABLE, text)
}

fn rest(wait: Duration, elapsed: Duration) -> Duration {
    if wait.is_zero() { wait } else { wait.saturating_sub(elapsed).max(WAIT_MIN) }
}

async fn attempt(options: &Options, config: Config) -> Result<Client, Error> {
    let endpoints = config.endpoints().to_vec();
    let connecting = Client::with_config(config);
    // Whoever states a deadline wants it to be used, for example while a cluster starts.
    if options.timeout.is_some() {
        return connecting.await;
    }
    tokio::select! {
        biased;
        connected = connecting => connected,
        why = nobody_listens(&endpoints) => {
            let text = format!("no node answers at {}: {why}", endpoints.join(", "));
            Err(Error::new(ErrorCode::UNREACHABLE, text))
        }
    }
}

/// Ends only if no endpoint accepts a connection, with a reason.
async fn nobody_listens(endpoints: &[String]) -> String {
    tokio::time::sleep(CHECK_AFTER).await;
    let mut checks = JoinSet::new();
    for endpoint in endpoints {
        checks.spawn(check(endpoint.clone()));
    }
    let mut reasons = BTreeSet::new();
    while let Some(check) = checks.join_next().await {
        match check {
            Ok(Err(why)) => reasons.insert(why),
            _ => return std::future::pending().await,
        };
    }
    Vec::from_iter(reasons).join("; ")
}

/// Succeeds if any address of an endpoint accepts a connection. A slow look-up is waited for.
async fn check(endpoint: String) -> Result<(), String> {
    let addresses: Vec<SocketAddr> = match Name::of(&endpoint) {
        Some(name) => name.addresses().await.map_err(|error| format!("{endpoint}: {error}"))?,
        None => endpoint.parse().into_iter().collect(),
    };
    let mut connects = JoinSet::new();
    for address in addresses {
        connects.spawn(tokio::time::timeout(CHECK_FOR, TcpStream::connect(address)));
    }
    let mut why = "it is silent".to_owned();
    while let Some(connect) = connects.join_next().await {
        match connect {
            Ok(Ok(Ok(_))) => return Ok(()),
            Ok(Ok(Err(error))) => why = error.to_string(),
            _ => {}
        }
    }
    Err(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_stays_a_wait_however_long_the_cluster_took() {
        let ms = Duration::from_millis;
        assert_eq!(rest(ms(50), ms(20)), ms(30));
        assert_eq!(rest(ms(50), ms(80)), ms(1));
        assert_eq!(rest(ms(0), ms(80)), ms(0));
    }
}
