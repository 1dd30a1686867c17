//! `leasehold-grpc` in front of a cluster.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::process::Command;

use tempfile::NamedTempFile;

use crate::clock::Deadline;
use crate::cluster::{Cluster, PATIENCE};
use crate::ports;
use crate::process::{self, POLL, Process};

/// A running gateway without an identity of its own. Dropping it kills it.
#[derive(Debug)]
pub struct Gateway {
    /// Where it listens.
    pub address: SocketAddr,
    /// Its process.
    pub process: Process,
    log: NamedTempFile,
}

impl Gateway {
    /// Starts one with these further arguments, and waits until it listens.
    pub fn start(cluster: &Cluster, arguments: &[&str]) -> io::Result<Self> {
        Self::start_at(ports::free(&mut Vec::new())?, cluster, arguments)
    }

    /// The same at a given address.
    pub fn start_at(
        address: SocketAddr,
        cluster: &Cluster,
        arguments: &[&str],
    ) -> io::Result<Self> {
        let log = NamedTempFile::new()?;
        let mut command = Command::new(process::binary("leasehold-grpc")?);
        command.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list()).stderr(log.reopen()?);
        command.arg(format!("--listen={address}")).args(arguments);
        let mut gateway = Self { address, process: Process::spawn(command)?, log };
        gateway.wait_for("listening on")?;
        Ok(gateway)
    }

    /// Returns what it has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap_or_default()
    }

    /// Waits until it has logged this text.
    pub fn wait_for(&mut self, text: &str) -> io::Result<()> {
        let deadline = Deadline::after(PATIENCE);
        while !self.log().contains(text) {
            if deadline.passed() || self.process.try_wait()?.is_some() {
                return Err(io::Error::other(format!("no {text:?} in the log:\n{}", self.log())));
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }
}
