//! Redis: one node that keeps its data in memory, and the recipe for a single instance from "Distributed
//! Locks with Redis". It has no queue: others would try again after a while, so nothing competes.

use std::io;
use std::net::TcpStream;
use std::process::Command;
use std::sync::LazyLock;

use leasehold_harness::random;
use leasehold_workload::{Fault, Locker};
use redis::aio::MultiplexedConnection;
use redis::{Client, ClientTlsConfig, Script, TlsCertificates};

use super::peer::{Access, Node, Recipe};
use crate::stage::Site;

pub(super) const RECIPE: Recipe = Recipe {
    name: "Redis",
    program: ["redis-server", "--version"],
    configure,
    leads: |addr| TcpStream::connect(addr).ok().map(|_| true),
};

/// TTL of the locks, in milliseconds.
const TTL_MS: u64 = 60_000;

/// Deletes a lock if it is still the caller's.
static RELEASE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end
        return 0",
    )
});

fn configure(command: &mut Command, nodes: &[Node], index: usize, site: &Site) -> io::Result<()> {
    let Node { plain, encrypted, .. } = nodes[index];
    command.args(["--bind", &plain.ip().to_string(), "--port", &plain.port().to_string()]);
    command.args(["--save", "", "--appendonly", "no"]);
    if let Some(keys) = &site.keys {
        let [cert, key] = keys.of_server()?;
        command.args(["--tls-port", &encrypted.port().to_string()]);
        command.arg("--tls-cert-file").arg(cert).arg("--tls-key-file").arg(key);
        command.arg("--tls-ca-cert-file").arg(keys.path("ca.pem"));
    }
    Ok(())
}

/// A connection.
#[derive(Clone)]
pub(super) struct Owner(MultiplexedConnection);

impl Locker for Owner {
    type Access = Access;
    /// The key, and the value that only this holder knows.
    type Hold = (String, Vec<u8>);

    async fn connect(Access { endpoints, tls, .. }: Access, _: String) -> Result<Self, Fault> {
        let client =
            if let Some([ca, client_cert, client_key]) = tls.map(|it| it.map(String::into_bytes)) {
                let client_tls = Some(ClientTlsConfig { client_cert, client_key });
                let certificates = TlsCertificates { client_tls, root_cert: Some(ca) };
                Client::build_with_tls(format!("rediss://{}", endpoints[0]), certificates)?
            } else {
                Client::open(format!("redis://{}", endpoints[0]))?
            };
        Ok(Self(client.get_multiplexed_async_connection().await?))
    }

    async fn acquire(&self, key: &str, _: &[u8]) -> Result<Self::Hold, Fault> {
        let value: [u8; 16] = random::bytes();
        let mut set = redis::cmd("SET");
        set.arg(key).arg(&value).arg("NX").arg("PX").arg(TTL_MS);
        let set: Option<String> = set.query_async(&mut self.0.clone()).await?;
        Ok(set.map(|_| (key.to_owned(), value.to_vec())).ok_or("taken")?)
    }

    async fn release(&self, (key, value): Self::Hold) -> Result<(), Fault> {
        let mut call = RELEASE.prepare_invoke();
        let deleted: u32 = call.key(key).arg(value).invoke_async(&mut self.0.clone()).await?;
        if deleted == 1 { Ok(()) } else { Err("lost".into()) }
    }
}
