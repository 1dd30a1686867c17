//! Streams and handshakes on loopback, against rustls as others use it and against hostile bytes.

use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use leasehold_dial::Link;
use leasehold_protocol::error::ErrorCode;
use leasehold_testkit::hostile::{Random, times};
use openraft_rt::AsyncRuntime;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tempfile::TempDir;

use super::net::NodeNet;
use super::*;
use crate::cli::cert::{self, Request};
use crate::env::{ByteReader, ByteWriter, Net};
use crate::rt::inbox::{Inbox, inbox};
use crate::rt::net::{Acceptor, Listener};
use crate::rt::runtime::OsRt;

/// Longer than anything here takes.
const PATIENCE: Duration = Duration::from_secs(30);

/// A CA in a directory of its own.
struct Authority(TempDir);

impl Authority {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        cert::run(&Request::Ca(dir.path().to_owned(), None)).unwrap();
        Self(dir)
    }

    /// Returns a CA with a new key and a fixed name.
    fn namesake() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(dir.path().join("ca-key.pem"), key.serialize_pem()).unwrap();
        Self(dir)
    }

    /// The files of a node, which are made if they do not exist.
    fn node(&self, cluster: &str) -> Files {
        let dir = self.0.path().join(cluster);
        if !dir.exists() {
            fs::create_dir(&dir).unwrap();
            for file in ["ca.pem", "ca-key.pem"] {
                fs::copy(self.0.path().join(file), dir.join(file)).unwrap();
            }
            cert::run(&Request::Node(dir.clone(), cluster.to_owned())).unwrap();
        }
        files(&dir, "node")
    }

    fn client(&self, name: &str) -> Files {
        let dir = self.0.path().to_owned();
        cert::run(&Request::Client(dir.clone(), name.to_owned())).unwrap();
        files(&dir, name)
    }

    /// A certificate for an address, such as web servers have.
    fn address(&self) -> Files {
        let read = |name: &str| fs::read_to_string(self.0.path().join(name)).unwrap();
        let ca_key = KeyPair::from_pem(&read("ca-key.pem")).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&read("ca.pem"), ca_key).unwrap();
        let key = KeyPair::generate().unwrap();
        let names = ["localhost", "127.0.0.1"].map(str::to_owned);
        let certificate = CertificateParams::new(names).unwrap().signed_by(&key, &issuer).unwrap();
        let files = files(self.0.path(), "address");
        fs::write(&files.cert, certificate.pem()).unwrap();
        fs::write(&files.key, key.serialize_pem()).unwrap();
        files
    }

    fn net(&self, cluster: &str) -> NodeNet {
        NodeNet::new(Some(Tls::open(&self.node(cluster), cluster, false).unwrap()))
    }
}

fn files(dir: &Path, name: &str) -> Files {
    let file = |end| dir.join(format!("{name}{end}"));
    Files { ca: dir.join("ca.pem"), cert: file(".pem"), key: file("-key.pem"), crl: None }
}

/// A listener whose sockets this core takes.
struct Port {
    _acceptor: Acceptor,
    addr: String,
    sockets: Inbox<OwnedFd>,
}

impl Port {
    fn open() -> Self {
        let listener = Listener::bind("127.0.0.1:0", Link::Peer).unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let (post, sockets) = inbox(16);
        let deliver = move |socket, _| drop(post.try_send(socket));
        Self { _acceptor: Acceptor::start(listener, "test", deliver), addr, sockets }
    }

    /// Accepts a peer.
    async fn accept(&mut self, net: &NodeNet) -> io::Result<(Reader, Writer)> {
        let (reader, writer) = adopt(self.sockets.recv().await.unwrap());
        OsRt::timeout(PATIENCE, net.accept(reader, writer)).await.expect("it ends")
    }

    /// One node connects to another.
    async fn connect(
        &mut self,
        from: &NodeNet,
        to: &NodeNet,
    ) -> (io::Result<(Reader, Writer)>, io::Result<(Reader, Writer)>) {
        let addr = self.addr.clone();
        join(from.connect(&addr), self.accept(to)).await
    }
}

/// rustls as any other program uses it: a client that trusts `ca` and shows these keys.
fn outsider(ca: &Authority, keys: Option<&Files>) -> ClientConnection {
    outsider_with(aws_lc_rs::default_provider(), ca, keys)
}

fn outsider_with(
    provider: CryptoProvider,
    ca: &Authority,
    keys: Option<&Files>,
) -> ClientConnection {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca.0.path().join("ca.pem")).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_root_certificates(roots);
    let config = match keys {
        None => builder.with_no_client_auth(),
        Some(keys) => {
            let chain = vec![CertificateDer::from_pem_file(&keys.cert).unwrap()];
            let key = PrivateKeyDer::from_pem_file(&keys.key).unwrap();
            builder.with_client_auth_cert(chain, key).unwrap()
        }
    };
    let node = ServerName::try_from("node.leasehold").unwrap();
    ClientConnection::new(Arc::new(config), node).unwrap()
}

async fn read_all(reader: &mut Reader) -> io::Result<Vec<u8>> {
    let (mut all, mut buf) = (Vec::new(), vec![0; 50_000]);
    loop {
        match reader.read(&mut buf).await? {
            0 => return Ok(all),
            len => all.extend_from_slice(&buf[..len]),
        }
    }
}

#[test]
fn nodes_talk_in_both_directions_at_once() {
    let ca = Authority::new();
    let net = ca.net("prod");
    let mut port = Port::open();
    OsRt::run(async {
        let (ours, theirs) = port.connect(&net, &net).await;
        let ((mut reader, mut writer), (mut reader_b, mut writer_b)) =
            (ours.unwrap(), theirs.unwrap());
        assert_eq!(reader_b.certificate().unwrap().dns, node_names("prod"));
        let sent: Vec<u8> = (0..2_000_000_u32).map(|n| (n % 251) as u8).collect();
        let expected = sent.clone();
        let echo = OsRt::spawn(async move {
            let mut buf = vec![0; 8192];
            let mut left = sent.len();
            while left > 0 {
                let len = reader_b.read(&mut buf).await.unwrap();
                writer_b.write_all(&buf[..len]).await.unwrap();
                left -= len;
            }
            NodeNet::finish(reader_b, writer_b, PATIENCE).await;
        });
        let bytes = expected.clone();
        let writing = OsRt::spawn(async move {
            writer.write_all(&bytes).await.unwrap();
            writer
        });
        assert!(read_all(&mut reader).await.expect("a whole stream") == expected);
        drop((writing.await.unwrap(), reader));
        echo.await.unwrap();
    });
}

#[test]
fn a_stream_that_is_cut_short_is_an_error() {
    let ca = Authority::new();
    let net = ca.net("prod");
    let mut port = Port::open();
    OsRt::run(async {
        let (ours, theirs) = port.connect(&net, &net).await;
        let (mut reader, (reader_b, mut writer_b)) = (ours.unwrap().0, theirs.unwrap());
        writer_b.write_all(b"half of it").await.unwrap();
        drop((reader_b, writer_b));
        let error = read_all(&mut reader).await.expect_err("there was no goodbye");
        assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
    });
}

/// CVE-2021-37218, CVE-2020-7956 (Nomad), CVE-2021-37219, CVE-2019-9764 (Consul), CVE-2018-8012 (`ZooKeeper`):
/// neither a client, nor a node of another cluster, nor anybody of another CA gets through to the peer port,
/// or is taken for a peer.
#[test]
fn only_nodes_of_the_cluster_are_peers() {
    let (ca, other_ca) = (Authority::new(), Authority::new());
    let net = ca.net("prod");
    let mut port = Port::open();
    OsRt::run(async {
        let (ours, _) = port.connect(&ca.net("test"), &net).await;
        let error = ours.err().expect("another cluster's node");
        assert!(error.to_string().contains("not that of a node of this cluster"), "{error}");
        let (ours, _) = port.connect(&other_ca.net("prod"), &net).await;
        let error = ours.err().expect("another CA's node");
        assert!(error.to_string().contains("not signed by a CA"), "{error}");
        drop(TcpStream::connect(&port.addr).unwrap());
        let error = port.accept(&net).await.err().expect("it says nothing");
        assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
    });
    let mut plain = TcpStream::connect(&port.addr).unwrap();
    plain.write_all(&[0; 100]).unwrap();
    let reading = std::thread::spawn(move || {
        let mut answer = Vec::new();
        plain.read_to_end(&mut answer).unwrap();
        answer
    });
    let error = OsRt::run(port.accept(&net)).err().expect("it does not use TLS");
    assert!(error.to_string().contains("does not use TLS"), "{error}");
    let answer = String::from_utf8_lossy(&reading.join().unwrap()).into_owned();
    assert!(answer.contains("accepts only TLS"), "{answer}");
    // They are sure to reach a node, and show what they have.
    for (keys, why) in [
        (Some(ca.client("billing")), "not that of a node of this cluster"),
        (Some(ca.node("test")), "not that of a node of this cluster"),
        // CVE-2026-24281 (ZooKeeper): the name of the address stood in for that of the node.
        (Some(ca.address()), "not that of a node of this cluster"),
        (Some(other_ca.client("billing")), "not signed by a CA"),
        (None, "has no certificate"),
    ] {
        let (addr, mut session) = (port.addr.clone(), outsider(&ca, keys.as_ref()));
        let client = std::thread::spawn(move || {
            let mut stream = TcpStream::connect(addr).unwrap();
            // Ends with the refusal, whatever it is.
            let _ = rustls::Stream::new(&mut session, &mut stream).read_to_end(&mut Vec::new());
        });
        let refused = OsRt::run(async { port.accept(&net).await.err() });
        let error = refused.expect("not a peer");
        assert!(error.to_string().contains(why), "{error}");
        client.join().unwrap();
    }
}

#[test]
fn both_nodes_suspect_another_ca_with_the_same_name() {
    let dialler = Authority::namesake().net("prod");
    let acceptor = Authority::namesake().net("prod");
    let mut port = Port::open();
    let (dialled, accepted) = OsRt::run(port.connect(&dialler, &acceptor));
    let hint = "another CA with the same name";

    let error = dialled.err().expect("the CAs differ").to_string();
    assert!(error.contains("not signed by a CA of tls-ca"), "{error}");
    assert!(error.contains(hint), "{error}");

    let error = accepted.err().expect("the CAs differ").to_string();
    assert!(error.contains("refuses this node's certificate"), "{error}");
    assert!(error.contains(hint), "{error}");
}

/// Sends a hello and reads the answer.
fn talk(mut stream: impl Read + Write) {
    let mut answer = [0; 6];
    stream.write_all(b"a long hello").unwrap();
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"answer");
}

#[test]
fn a_client_gets_the_best_key_exchange_that_it_supports() {
    use aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
    let ca = Authority::new();
    let (net, mut port) = (ca.net("prod"), Port::open());
    for (kx_groups, best) in [
        (vec![X25519MLKEM768], X25519MLKEM768),
        (vec![X25519, X25519MLKEM768], X25519MLKEM768),
        // The library of 0.8.0.
        (vec![X25519, SECP256R1, SECP384R1], SECP384R1),
        (vec![X25519], X25519),
        (vec![SECP256R1], SECP256R1),
    ] {
        let provider = CryptoProvider { kx_groups, ..aws_lc_rs::default_provider() };
        let mut session = outsider_with(provider, &ca, None);
        let mut stream = TcpStream::connect(&port.addr).unwrap();
        let client = std::thread::spawn(move || {
            // A hello may arrive in several packets.
            let mut hello = Vec::new();
            session.write_tls(&mut hello).unwrap();
            for packet in hello.chunks(100) {
                stream.write_all(packet).unwrap();
                std::thread::sleep(Duration::from_millis(30));
            }
            session.complete_io(&mut stream).unwrap();
            session.negotiated_key_exchange_group().unwrap().name()
        });
        OsRt::run(async {
            net.accept_client(port.sockets.recv().await.unwrap()).await.unwrap();
        });
        assert_eq!(client.join().unwrap(), best.name());
    }
}

#[test]
fn the_client_port_knows_its_clients() {
    let ca = Authority::new();
    let files = ca.node("prod");
    let net = |optional| NodeNet::new(Some(Tls::open(&files, "prod", optional).unwrap()));
    let (required, optional) = (net(false), net(true));
    let mut port = Port::open();
    let billing = ca.client("billing");
    let (with, without) = (|| outsider(&ca, Some(&billing)), || outsider(&ca, None));
    for (net, client, name, refusal) in [
        (&required, Some(with()), Some("leasehold:billing"), None),
        (&required, Some(without()), None, Some(ErrorCode::CERTIFICATE_REQUIRED)),
        (&required, None, None, Some(ErrorCode::TLS_REQUIRED)),
        (&optional, Some(with()), Some("leasehold:billing"), None),
        (&optional, Some(without()), None, None),
        (&optional, None, None, None),
    ] {
        let addr = port.addr.clone();
        let client = std::thread::spawn(move || {
            let stream = TcpStream::connect(addr).unwrap();
            match client {
                Some(session) => talk(rustls::StreamOwned::new(session, stream)),
                None => talk(stream),
            }
        });
        OsRt::run(async {
            let socket = port.sockets.recv().await.unwrap();
            let (mut reader, mut writer, code) = net.accept_client(socket).await.unwrap();
            assert_eq!(code, refusal);
            let uris = reader.certificate().map(|names| names.uris.concat());
            assert_eq!(uris.as_deref(), name);
            let mut hello = Vec::new();
            while hello.len() < 12 {
                let mut buf = [0; 5];
                let len = reader.read(&mut buf).await.unwrap();
                hello.extend_from_slice(&buf[..len]);
            }
            assert_eq!(hello, b"a long hello");
            writer.write_all(b"answer").await.unwrap();
        });
        client.join().unwrap();
    }
}

#[test]
fn new_keys_count_from_the_next_handshake_and_bad_ones_never() {
    let (ca, next_ca) = (Authority::new(), Authority::new());
    let files = ca.node("prod");
    let tls = Tls::open(&files, "prod", false).unwrap();
    let net = NodeNet::new(Some(tls.clone()));
    let mut port = Port::open();
    OsRt::run(async {
        let (old, accepted) = port.connect(&net, &net).await;
        let (mut reader, mut writer) = (accepted.unwrap().0, old.unwrap().1);
        // A certificate without its key.
        let next = next_ca.node("prod");
        fs::copy(&next.ca, &files.ca).unwrap();
        fs::copy(&next.cert, &files.cert).unwrap();
        tls.reload(true).unwrap_err();
        assert!(port.connect(&net, &net).await.1.is_ok(), "the old keys still count");
        fs::copy(&next.key, &files.key).unwrap();
        assert!(tls.reload(false).unwrap_err().contains("lacks the CA of the certificate in use"));
        tls.reload(true).unwrap();
        let (ours, theirs) = port.connect(&net, &next_ca.net("prod")).await;
        assert!(ours.is_ok() && theirs.is_ok());
        assert!(tls.verify_connections(UnixTime::now()));
        let errors = [writer.write_all(b"x").await.err(), reader.read(&mut [0; 9]).await.err()];
        for error in errors.map(|error| error.expect("its CA is gone")) {
            assert!(error.to_string().contains("no longer signed by a CA"), "{error}");
            assert_eq!(Revoked::of(&error), None, "the node may have a new certificate");
        }
    });
}

#[test]
fn a_link_outlasts_a_further_ca_but_not_its_certificate() {
    let (ca, next_ca) = (Authority::new(), Authority::new());
    let files = ca.node("prod");
    let tls = Tls::open(&files, "prod", false).unwrap();
    let (net, mut port) = (NodeNet::new(Some(tls.clone())), Port::open());
    OsRt::run(async {
        let (dialled, accepted) = port.connect(&net, &net).await;
        let (mut reader, mut writer) = (accepted.unwrap().0, dialled.unwrap().1);
        let both = [&next_ca.node("prod").ca, &files.ca].map(|path| fs::read(path).unwrap());
        fs::write(&files.ca, both.concat()).unwrap();
        tls.reload(false).unwrap();
        let at =
            |seconds: i64| UnixTime::since_unix_epoch(Duration::from_secs(seconds.cast_unsigned()));
        assert!(!tls.verify_connections(at(tls.expiry().at)));
        writer.write_all(b"x").await.unwrap();
        assert_eq!(reader.read(&mut [0; 9]).await.unwrap(), 1);

        assert!(tls.verify_connections(at(tls.expiry().at + 1)));
        let error = writer.write_all(b"x").await.unwrap_err();
        assert!(error.to_string().contains("has expired"), "{error}");
    });
}

#[test]
fn unusable_keys_are_refused_with_the_reason() {
    let (ca, other_ca) = (Authority::new(), Authority::new());
    let (good, client) = (ca.node("prod"), ca.client("billing"));
    let missing = || Path::new("/no/such").to_owned();
    // CVE-2024-2048 (Vault): a certificate that is not a CA's is no trust anchor.
    let leaf = Files { ca: good.cert.clone(), ..good.clone() };
    let foreign = Files { ca: other_ca.0.path().join("ca.pem"), ..good.clone() };
    let other_key = Files { key: client.key.clone(), ..good.clone() };
    let open_key = Files { key: good.cert.clone(), ..good.clone() };
    for (files, key, why) in [
        (Files { ca: missing(), ..good.clone() }, "tls-ca", "No such file"),
        (Files { key: missing(), ..good.clone() }, "tls-key", "No such file"),
        (Files { cert: good.key.clone(), ..good.clone() }, "tls-cert", "no certificate"),
        (leaf, "tls-ca", "not that of a CA"),
        (foreign, "tls-cert", "not signed by a CA of tls-ca"),
        (client, "tls-cert", "must serve for both servers and clients"),
        (ca.node("test"), "tls-cert", "does not have the name node.prod.leasehold"),
        (other_key.clone(), "tls-key", "not that of tls-cert"),
        (open_key, "tls-key", "chmod 600"),
    ] {
        let errors = Tls::open(&files, "prod", false).unwrap_err();
        let [error] = &errors[..] else { panic!("one is wrong: {errors:?}") };
        assert!(error.key == key && error.what.contains(why), "{error}");
    }
    // All that is wrong is named at once, and so is what does not fit together.
    let keys = |files: &Files| -> Vec<_> {
        Tls::open(files, "prod", false).unwrap_err().iter().map(|error| error.key).collect()
    };
    let nothing = Files { ca: missing(), cert: missing(), key: missing(), crl: None };
    assert_eq!(keys(&nothing), ["tls-ca", "tls-cert", "tls-key"]);
    assert_eq!(keys(&Files { ca: missing(), ..other_key.clone() }), ["tls-ca", "tls-key"]);
    assert_eq!(keys(&Files { cert: ca.node("test").cert, ..other_key }), ["tls-cert", "tls-key"]);
}

/// A client's first message, complete.
fn first_flight(mut session: ClientConnection) -> Vec<u8> {
    let mut bytes = Vec::new();
    while session.wants_write() {
        session.write_tls(&mut bytes).unwrap();
    }
    bytes
}

#[test]
fn hostile_handshakes_end() {
    let ca = Authority::new();
    let (net, mut port) = (ca.net("prod"), Port::open());
    let hello = first_flight(outsider(&ca, None));
    let mut random = Random::of_test(71);
    for _ in 0..times(300) {
        let mut bytes = hello.clone();
        for _ in 0..=random.below(4) {
            // The first three bytes stay, so that it looks like TLS.
            let at = 3 + random.below(bytes.len() - 3);
            bytes[at] = random.next() as u8;
        }
        if random.one_in(3) {
            bytes.truncate(random.below(bytes.len()));
        }
        if random.one_in(3) {
            bytes.extend((0..random.below(20_000)).map(|_| random.next() as u8));
        }
        let mut stream = TcpStream::connect(&port.addr).unwrap();
        stream.write_all(&bytes).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        let accepted = OsRt::run(port.accept(&net));
        assert!(accepted.is_err(), "nobody has shown a certificate");

        let mut stream = TcpStream::connect(&port.addr).unwrap();
        stream.write_all(&bytes).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        let is_admitted = OsRt::run(async {
            let accepted = net.accept_client(port.sockets.recv().await.unwrap()).await;
            accepted.is_ok_and(|(_, _, refusal)| refusal.is_none())
        });
        assert!(!is_admitted);
    }
}

#[test]
fn hostile_records_end_a_stream() {
    let ca = Authority::new();
    let (net, mut port) = (ca.net("prod"), Port::open());
    let node = ca.node("prod");
    let mut random = Random::of_test(72);
    for _ in 0..times(30) {
        let (addr, session) = (port.addr.clone(), outsider(&ca, Some(&node)));
        let garbage: Vec<u8> =
            (0..100 + random.below(20_000)).map(|_| random.next() as u8).collect();
        let client = std::thread::spawn(move || {
            let stream = TcpStream::connect(addr).unwrap();
            let mut stream = rustls::StreamOwned::new(session, stream);
            stream.write_all(b"good").unwrap();
            stream.read_exact(&mut [0; 2]).unwrap();
            // The node may have hung up before all of it is written.
            let _ = stream.sock.write_all(&garbage);
        });
        OsRt::run(async {
            let (mut reader, mut writer) = port.accept(&net).await.unwrap();
            let mut buf = [0; 100];
            assert_eq!(reader.read(&mut buf).await.unwrap(), 4);
            writer.write_all(b"ok").await.unwrap();
            let reading = OsRt::timeout(PATIENCE, reader.read(&mut buf));
            assert!(reading.await.expect("it ends").is_err());
        });
        client.join().unwrap();
    }
}

/// CVE-2026-32283 (Go): a peer that changes its keys all the time.
#[test]
fn hostile_key_changes_end_a_stream() {
    let ca = Authority::new();
    let (net, mut port) = (ca.net("prod"), Port::open());
    let (addr, session) = (port.addr.clone(), outsider(&ca, Some(&ca.node("prod"))));
    let client = std::thread::spawn(move || {
        let mut stream = rustls::StreamOwned::new(session, TcpStream::connect(addr).unwrap());
        // Otherwise the node could read the changes together with the handshake, and refuse that.
        stream.read_exact(&mut [0; 2]).unwrap();
        let change = |stream: &mut rustls::StreamOwned<ClientConnection, TcpStream>| {
            stream.conn.refresh_traffic_keys().is_ok() && stream.flush().is_ok()
        };
        assert!((0..1_000_000).any(|_| !change(&mut stream)), "the node takes them all");
    });
    OsRt::run(async {
        let (mut reader, mut writer) = port.accept(&net).await.unwrap();
        writer.write_all(b"ok").await.unwrap();
        let reading = OsRt::timeout(PATIENCE, read_all(&mut reader));
        assert!(reading.await.expect("it ends").is_err());
        drop((reader, writer));
    });
    client.join().unwrap();
}
