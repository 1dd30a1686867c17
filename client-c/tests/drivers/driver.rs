//! Calls the Rust library as its input says. See `tests/library/languages/driver.rs`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use leasehold::election::Observed;
use leasehold::error::ErrorCode;
use leasehold::group::Partition;
use leasehold::lock::HoldMonitor;
use leasehold::{Client, Config, Error, ErrorKind, Guard, Leadership, Session, blocking};
use tokio::sync::{Mutex, Notify, mpsc};
use tokio::task::{LocalSet, spawn_blocking, spawn_local};

type Reply = Result<String, Error>;

struct Request {
    id: String,
    verb: String,
    target: String,
    options: BTreeMap<String, String>,
    cancelled: Notify,
}

impl Request {
    fn parse(line: &str) -> Self {
        let mut words = line.split_whitespace();
        let [id, verb, target] = [(); 3].map(|()| words.next().expect("three words").to_owned());
        let options = words.filter_map(|word| word.split_once('='));
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { id, verb, target, options, cancelled: Notify::new() }
    }

    fn text(&self, name: &str) -> &str {
        self.options.get(name).map_or("", String::as_str)
    }

    fn number(&self, name: &str) -> u64 {
        self.text(name).parse().expect("a number")
    }

    fn duration(&self, name: &str) -> Option<Duration> {
        self.text(name).parse().ok().map(Duration::from_millis)
    }
}

/// Applies the options of a request to any of the library's three builders.
macro_rules! configured {
    ($builder:expr, $request:expr) => {{
        let mut builder = $builder;
        if $request.text("patient") != "0" {
            builder = builder.patient();
        }
        if let Some(limit) = $request.duration("wait") {
            builder = builder.wait(limit);
        }
        if let Some(timeout) = $request.duration("progress") {
            builder = builder.progress_timeout(timeout);
        }
        builder
    }};
}

struct Connection {
    client: Client,
    ttl: Duration,
    way: Way,
}

enum Way {
    Pool(Session),
    Lead,
    Blocking(blocking::Client),
}

enum Hold {
    Lock(Guard),
    Leadership(Leadership),
    Partition(Partition),
}

impl Hold {
    fn monitor(&self) -> HoldMonitor {
        match self {
            Self::Lock(guard) => guard.monitor(),
            Self::Leadership(leadership) => leadership.monitor(),
            Self::Partition(partition) => partition.monitor().hold().clone(),
        }
    }

    fn remaining(&self) -> Duration {
        match self {
            Self::Lock(guard) => guard.remaining(),
            Self::Leadership(leadership) => leadership.remaining(),
            Self::Partition(partition) => partition.remaining(),
        }
    }

    fn progress(&self) {
        match self {
            Self::Lock(guard) => guard.progress(),
            Self::Leadership(leadership) => leadership.progress(),
            Self::Partition(partition) => partition.progress(),
        }
    }

    async fn release(self) -> Result<(), Error> {
        match self {
            Self::Lock(guard) => guard.release().await,
            Self::Leadership(leadership) => leadership.resign().await,
            Self::Partition(_) => Ok(()),
        }
    }
}

/// Objects by the id of the request that created them.
type Objects<T> = RefCell<BTreeMap<String, T>>;

#[derive(Default)]
struct Driver {
    requests: Objects<Rc<Request>>,
    connections: Objects<Rc<Connection>>,
    holds: Objects<Hold>,
    groups: Objects<Rc<Mutex<mpsc::UnboundedReceiver<Partition>>>>,
}

impl Driver {
    async fn serve(self: Rc<Self>, request: Rc<Request>) {
        let reply = self.perform(&request).await.unwrap_or_else(|error| describe(&error));
        self.requests.borrow_mut().remove(&request.id);
        println!("{} {reply}", request.id);
    }

    async fn perform(&self, request: &Request) -> Reply {
        let target = &request.target;
        let connection = || Rc::clone(&self.connections.borrow()[target]);
        match &*request.verb {
            "connect" => {
                let connection = Rc::new(connect(request).await?);
                self.connections.borrow_mut().insert(request.id.clone(), connection);
            }
            "lock" => {
                return tokio::select! {
                    reply = self.lock(connection(), request) => reply,
                    () = request.cancelled.notified() => Ok("cancelled".into()),
                };
            }
            "get" => {
                let holders = connection().client.get(request.text("key")).await?.info.holders;
                return Ok(holders.first().map_or(0, |holder| holder.token.0).to_string());
            }
            "observe" => return observe(&connection().client, request).await,
            "join" => self.join(&connection(), request).await?,
            "next" => return Ok(self.next(request).await),
            "check" => {
                let nanos = self.holds.borrow()[target].remaining().as_nanos();
                return Ok(if nanos == 0 { "lost".into() } else { nanos.to_string() });
            }
            "progress" => self.holds.borrow()[target].progress(),
            "work" => return Ok(self.work(target).await.into()),
            "release" => {
                let hold = self.holds.borrow_mut().remove(target);
                hold.expect("a hold").release().await?;
            }
            "cancel" => {
                self.requests.borrow().get(target).inspect(|it| it.cancelled.notify_one());
            }
            // An error only says that the cluster has not confirmed it.
            "close" => drop(connection().client.clone().close().await),
            verb => panic!("unknown request {verb}"),
        }
        Ok("ok".into())
    }

    async fn lock(&self, connection: Rc<Connection>, request: &Request) -> Reply {
        let (Connection { client, ttl, way }, key) = (&*connection, request.text("key"));
        let hold = match way {
            Way::Pool(pool) => {
                let lock = configured!(pool.lock(key), request);
                Hold::Lock(if request.text("shared") == "1" { lock.shared() } else { lock }.await?)
            }
            Way::Lead => {
                let campaign = client.election(key).campaign(&client.session(*ttl)?, "me");
                Hold::Leadership(configured!(campaign, request).await?)
            }
            Way::Blocking(client) => {
                let lock = client.session(*ttl)?.lock(key).with(|it| configured!(it, request));
                let guard = spawn_blocking(|| lock.acquire()).await.expect("no panic")?;
                return Ok(Box::leak(Box::new(guard)).token().to_string());
            }
        };
        Ok(self.keep(request, hold))
    }

    /// Returns the hold's fencing token.
    fn keep(&self, request: &Request, hold: Hold) -> String {
        let token = hold.monitor().token();
        self.holds.borrow_mut().insert(request.id.clone(), hold);
        token.to_string()
    }

    async fn join(&self, connection: &Connection, request: &Request) -> Result<(), Error> {
        let (granted, partitions) = mpsc::unbounded_channel();
        self.groups.borrow_mut().insert(request.id.clone(), Rc::new(Mutex::new(partitions)));
        let count = request.number("partitions") as u32;
        let mut group = connection.client.group(request.text("key"), count).ttl(connection.ttl);
        if let Some(timeout) = request.duration("progress") {
            group = group.progress_timeout(timeout);
        }
        if request.duration("independent").is_some() {
            group = group.independent();
        }
        let mut worker = group.patient().join().await?;
        loop {
            tokio::select! {
                Some(partition) = worker.next() => granted.send(partition?).expect("it is kept"),
                () = request.cancelled.notified() => return worker.leave().await,
            }
        }
    }

    async fn next(&self, request: &Request) -> String {
        let partitions = Rc::clone(&self.groups.borrow()[&request.target]);
        let Some(partition) = partitions.lock().await.recv().await else {
            return std::future::pending().await;
        };
        let number = partition.number();
        format!("{} {number}", self.keep(request, Hold::Partition(partition)))
    }

    async fn work(&self, target: &str) -> &'static str {
        let (hold, partition) = match &self.holds.borrow()[target] {
            hold @ Hold::Partition(partition) => (hold.monitor(), Some(partition.monitor())),
            hold => (hold.monitor(), None),
        };
        if let Some(partition) = partition {
            partition.stopping().await;
            return "stopping";
        }
        hold.lost().await;
        "lost"
    }
}

async fn connect(request: &Request) -> Result<Connection, Error> {
    let ttl = request.duration("ttl").expect("a TTL");
    let mut config = Config::new(&request.target)?;
    if let Some(ca) = request.options.get("ca") {
        config = config.ca(ca).access_token_file(request.text("access-token-file"))?;
    }
    if request.text("way") == "blocking" {
        let connecting = spawn_blocking(|| blocking::Client::with_config(config));
        let client = connecting.await.expect("no panic")?;
        let client_for_async = client.as_async().clone();
        return Ok(Connection { client: client_for_async, ttl, way: Way::Blocking(client) });
    }
    let client = Client::with_config(config).await?;
    let way = if request.text("way") == "lead" { Way::Lead } else { Way::Pool(client.pool(ttl)?) };
    Ok(Connection { client, ttl, way })
}

async fn observe(client: &Client, request: &Request) -> Reply {
    let mut observation = client.election(request.text("key")).observe()?;
    loop {
        if let Observed::Leader(leader) = observation.next().await.expect("an error comes last")?
            && leader.token.0 > request.number("after")
        {
            return Ok(leader.token.to_string());
        }
    }
}

fn describe(error: &Error) -> String {
    let word = match (error.code(), error.kind()) {
        (ErrorCode::IDENTITY_REFUSED, _) => "identity_refused",
        (ErrorCode::PERMISSION_DENIED, _) => "permission_denied",
        (ErrorCode::CANCELLED, _) => "closed",
        (_, ErrorKind::Held | ErrorKind::TimedOut) => "taken",
        (_, ErrorKind::Unavailable | ErrorKind::Unknown) => "away",
        (_, ErrorKind::Lost) => "lost",
        _ => return error.to_string(),
    };
    word.into()
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (sender, mut lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || std::io::stdin().lines().try_for_each(|line| sender.send(line)));
    let driver = Rc::new(Driver::default());
    let serve = async {
        while let Some(Ok(line)) = lines.recv().await {
            let request = Rc::new(Request::parse(&line));
            driver.requests.borrow_mut().insert(request.id.clone(), Rc::clone(&request));
            spawn_local(Rc::clone(&driver).serve(request));
        }
    };
    LocalSet::new().run_until(serve).await;
}
