//! The secret and permissions of a cluster, and clients with an operator's rights.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use sha2::{Digest as _, Sha256};

use super::Cluster;
use crate::command::Run as _;
use crate::keys::Keys;

/// The secret of every cluster started here. It can be public, because these clusters listen on
/// this machine only.
pub(crate) const SECRET: &str = "the secret of a cluster of tests";

/// The rig's own access token. It gives no rights; it lets the rig ask nodes for their status.
pub(crate) const ACCESS_TOKEN: &str = "the access token of the rig that runs tests";

/// The name of the permissions file.
pub(super) const PERMISSIONS: &str = "permissions.toml";

impl Cluster {
    /// Returns the path of the file with the cluster secret.
    pub fn secret_file(&self) -> PathBuf {
        self.path.join("secret")
    }

    /// Returns its certificates, if it is encrypted.
    pub const fn keys(&self) -> Option<&Keys> {
        self.spec.keys.as_ref()
    }

    /// Writes the permissions file anew. Nodes read it at SIGHUP.
    pub fn write_permissions(&self, text: &str) -> io::Result<()> {
        write_permissions(&self.path, text)
    }

    /// Returns the `leasehold` command, configured for this cluster with an operator's rights.
    pub fn command_line(&self) -> io::Result<Command> {
        let mut command = Command::new(self.program("leasehold")?);
        command.env("LEASEHOLD_ENDPOINTS", self.endpoint_list());
        command.env("LEASEHOLD_SECRET_FILE", self.secret_file());
        if let Some(keys) = &self.spec.keys {
            command.envs(keys.variables());
        }
        Ok(command)
    }

    /// Runs `leasehold` with these arguments against the cluster.
    pub fn cli(&self, args: &[&str]) -> Output {
        self.command_line().expect("the command line is built").args(args).run()
    }

    /// Returns a client configuration with an operator's rights.
    pub fn client_config(&self) -> leasehold::Config {
        let config = leasehold::Config::new(&self.endpoint_list()).expect("the list is right");
        let config = config.secret_file(self.secret_file()).expect("the secret was written");
        match &self.spec.keys {
            Some(keys) => keys.apply(config),
            None => config,
        }
    }

    /// Connects a client of the library with an operator's rights.
    pub async fn client(&self) -> leasehold::Client {
        leasehold::Client::with_config(self.client_config()).await.expect("the cluster answers")
    }
}

pub(super) fn write_permissions(dir: &Path, text: &str) -> io::Result<()> {
    let hash = token_hash(ACCESS_TOKEN);
    fs::write(dir.join(PERMISSIONS), format!("{text}\n[rig]\ntoken-sha256 = \"{hash}\"\n"))
}

/// What a permissions file says of an access token.
pub fn token_hash(token: &str) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(token))
}
