//! The network as the tasks of one core use it: TCP, with or without TLS.
//!
//! The first bytes of an accepted stream tell whether it uses TLS. A client or a peer that does not,
//! although it must, gets an answer in Leasehold's own protocol that says so.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold_dial::{LARGE_PACKETS_HINT, Name};
use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::frame::{self, Foreign, Header, PREFIX_LEN};
use leasehold_protocol::ids::RequestId;
use leasehold_protocol::limits::HANDSHAKE_MS_MAX;
use leasehold_protocol::peer::{self, HANDSHAKE_BODY_MAX, PeerRefusal};
use openraft_rt::AsyncRuntime;
use rustls::client::{ClientConnection, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ParsedCertificate, ServerConnection};
use rustls::{Error, ServerConfig};
use webpki::EndEntityCert;

use super::stream::{self, Received, TlsReader, TlsWriter};
use super::turns::{Stage, Turns};
use super::{Presented, Tls, cause};
use crate::env::{ByteReader, ByteWriter, CertificateNames, Net};
use crate::rt::net::{self, TcpNet, TcpReader, TcpWriter};
use crate::rt::runtime::OsRt;

/// How long a refused peer has to read why.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// The reading half of a stream.
pub enum Reader {
    /// Without TLS; with bytes that were read to find that out.
    Plain(TcpReader, Vec<u8>),
    /// With TLS.
    Tls(TlsReader),
}

/// The writing half of a stream.
pub enum Writer {
    /// Without TLS.
    Plain(TcpWriter),
    /// With TLS.
    Tls(TlsWriter),
}

type Tcp = (TcpReader, TcpWriter);
type Stream = (Reader, Writer);

fn plain((reader, writer): Tcp, read: Vec<u8>) -> Stream {
    (Reader::Plain(reader, read), Writer::Plain(writer))
}

fn encrypted((reader, writer): (TlsReader, TlsWriter)) -> Stream {
    (Reader::Tls(reader), Writer::Tls(writer))
}

impl ByteReader for Reader {
    async fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(tcp, read) if read.is_empty() => tcp.read(buf).await,
            Self::Plain(_, read) => {
                let len = read.len().min(buf.len());
                buf[..len].copy_from_slice(&read[..len]);
                read.drain(..len);
                Ok(len)
            }
            Self::Tls(tls) => tls.read(buf).await,
        }
    }

    fn certificate(&self) -> Option<&CertificateNames> {
        match self {
            Self::Plain(..) => None,
            Self::Tls(tls) => tls.certificate(),
        }
    }

    fn remote_ip(&self) -> Option<IpAddr> {
        match self {
            Self::Plain(tcp, _) => tcp.remote_ip(),
            Self::Tls(tls) => tls.remote_ip(),
        }
    }
}

impl ByteWriter for Writer {
    async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(tcp) => tcp.write_all(bytes).await,
            Self::Tls(tls) => tls.write_all(bytes).await,
        }
    }

    fn packets(&self) -> crate::env::Packets {
        match self {
            Self::Plain(tcp) => tcp.packets(),
            Self::Tls(tls) => tls.packets(),
        }
    }
}

/// See the module. Clones belong to the same core.
#[derive(Clone)]
pub struct NodeNet {
    tls: Option<Tls>,
    turns: Rc<Turns>,
}

impl NodeNet {
    /// Without keys, no stream uses TLS.
    pub fn new(tls: Option<Tls>) -> Self {
        let turns = Rc::<Turns>::default();
        if tls.is_some() {
            // A limit of threads must show at the start, and not when a client comes.
            turns.helper();
        }
        Self { tls, turns }
    }

    /// Moves a socket of the client port to this core, and shakes hands. With a code, the client is to
    /// be refused for that reason.
    pub async fn accept_client(
        &self,
        socket: OwnedFd,
    ) -> io::Result<(Reader, Writer, Option<ErrorCode>)> {
        let tcp = net::adopt(socket);
        let Some(tls) = &self.tls else {
            let (reader, writer) = plain(tcp, Vec::new());
            return Ok((reader, writer, None));
        };
        let limit = Duration::from_millis(HANDSHAKE_MS_MAX);
        let accepted = OsRt::timeout(limit, self.greet_client(tls, tcp)).await;
        accepted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Returns a client's certificate. The caller must refuse the client once it has lapsed.
    pub fn presented(&self, reader: &Reader) -> Option<Arc<Presented>> {
        let Reader::Tls(reader) = reader else { return None };
        reader.track(self.tls.as_ref()?)
    }

    async fn greet_client(
        &self,
        tls: &Tls,
        mut tcp: Tcp,
    ) -> io::Result<(Reader, Writer, Option<ErrorCode>)> {
        let received = first_bytes(&mut tcp.0).await?;
        let ((reader, writer), code) = if is_tls(&received) {
            let keys = tls.current();
            let stream = self
                .shake_hands(&keys.clients, keys.cas_digest, tcp, received, Stage::First)
                .await?;
            (encrypted(stream), ErrorCode::CERTIFICATE_REQUIRED)
        } else {
            (plain(tcp, received.unread().to_vec()), ErrorCode::TLS_REQUIRED)
        };
        let refusal = (!tls.optional && reader.certificate().is_none()).then_some(code);
        Ok((reader, writer, refusal))
    }

    async fn greet_peer(&self, tls: &Tls, mut tcp: Tcp) -> io::Result<Stream> {
        let received = first_bytes(&mut tcp.0).await?;
        if !is_tls(&received) {
            let stream = plain(tcp, received.unread().to_vec());
            if tls.optional {
                return Ok(stream);
            }
            return Err(refuse_peer(stream, ErrorCode::TLS_REQUIRED, "it does not use TLS").await);
        }
        let keys = tls.current();
        // Peers go before new clients, whom this node cannot serve without them.
        let mut stream =
            self.shake_hands(&keys.peers, keys.cas_digest, tcp, received, Stage::Begun).await?;
        stream::end_at_lapse(&mut stream.0, &mut stream.1, tls)?;
        // Clients have certificates of the same CA.
        if stream.0.with_certificate(|shown| is_node(shown, &keys.node)) == Some(true) {
            return Ok(encrypted(stream));
        }
        let why = "its certificate is not that of a node of this cluster";
        Err(refuse_peer(encrypted(stream), ErrorCode::CERTIFICATE_REQUIRED, why).await)
    }

    /// The accepting side of a TLS handshake.
    async fn shake_hands(
        &self,
        config: &Arc<ServerConfig>,
        cas_digest: u64,
        tcp: Tcp,
        received: Received,
        stage: Stage,
    ) -> io::Result<(TlsReader, TlsWriter)> {
        let session = ServerConnection::new(Arc::clone(config)).map_err(|error| invalid(&error))?;
        let session = Box::new(session.into());
        let (mut reader, writer) =
            stream::shake_hands(session, tcp, received, &self.turns, stage, cas_digest).await?;
        reader.names = reader.with_certificate(names);
        Ok((reader, writer))
    }

    /// The connecting side.
    async fn dial(&self, tls: &Tls, tcp: Tcp) -> io::Result<Stream> {
        let keys = tls.current();
        let cas_digest = keys.cas_digest;
        // This makes the key shares of the hello.
        let begin = move || ClientConnection::new(Arc::clone(&keys.dial), keys.node.clone());
        // As for accepted peers.
        let session = self.turns.compute(Stage::Begun, begin).await?;
        let session = Box::new(session.map_err(|error| invalid(&error))?.into());
        let (mut reader, mut writer) = stream::shake_hands(
            session,
            tcp,
            Received::new(),
            &self.turns,
            Stage::Begun,
            cas_digest,
        )
        .await?;
        stream::end_at_lapse(&mut reader, &mut writer, tls)?;
        Ok(encrypted((reader, writer)))
    }
}

impl Net for NodeNet {
    type Reader = Reader;
    type Writer = Writer;

    fn name(&self, addr: &str) -> Option<Name> {
        // A node dials a missing peer many times a second, which would flood the name server.
        Name::of(addr).map(|name| name.with_pause(Duration::from_secs(1)))
    }

    async fn connect(&self, addr: &str) -> io::Result<Stream> {
        let tcp = TcpNet.connect(addr).await?;
        let Some(tls) = &self.tls else { return Ok(plain(tcp, Vec::new())) };
        match self.dial(tls, tcp).await {
            Err(error) if hung_up(&error) && tls.optional => {
                Ok(plain(TcpNet.connect(addr).await?, Vec::new()))
            }
            Err(error) if hung_up(&error) => {
                let text = format!(
                    "it ended the connection instead of answering the TLS handshake: does it use \
                     TLS? ({LARGE_PACKETS_HINT})"
                );
                Err(io::Error::new(io::ErrorKind::InvalidData, text))
            }
            dialled => dialled,
        }
    }

    /// Accepts a connection to the peer port.
    async fn accept(&self, reader: Reader, writer: Writer) -> io::Result<Stream> {
        match (&self.tls, reader, writer) {
            (Some(tls), Reader::Plain(reader, _), Writer::Plain(writer)) => {
                self.greet_peer(tls, (reader, writer)).await
            }
            (_, reader, writer) => Ok((reader, writer)),
        }
    }

    async fn finish(reader: Reader, writer: Writer, limit: Duration) {
        let tcp = match (reader, writer) {
            (Reader::Plain(reader, _), Writer::Plain(writer)) => (reader, writer),
            (Reader::Tls(reader), Writer::Tls(writer)) => {
                match OsRt::timeout(limit, writer.close()).await {
                    Ok(writer) => (reader.into_tcp(), writer),
                    Err(_) => return,
                }
            }
            _ => unreachable!("both halves are of one stream"),
        };
        TcpNet::finish(tcp.0, tcp.1, limit).await;
    }
}

/// Moves a socket of the peer port to this core. `Net::accept` does the rest.
pub fn adopt(socket: OwnedFd) -> Stream {
    plain(net::adopt(socket), Vec::new())
}

/// Reads until it is clear which protocol the stream opens with.
async fn first_bytes(tcp: &mut TcpReader) -> io::Result<Received> {
    let mut received = Received::new();
    while received.unread().len() < PREFIX_LEN {
        received.read(tcp).await?;
    }
    Ok(received)
}

fn is_tls(received: &Received) -> bool {
    let prefix = received.unread().first_chunk().expect("enough was read");
    frame::recognise(*prefix) == Some(Foreign::Tls)
}

/// The other side closed the connection without an alert, as a node without TLS does.
fn hung_up(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}

fn invalid(error: &Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause(error))
}

fn names(certificate: &CertificateDer<'_>) -> CertificateNames {
    let Ok(certificate) = EndEntityCert::try_from(certificate) else {
        return CertificateNames::default();
    };
    CertificateNames {
        uris: certificate.valid_uri_names().map(str::to_owned).collect(),
        dns: certificate.valid_dns_names().map(str::to_owned).collect(),
    }
}

fn is_node(certificate: &CertificateDer<'_>, node: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(certificate)
        .is_ok_and(|certificate| verify_server_name(&certificate, node).is_ok())
}

/// Tells a peer why it is refused, and returns the same as an error.
async fn refuse_peer((reader, mut writer): Stream, code: ErrorCode, why: &str) -> io::Error {
    let refusal = PeerRefusal { code, message: code.text().to_owned() };
    let mut bytes = Vec::new();
    let header = Header::new(peer::REFUSAL, RequestId(0));
    codec::encode_frame(header, &refusal, HANDSHAKE_BODY_MAX, &mut bytes).expect("it is short");
    if writer.write_all(&bytes).await.is_ok() {
        NodeNet::finish(reader, writer, REFUSAL_TIME).await;
    }
    io::Error::new(io::ErrorKind::InvalidData, why)
}
