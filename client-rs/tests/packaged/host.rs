//! A program that uses rkyv and rustls for itself, and then gains a lock. `packaged.sh` builds it twice.
//!
//! Without the feature `leasehold`, it stores an order. With it, it must read the same order, make its own
//! TLS connection, and take a lock over TLS.

use std::error::Error;
use std::net::TcpStream;
use std::sync::Arc;
use std::{env, fs};

use rkyv::rancor;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

type Outcome = Result<(), Box<dyn Error>>;

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Debug, PartialEq)]
struct Order {
    price: u64,
    quantity: u32,
}

const ORDER: Order = Order { price: 100, quantity: 5 };

fn main() -> Outcome {
    for step in env::args().skip(1) {
        match step.as_str() {
            "store" => fs::write("order", rkyv::to_bytes::<rancor::Error>(&ORDER)?)?,
            "read" => {
                assert_eq!(rkyv::from_bytes::<Order, rancor::Error>(&fs::read("order")?)?, ORDER)
            }
            "install" => install_provider(),
            "connect" => connect()?,
            #[cfg(feature = "leasehold")]
            "lock" => lock()?,
            _ => return Err(format!("there is no step '{step}'").into()),
        }
    }
    Ok(())
}

fn install_provider() {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    provider.install_default().expect("the library installs no provider");
}

/// Connects with rustls's default builder. The node serves as any TLS server.
fn connect() -> Outcome {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(env::var("LEASEHOLD_CA")?)?)?;
    #[allow(deprecated, reason = "many crates still make this call")]
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let mut connection = ClientConnection::new(Arc::new(config), "node.leasehold".try_into()?)?;
    connection.complete_io(&mut TcpStream::connect(env::var("LEASEHOLD_ENDPOINTS")?)?)?;
    assert!(!connection.is_handshaking());
    Ok(())
}

#[cfg(feature = "leasehold")]
fn lock() -> Outcome {
    for label in ["inline", "too long to be stored inline"] {
        let config = leasehold::Config::from_env()?.label(label);
        let client = leasehold::blocking::Client::with_config(config)?;
        let session = client.session(std::time::Duration::from_secs(15))?;
        let guard = session.lock("shop/orders").value("open").acquire()?;
        let holder = client.leader("shop/orders")?.ok_or("nobody holds the lock")?;
        assert_eq!(holder.token, guard.token());
        assert_eq!(holder.value, b"open");
        assert!(holder.label.ends_with(label), "{holder:?}");
        client.close()?;
    }
    Ok(())
}
