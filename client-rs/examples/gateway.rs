//! An order router with a hot standby. Start any number of these: one leads and sends orders, and
//! the others wait.
//!
//! `[TTL_MS=250] [HEALTH_FILE=/run/gateway/healthy] gateway CLUSTER-ADDRESS EXCHANGE-PORT NAME [preferred]`
//!
//! Three things keep a stale leader from doing harm. It looks at its remaining time before each order.
//! After a loss, a lock-delay lets its last order arrive before the next leader begins. And the exchange
//! refuses every fencing token below the newest, even if this process was paused just before an order.
//!
//! `leasehold request-release gateways/eu --to NAME --reason TEXT --wait` switches over. A preferred
//! gateway requests that itself, once. The health file is touched while this gateway leads or could lead.

use std::error::Error;
use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use std::{env, io};

use leasehold::{Client, Config, ErrorKind, Guard, Session};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

/// An order is on its way to the exchange within this time, or is not sent.
const ORDER_TIME: Duration = Duration::from_millis(10);
/// An order that is on its way arrives within this time.
const LOCK_DELAY: Duration = Duration::from_millis(20);
/// An exchange that does not answer for so long is gone.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// A leader that finishes no order for so long is stuck.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How often a standby reports its health.
const HEALTH_INTERVAL: Duration = Duration::from_millis(100);

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut arguments: Vec<String> = env::args().skip(1).collect();
    let is_preferred = arguments.len() == 4 && arguments[3] == "preferred";
    if is_preferred {
        arguments.pop();
    }
    let [address, port, name] = &arguments[..] else {
        return Err("usage: gateway CLUSTER-ADDRESS EXCHANGE-PORT NAME [preferred]".into());
    };
    let ttl = Duration::from_millis(env::var("TTL_MS").map_or(Ok(2_000), |text| text.parse())?);
    let exchange = Exchange(BufReader::new(TcpStream::connect(format!("127.0.0.1:{port}")).await?));
    // A switch-over finds the gateway by its label.
    let client = connect(Config::new(address)?.label(name)).await?;
    let mut gateway = Gateway {
        name: name.clone(),
        session: client.session(ttl)?,
        exchange,
        health_file: env::var_os("HEALTH_FILE").map(PathBuf::from),
        takeover_delay: is_preferred.then_some(2 * ttl),
        terminate: signal(SignalKind::terminate())?,
    };
    let result = gateway.run().await;
    client.close().await?;
    result
}

/// A gateway that starts during an outage keeps trying.
async fn connect(config: Config) -> Result<Client> {
    loop {
        match Client::with_config(config.clone()).await {
            Err(error) if error.kind() == ErrorKind::Unavailable => eprintln!("{error}"),
            connected => return Ok(connected?),
        }
        sleep(HEALTH_INTERVAL).await;
    }
}

/// Why a leader stops.
#[derive(Clone, Copy, PartialEq)]
enum Stop {
    ReleaseRequested,
    Terminated,
    Lost,
}

struct Gateway {
    name: String,
    session: Session,
    exchange: Exchange,
    health_file: Option<PathBuf>,
    /// How long a preferred gateway stands by before it asks to lead, so that the others can work if it
    /// crashes again and again. `None` once it has asked or led: it would undo an operator's switch-over.
    takeover_delay: Option<Duration>,
    terminate: Signal,
}

impl Gateway {
    /// Stands by and leads in turn. Fails if the exchange is gone, so that another gateway can lead.
    async fn run(&mut self) -> Result<()> {
        while let Some(leadership) = self.stand_by().await? {
            self.takeover_delay = None;
            let token = leadership.token();
            let stop = self.lead(&leadership).await;
            let was_lost = if let Ok(Stop::ReleaseRequested | Stop::Terminated) = stop {
                // Every order is answered, so the next leader may begin at once.
                leadership.release().await.is_err_and(|error| error.kind() == ErrorKind::Lost)
            } else {
                // Unlike a release, this is followed by the lock-delay.
                leadership.abandon();
                true
            };
            println!(
                "{} has {} token {token}",
                self.name,
                if was_lost { "lost" } else { "released" }
            );
            if stop? == Stop::Terminated {
                break;
            }
        }
        Ok(())
    }

    /// Waits for the leadership, also through outages. Returns `None` if the gateway should end.
    async fn stand_by(&mut self) -> Result<Option<Guard>> {
        let request = self.session.lock("gateways/eu").value(self.name.clone()).patient();
        let mut request = request.lock_delay(LOCK_DELAY).progress_timeout(PROGRESS_TIMEOUT).begin();
        let standby = request.standby();
        let mut ready_since = None;
        loop {
            tokio::select! {
                granted = &mut request => return Ok(Some(granted?)),
                _ = self.terminate.recv() => return Ok(None),
                () = self.exchange.closed() => return Err("the exchange is gone".into()),
                () = sleep(HEALTH_INTERVAL) => {}
            }
            if !standby.is_ready() {
                ready_since = None;
                continue;
            }
            if ready_since.is_none() {
                println!("{} stands by", self.name);
            }
            self.report_health()?;
            let ready_for = ready_since.get_or_insert_with(Instant::now).elapsed();
            if self.takeover_delay.is_some_and(|delay| ready_for >= delay) {
                self.takeover_delay = None;
                if let Err(error) = standby.request_takeover("preferred", ANSWER_TIME).await {
                    eprintln!("{error}");
                }
            }
        }
    }

    /// Sends orders for as long as this process leads.
    async fn lead(&mut self, leadership: &Guard) -> Result<Stop> {
        let token = leadership.token();
        let mut release_requests = leadership.release_requests()?;
        let Some(answer) = self.exchange.ask(format!("logon {token}\n")).await? else {
            return Ok(Stop::Lost);
        };
        let mut number: u64 = answer.trim_start_matches("next ").parse()?;
        println!("{} leads from order {number} on, token {token}", self.name);
        while leadership.remaining() > ORDER_TIME {
            if self.exchange.ask(format!("order {token} {number}\n")).await?.is_none() {
                break;
            }
            number += 1;
            leadership.progress();
            self.report_health()?;
            tokio::select! {
                Some(Ok(_)) = release_requests.next() => return Ok(Stop::ReleaseRequested),
                _ = self.terminate.recv() => return Ok(Stop::Terminated),
                () = sleep(Duration::from_millis(1)) => {}
            }
        }
        Ok(Stop::Lost)
    }

    /// The file's age also shows a gateway that hangs or has crashed. Only this function creates the
    /// file, because a new file looks healthy.
    #[expect(clippy::disallowed_methods, reason = "files are dated by the wall clock")]
    fn report_health(&self) -> io::Result<()> {
        let Some(path) = &self.health_file else { return Ok(()) };
        File::create(path)?.set_modified(SystemTime::now())
    }
}

/// Speaks lines: `logon TOKEN` is answered by `next NUMBER`, and `order TOKEN NUMBER` by `accepted`.
struct Exchange(BufReader<TcpStream>);

impl Exchange {
    /// Waits for the end of the connection, which is all that the exchange sends unasked.
    async fn closed(&mut self) {
        let _ = self.0.fill_buf().await;
    }

    /// Returns `None` if the line is refused, because a newer leader has logged on.
    async fn ask(&mut self, line: String) -> Result<Option<String>> {
        self.0.write_all(line.as_bytes()).await?;
        let mut answer = String::new();
        timeout(ANSWER_TIME, self.0.read_line(&mut answer)).await??;
        match answer.trim_end() {
            "" => Err("the exchange is gone".into()),
            "refused" => Ok(None),
            answer => Ok(Some(answer.to_owned())),
        }
    }
}
