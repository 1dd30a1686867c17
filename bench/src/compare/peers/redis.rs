//! Redis: one node that keeps its data in memory, and the recipe for a single instance from "Distributed
//! Locks with Redis". It has no queue: others would try again after a while, so nothing competes.

use std::io;
use std::net::TcpStream;
use std::sync::LazyLock;

use redis::aio::MultiplexedConnection;
use redis::{Client, ClientTlsConfig, Script, TlsCertificates};
use tempfile::TempDir;

use super::{Running, command, spawn, wait_ready};
use crate::load::tasks::{self, Keys, Locker, Threads};
use crate::load::{Outcome, Plan};
use leasehold_harness::process::Process;
use leasehold_harness::{keys, ports, random};

pub(super) const PROGRAM: &str = "redis-server";

/// TTL of the locks, in milliseconds.
const TTL_MS: u64 = 60_000;

/// Deletes a lock if it is still the caller's.
static RELEASE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end
        return 0",
    )
});

struct Redis {
    client: Client,
    // The process ends before its directory is deleted.
    process: Process,
    _dir: TempDir,
}

pub(super) fn start(keys: Option<&keys::Keys>) -> io::Result<Box<dyn Running>> {
    let dir = tempfile::Builder::new().prefix("leasehold-redis-").tempdir()?;
    let addr = ports::free(&mut Vec::new())?;
    let mut command = command(PROGRAM)?;
    command.args(["--bind", &addr.ip().to_string(), "--port", &addr.port().to_string()]);
    command.args(["--save", "", "--appendonly", "no"]);
    let client = if let Some(keys) = keys {
        let ([cert, key], ca) = (keys.of_server()?, keys.path("ca.pem"));
        command.args(["--port", "0", "--tls-port", &addr.port().to_string()]);
        command
            .arg("--tls-cert-file")
            .arg(cert)
            .arg("--tls-key-file")
            .arg(key)
            .arg("--tls-ca-cert-file")
            .arg(ca);
        let [ca, client_cert, client_key] = keys.texts()?.map(String::into_bytes);
        let client_tls = Some(ClientTlsConfig { client_cert, client_key });
        Client::build_with_tls(
            format!("rediss://{addr}"),
            TlsCertificates { client_tls, root_cert: Some(ca) },
        )
    } else {
        Client::open(format!("redis://{addr}"))
    };
    let client = client.map_err(io::Error::other)?;
    let process = spawn(command, dir.path())?;
    wait_ready(PROGRAM, || TcpStream::connect(addr).is_ok())?;
    Ok(Box::new(Redis { client, process, _dir: dir }))
}

impl Running for Redis {
    fn run(&self, keys: Keys, plan: Plan) -> io::Result<Outcome> {
        tasks::run(plan, keys, Threads::PerCore, &[self.process.pid()], async || {
            let connection = self.client.get_multiplexed_async_connection().await;
            connection.map(Owner).map_err(|error| error.to_string())
        })
    }
}

/// A connection.
#[derive(Clone)]
struct Owner(MultiplexedConnection);

impl Locker for Owner {
    /// The key, and the value that only this holder knows.
    type Hold = (String, Vec<u8>);

    async fn acquire(&self, key: &str) -> Result<Self::Hold, String> {
        let value: [u8; 16] = random::bytes();
        let mut set = redis::cmd("SET");
        set.arg(key).arg(&value).arg("NX").arg("PX").arg(TTL_MS);
        let set: Option<String> =
            set.query_async(&mut self.0.clone()).await.map_err(|error| error.to_string())?;
        set.map(|_| (key.to_owned(), value.to_vec())).ok_or_else(|| "taken".to_owned())
    }

    async fn release(&self, (key, value): Self::Hold) -> Result<(), String> {
        let mut call = RELEASE.prepare_invoke();
        let deleted = call.key(key).arg(value).invoke_async(&mut self.0.clone()).await;
        match deleted {
            Ok(1_u32) => Ok(()),
            Ok(_) => Err("lost".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn rival(&self) -> Result<Self, String> {
        Ok(self.clone())
    }
}
