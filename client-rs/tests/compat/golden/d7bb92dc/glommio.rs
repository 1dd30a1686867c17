use std::error::Error;
use std::time::{Duration, Instant};

use glommio::{LocalExecutorBuilder, Placement};
use leasehold::{Client, Config, Leadership};

/// How fast a leader that died is replaced.
const TTL: Duration = Duration::from_secs(2);
/// A leader whose loop stands still for this long is stuck.
const PROGRESS: Duration = Duration::from_secs(1);
/// An order is on its way within this time, or is not sent.
const ORDER_TIME: Duration = Duration::from_millis(5);

fn main() -> Result<(), Box<dyn Error>> {
    let cpu = std::env::args().nth(1).ok_or("usage: glommio CPU")?.parse()?;
    let executor = LocalExecutorBuilder::new(Placement::Fixed(cpu)).make()?;
    executor.run(trade())
}

async fn trade() -> Result<(), Box<dyn Error>> {
    // Outside tokio, the client starts a thread of its own, which does not inherit this one's CPU.
    let client = Client::with_config(Config::from_env()?).await?;
    if client.shares_cpu() {
        return Err("the library's thread needs another CPU: set LEASEHOLD_CPUS".into());
    }
    let (session, election) = (client.session(TTL)?, client.election("trading/leader"));
    eprintln!("standing by");
    loop {
        let campaign = election.campaign(&session, "glommio").patient().progress_timeout(PROGRESS);
        lead(&campaign.await?);
    }
}

/// Spins for as long as this process leads. No call of the library in here waits.
#[expect(clippy::disallowed_methods, reason = "a clock stands in for the market")]
fn lead(leadership: &Leadership) {
    let mut last_order = Instant::now();
    while leadership.remaining() > ORDER_TIME {
        if last_order.elapsed() > Duration::from_millis(20) {
            println!("order with fencing token {}", leadership.token());
            last_order = Instant::now();
        }
        leadership.progress();
    }
}
