//! The certificates of a cluster's nodes and of one client, made by `leaseholdd cert`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use tempfile::TempDir;

use crate::process::binary;

/// The client's name.
pub const CLIENT: &str = "tests";

/// Where they are.
#[derive(Clone, Debug)]
pub struct Keys {
    path: PathBuf,
    /// Deleted with the last clone.
    _dir: Option<Arc<TempDir>>,
}

impl Keys {
    /// Makes a CA, and certificates for the nodes of `cluster` and for a client, in a directory.
    pub fn create(dir: &Path, cluster: &str) -> io::Result<Self> {
        Self::create_with(dir, cluster, &[])
    }

    fn create_with(dir: &Path, cluster: &str, ca_flags: &[&str]) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let keys = Self { path: dir.to_owned(), _dir: None };
        keys.make(&[&["create-ca"], ca_flags].concat())?;
        for order in [&["create-node", "--cluster", cluster][..], &["create-client", CLIENT]] {
            keys.make(order)?;
        }
        Ok(keys)
    }

    /// The same in a temporary directory.
    pub fn temporary(cluster: &str) -> io::Result<Self> {
        Self::temporary_with(cluster, &[])
    }

    /// The same with further flags for `create-ca`.
    pub fn temporary_with(cluster: &str, ca_flags: &[&str]) -> io::Result<Self> {
        let dir = tempfile::tempdir()?;
        let keys = Self::create_with(dir.path(), cluster, ca_flags)?;
        Ok(Self { _dir: Some(Arc::new(dir)), ..keys })
    }

    /// Runs `leaseholdd cert` in the directory.
    pub fn make(&self, order: &[&str]) -> io::Result<()> {
        let mut command = Command::new(binary("leaseholdd")?);
        let output = command.arg("cert").args(order).current_dir(&self.path).output()?;
        if output.status.success() {
            return Ok(());
        }
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
    }

    /// The path of a file.
    pub fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Returns the certificate and the key of any other server on 127.0.0.1, such as a gateway.
    pub fn of_server(&self) -> io::Result<[PathBuf; 2]> {
        let files = ["gateway.pem", "gateway-key.pem"].map(|name| self.path(name));
        if !files[0].exists() {
            self.make(&["create-gateway", "127.0.0.1", "localhost"])?;
        }
        Ok(files)
    }

    /// Returns the texts of the CA, and of the client's certificate and key.
    pub fn texts(&self) -> io::Result<[String; 3]> {
        let [ca, cert, key] = self.variables().map(|(_, path)| std::fs::read_to_string(path));
        Ok([ca?, cert?, key?])
    }

    /// The flags of a node.
    pub fn flags(&self) -> Vec<String> {
        let files = [("ca", "ca.pem"), ("cert", "node.pem"), ("key", "node-key.pem")];
        files.map(|(flag, name)| format!("--tls-{flag}={}", self.path(name).display())).into()
    }

    /// The environment of the command line.
    pub fn variables(&self) -> [(&'static str, PathBuf); 3] {
        [
            ("LEASEHOLD_CA", self.path("ca.pem")),
            ("LEASEHOLD_CERT", self.path(&format!("{CLIENT}.pem"))),
            ("LEASEHOLD_CERT_KEY", self.path(&format!("{CLIENT}-key.pem"))),
        ]
    }

    /// The same settings as `apply`, for the end of an address.
    pub fn address_settings(&self) -> String {
        let [ca, cert, key] = self.variables().map(|(_, path)| path.display().to_string());
        format!("?ca={ca}&cert={cert}&cert-key={key}")
    }

    /// The settings of a client of the library.
    pub fn apply(&self, config: leasehold::Config) -> leasehold::Config {
        let [(_, ca), (_, cert), (_, key)] = self.variables();
        config.ca(ca).certificate(cert, key)
    }
}
