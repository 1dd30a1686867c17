//! Leasehold through one gateway, with the same gRPC library as etcd's client.

use std::io;

use leasehold_grpc::locks_client::LocksClient;
use leasehold_grpc::{AcquireRequest, ReleaseRequest};
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::gateway::Gateway;
use leasehold_harness::keys;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::{Running, load};
use crate::load::tasks::{self, Keys, Locker, Threads};
use crate::load::{Outcome, Plan};

struct Grpc {
    gateway: Gateway,
    cluster: Cluster,
}

pub(super) fn start(spec: Spec) -> io::Result<Box<dyn Running>> {
    let cluster = Cluster::start(spec)?;
    Ok(Box::new(Grpc { gateway: gateway(&cluster)?, cluster }))
}

/// Starts a gateway on the callers' host, with their identity. In an encrypted cluster, it has TLS too.
pub(crate) fn gateway(cluster: &Cluster) -> io::Result<Gateway> {
    let Some(keys) = cluster.keys() else { return Gateway::start(cluster, &[]) };
    let files = keys.variables().map(|(_, file)| file).into_iter().chain(keys.of_server()?);
    let names = ["ca", "cert", "cert-key", "tls-cert", "tls-key"].into_iter();
    let flags: Vec<_> =
        names.zip(files).map(|(name, file)| format!("--{name}={}", file.display())).collect();
    Gateway::start(cluster, &flags.iter().map(String::as_str).collect::<Vec<_>>())
}

pub(crate) fn endpoint(gateway: &Gateway, cluster: &Cluster) -> io::Result<Endpoint> {
    let at = |scheme| Endpoint::from_shared(format!("{scheme}://{}", gateway.address));
    let endpoint = match cluster.keys() {
        Some(keys) => {
            let tls = client_tls(keys)?;
            at("https").and_then(|endpoint| endpoint.tls_config(tls))
        }
        None => at("http"),
    };
    endpoint.map_err(io::Error::other)
}

pub(crate) fn client_tls(keys: &keys::Keys) -> io::Result<ClientTlsConfig> {
    let [ca, cert, key] = keys.texts()?;
    Ok(ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(ca))
        .identity(Identity::from_pem(cert, key)))
}

impl Running for Grpc {
    /// The gateway's processor time counts as the client's.
    fn run(&self, keys: Keys, plan: Plan) -> io::Result<Outcome> {
        let endpoint = endpoint(&self.gateway, &self.cluster)?;
        load(&self.cluster, |mut target| {
            target.nodes.push(self.gateway.process.pid());
            let mut outcome =
                tasks::run(plan, keys, Threads::PerCore, &target.nodes, async || {
                    let channel = endpoint.connect().await.map_err(|error| error.to_string())?;
                    Ok(LocksClient::new(channel))
                })?;
            let used = &mut outcome.used;
            used.client = used.nodes.pop().into_iter().chain([used.client]).sum();
            Ok(outcome)
        })
    }
}

impl Locker for LocksClient<Channel> {
    /// The handle.
    type Hold = String;

    async fn acquire(&self, key: &str) -> Result<String, String> {
        let request = AcquireRequest { key: key.to_owned(), ..AcquireRequest::default() };
        let granted = Self::acquire(&mut self.clone(), request).await;
        Ok(granted.map_err(|status| status.message().to_owned())?.into_inner().handle)
    }

    async fn release(&self, handle: String) -> Result<(), String> {
        let released =
            Self::release(&mut self.clone(), ReleaseRequest { handle, ..Default::default() }).await;
        released.map(drop).map_err(|status| status.message().to_owned())
    }

    /// Each call is an owner of its own.
    async fn rival(&self) -> Result<Self, String> {
        Ok(self.clone())
    }
}
