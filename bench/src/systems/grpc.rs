//! Leasehold through one gateway, with the same gRPC library as etcd's client.

use std::io;
use std::net::SocketAddr;

use leasehold_grpc::locks_client::LocksClient;
use leasehold_grpc::{AcquireRequest, ReleaseRequest};
use leasehold_harness::gateway::Gateway;
use leasehold_workload::{Fault, Locker};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::leasehold::Leasehold;
use super::peer::Access;
use super::{Nodes, System};
use crate::stage::Site;

pub(crate) struct Grpc {
    pub(crate) gateway: Gateway,
    pub(crate) nodes: Leasehold,
}

impl Grpc {
    /// The gateway is on the callers' host, and has their identity. In an encrypted cluster, it has TLS too.
    pub(crate) fn start(site: &Site) -> io::Result<Self> {
        let (nodes, mut flags) = (Leasehold::start(System::Library, site, None)?, Vec::new());
        if let Some(keys) = &site.keys {
            let files = keys.variables().map(|(_, file)| file).into_iter().chain(keys.of_server()?);
            let names = ["ca", "cert", "cert-key", "tls-cert", "tls-key"].into_iter();
            flags.extend(
                names.zip(files).map(|(name, file)| format!("--{name}={}", file.display())),
            );
        }
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        Ok(Self { gateway: Gateway::start(&nodes.cluster, &flags)?, nodes })
    }
}

impl Nodes for Grpc {
    fn pids(&self) -> Vec<u32> {
        self.nodes.pids()
    }

    fn leader(&self) -> io::Result<u64> {
        self.nodes.leader()
    }

    fn endpoints(&self) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![self.gateway.address])
    }

    fn elections(&self) -> Option<u64> {
        self.nodes.elections()
    }

    fn gateway(&self) -> Option<u32> {
        Some(self.gateway.process.pid())
    }
}

pub(super) fn client_tls([ca, cert, key]: &[String; 3]) -> ClientTlsConfig {
    ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(ca))
        .identity(Identity::from_pem(cert, key))
}

/// Each of its calls is an owner of its own.
#[derive(Clone)]
pub(crate) struct Caller(pub(crate) LocksClient<Channel>);

impl Locker for Caller {
    type Access = Access;
    /// The handle.
    type Hold = String;

    async fn connect(Access { endpoints, tls, .. }: Access, _: String) -> Result<Self, Fault> {
        let at = |scheme| Endpoint::from_shared(format!("{scheme}://{}", endpoints[0]));
        let endpoint = match &tls {
            Some(texts) => at("https")?.tls_config(client_tls(texts))?,
            None => at("http")?,
        };
        Ok(Self(LocksClient::new(endpoint.connect().await?)))
    }

    async fn acquire(&self, key: &str, _: &[u8]) -> Result<String, Fault> {
        let request = AcquireRequest { key: key.to_owned(), ..AcquireRequest::default() };
        Ok(self.0.clone().acquire(request).await?.into_inner().handle)
    }

    async fn release(&self, handle: String) -> Result<(), Fault> {
        Ok(self
            .0
            .clone()
            .release(ReleaseRequest { handle, ..Default::default() })
            .await
            .map(drop)?)
    }
}
