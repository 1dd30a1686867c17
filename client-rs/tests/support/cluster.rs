//! Three `leaseholdd` processes on this machine.
//!
//! The server's binary must exist already, in `LEASEHOLD_BIN_DIR` or in the directory in which this
//! test was built. A missing binary is a failure, never a pass.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use leasehold::{Client, Config};
use rustix::process::{Pid, Signal, kill_process};

pub(crate) fn binary(name: &str) -> PathBuf {
    let dir = std::env::var_os("LEASEHOLD_BIN_DIR").map_or_else(
        || {
            let test = std::env::current_exe().expect("a test has a path");
            test.parent().and_then(|deps| deps.parent()).expect("target/PROFILE/deps").to_owned()
        },
        PathBuf::from,
    );
    let path = dir.join(name);
    assert!(path.exists(), "{} is missing; build it first: make build", path.display());
    path
}

/// A running `leaseholdd dev`, stopped when dropped.
pub(crate) struct Cluster {
    dev: Child,
    pub(crate) endpoints: String,
    secret_file: String,
}

impl Cluster {
    pub(crate) fn start() -> Self {
        let mut dev = Command::new(binary("leaseholdd"))
            .args(["dev", "--nodes", "3", "--port", "0"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("leaseholdd runs");
        let mut lines = BufReader::new(dev.stdout.as_mut().expect("piped")).lines();
        let mut setting = |name: &str| {
            let line = lines.next().expect("two lines").expect("it speaks");
            line.strip_prefix(name).expect("in this order").to_owned()
        };
        let endpoints = setting("LEASEHOLD_ENDPOINTS=");
        let secret_file = setting("LEASEHOLD_SECRET_FILE=");
        Self { dev, endpoints, secret_file }
    }

    pub(crate) async fn client(&self) -> Client {
        let config = Config::new(&self.endpoints).expect("valid");
        let config = config.secret_file(&self.secret_file).expect("it was written");
        Client::with_config(config).await.expect("the cluster answers")
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&self, client_addr: &str) {
        let children = format!("/proc/{0}/task/{0}/children", self.dev.id());
        let children = std::fs::read_to_string(children).expect("it runs");
        let (_, port) = client_addr.rsplit_once(':').expect("HOST:PORT");
        let listens = |pid: &str| listening_ports(pid).contains(&port.parse().expect("a port"));
        let pid = children.split_whitespace().find(|pid| listens(pid)).expect("a node listens");
        let pid = Pid::from_raw(pid.parse().expect("a number")).expect("not 0");
        kill_process(pid, Signal::KILL).expect("it runs");
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let pid = Pid::from_raw(self.dev.id().cast_signed()).expect("not 0");
        // `leaseholdd dev` stops its nodes itself.
        let _ = kill_process(pid, Signal::TERM);
        let _ = self.dev.wait();
    }
}

/// The TCP ports on which a process listens, from the kernel's tables.
fn listening_ports(pid: &str) -> Vec<u16> {
    let sockets: Vec<String> = std::fs::read_dir(format!("/proc/{pid}/fd"))
        .map(|entries| {
            let links = entries.flatten().filter_map(|entry| std::fs::read_link(entry.path()).ok());
            links.map(|link| link.to_string_lossy().into_owned()).collect()
        })
        .unwrap_or_default();
    let table = std::fs::read_to_string(format!("/proc/{pid}/net/tcp")).unwrap_or_default();
    let port = |line: &str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
        let ours = sockets.contains(&format!("socket:[{inode}]"));
        let (_, port) = local.rsplit_once(':')?;
        (*state == "0A" && ours).then(|| u16::from_str_radix(port, 16).ok()).flatten()
    };
    table.lines().skip(1).filter_map(port).collect()
}
