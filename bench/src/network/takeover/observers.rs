//! The observers of one election, each with a client of its own, like the routers in front of a service.

use std::io;

use leasehold::election::{Observation, Observed};
use leasehold::{Client, Config, Token};
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::PATIENCE;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Each picks its node at random. With eight, a failing node serves at least one in 96 % of the takeovers.
const OBSERVERS: usize = 8;

/// Each task ends with the time at which its observer saw the next leader.
#[derive(Default)]
pub(super) struct Observers(Vec<JoinHandle<io::Result<u64>>>);

impl Observers {
    /// Returns when all know the present leader.
    pub(super) async fn start(config: &Config, key: &str) -> io::Result<Self> {
        let mut tasks = Vec::new();
        for _ in 0..OBSERVERS {
            let client = Client::with_config(config.clone()).await.map_err(io::Error::other)?;
            let mut observation = client.election(key).observe().map_err(io::Error::other)?;
            let present = leader_after(&mut observation, Token(0)).await?;
            tasks.push(tokio::spawn(async move {
                leader_after(&mut observation, present).await.map(|_| now_ns())
            }));
        }
        Ok(Self(tasks))
    }

    /// Returns how long after its grant the last observer saw the next leader.
    pub(super) async fn lag_ns(self, granted_ns: u64) -> io::Result<u64> {
        let mut last_ns = granted_ns;
        for task in self.0 {
            last_ns = last_ns.max(task.await??);
        }
        Ok(last_ns - granted_ns)
    }
}

async fn leader_after(observation: &mut Observation, former: Token) -> io::Result<Token> {
    while let Some(observed) = timeout(PATIENCE, observation.next()).await? {
        if let Observed::Leader(leader) = observed.map_err(io::Error::other)?
            && leader.token > former
        {
            return Ok(leader.token);
        }
    }
    Err(io::Error::other("an observation has ended"))
}
