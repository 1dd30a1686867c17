//! The processes of the nodes: starting, signalling and ending them, and their logs.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use super::credentials::PERMISSIONS;
use super::{Cluster, PATIENCE};
use crate::clock::Deadline;
use crate::process::{DISPOSABLE, POLL, Process};

/// The documented exit code of a node whose port is in use.
const PORT_IN_USE: i32 = 3;

impl Cluster {
    /// Starts all nodes and waits until they are ready.
    pub fn start_all(&mut self) -> io::Result<()> {
        for id in self.ids() {
            self.spawn(id)?;
        }
        self.wait_ready(PATIENCE)
    }

    /// Starts a node that has ended, and waits until all running ones are ready.
    pub fn revive(&mut self, id: u64) -> io::Result<()> {
        self.spawn(id)?;
        self.wait_ready(PATIENCE)
    }

    /// Kills a node, and starts it with an empty data directory and the present nodes as its peers.
    pub fn wipe(&mut self, id: u64) -> io::Result<()> {
        self.kill(id)?;
        // The directory itself may be a mount point.
        for entry in fs::read_dir(self.data_dir(id))? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        let peers = self.nodes.iter().map(|(id, node)| (*id, node.addresses.peer)).collect();
        self.nodes.get_mut(&id).expect("it was just killed").peers = peers;
        self.spawn(id)
    }

    /// Returns whether a node ended because its port was in use.
    pub(super) fn lost_a_port(&mut self) -> bool {
        let mut processes = self.nodes.values_mut().filter_map(|node| node.process.as_mut());
        processes.any(|process| {
            let status = process.try_wait().ok().flatten();
            status.is_some_and(|status| status.code() == Some(PORT_IN_USE))
        })
    }

    /// Returns the log output of a node so far.
    pub fn log(&self, id: u64) -> String {
        fs::read_to_string(self.log_path(id)).unwrap_or_default()
    }

    /// Returns the process id of a running node.
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.node(id).process.as_ref().map(Process::pid)
    }

    /// Returns whether a node's process is still running.
    pub fn is_running(&mut self, id: u64) -> io::Result<bool> {
        Ok(self.process(id)?.try_wait()?.is_none())
    }

    /// Returns the command that starts a node, so that a test can change it before it spawns it.
    pub fn command(&self, id: u64) -> io::Result<Command> {
        let node = self.node(id);
        let reached =
            |peer: &u64, addr: &SocketAddr| self.links.peer_addr(id, *peer).unwrap_or(*addr);
        let peers: Vec<String> =
            node.peers.iter().map(|(id, addr)| format!("{id}={}", reached(id, addr))).collect();
        let mut command = Command::new(self.program("leaseholdd")?);
        command.arg("start");
        command.arg(format!("--node-id={id}"));
        command.arg(format!("--cluster={}", self.spec.name));
        command.arg(format!("--data-dir={}", self.data_dir(id).display()));
        command.arg(format!("--client-listen={}", node.addresses.client));
        command.arg(format!("--peer-listen={}", node.addresses.peer));
        command.arg(format!("--admin-listen={}", node.addresses.admin));
        command.arg(format!("--peers={}", peers.join(",")));
        if let Some(proxy) = self.links.client(id) {
            command.arg(format!("--client-advertise={}", proxy.addr()));
        }
        if node.joins {
            command.arg("--join=true");
        }
        command.arg(format!("--shards={}", self.spec.shards));
        command.arg(format!("--secret-file={}", self.secret_file().display()));
        if let Some(keys) = &self.spec.keys {
            command.args(keys.flags());
        }
        let is_secure = self.spec.keys.is_some() && self.spec.permissions.is_some();
        if self.network.is_some() && !is_secure {
            command.arg("--insecure=true");
        }
        if self.spec.permissions.is_some() {
            command.arg(format!("--permissions={}", self.path.join(PERMISSIONS).display()));
        }
        for (name, value) in &self.spec.flags {
            let value = value.replace("{data-dir}", &self.data_dir(id).to_string_lossy());
            command.arg(format!("--{name}={value}"));
        }
        command.stdin(Stdio::null()).envs(self.variables());
        Ok(command)
    }

    fn variables(&self) -> Option<(&str, &str)> {
        self.spec.is_disposable.then_some(DISPOSABLE)
    }

    /// Starts a node's process without waiting until it is ready. Its output goes to its log.
    pub fn spawn(&mut self, id: u64) -> io::Result<()> {
        let command = self.command(id)?;
        self.spawn_as(id, command)
    }

    /// Starts a node with a modified form of its command.
    pub fn spawn_as(&mut self, id: u64, mut command: Command) -> io::Result<()> {
        let log = self.open_log(id)?;
        command.stdout(log.try_clone()?).stderr(log).envs(self.variables());
        let _inside = self.enter(id)?;
        self.node_mut(id).process = Some(Process::spawn(command)?);
        Ok(())
    }

    /// Sends a signal to a node.
    pub fn signal(&mut self, id: u64, signal: Signal) -> io::Result<()> {
        self.process(id)?.signal(signal)
    }

    /// kill -9.
    pub fn kill(&mut self, id: u64) -> io::Result<()> {
        self.process(id)?.kill()?;
        self.node_mut(id).process = None;
        Ok(())
    }

    /// kill -9 of all running nodes, as close together as possible.
    pub fn kill_all(&mut self) -> io::Result<()> {
        for node in self.nodes.values_mut() {
            if let Some(process) = &mut node.process {
                process.signal(Signal::KILL)?;
            }
        }
        self.nodes.values_mut().try_for_each(|node| match node.process.take() {
            Some(mut process) => process.kill().map(|_| ()),
            None => Ok(()),
        })
    }

    /// Sends SIGTERM to a node and returns its exit status.
    pub fn terminate(&mut self, id: u64, limit: Duration) -> io::Result<ExitStatus> {
        let process = self.process(id)?;
        process.signal(Signal::TERM)?;
        let status = process.wait(limit)?;
        self.node_mut(id).process = None;
        Ok(status)
    }

    /// Waits for a node that ends by itself, and returns its exit status.
    pub fn wait_exit(&mut self, id: u64, limit: Duration) -> io::Result<ExitStatus> {
        let status = self.process(id)?.wait(limit)?;
        self.node_mut(id).process = None;
        Ok(status)
    }

    /// Waits until every running node reports that it is ready, and all of them know one leader per
    /// shard.
    pub fn wait_ready(&mut self, limit: Duration) -> io::Result<()> {
        let running: Vec<u64> = self
            .nodes
            .iter()
            .filter(|(_, node)| node.process.is_some())
            .map(|(id, _)| *id)
            .collect();
        let deadline = Deadline::after(limit);
        for id in running.iter().copied() {
            loop {
                if self.is_ready(id) {
                    break;
                }
                // This node may be waiting for one that has ended.
                for other in &running {
                    if let Some(status) = self.process(*other)?.try_wait()? {
                        return Err(self.failed(*other, &format!("ended with {status}")));
                    }
                }
                if deadline.passed() {
                    return Err(self.failed(id, &format!("was not ready within {limit:?}")));
                }
                std::thread::sleep(POLL);
            }
        }
        for shard in 0..self.spec.shards {
            self.wait_leader(shard, deadline.left().max(Duration::from_secs(1)))?;
        }
        Ok(())
    }

    fn failed(&mut self, id: u64, what: &str) -> io::Error {
        self.keep = true;
        let log = self.log(id);
        let tail: Vec<&str> = log.lines().rev().take(20).collect();
        let tail: Vec<&str> = tail.into_iter().rev().collect();
        io::Error::other(format!("node {id} {what}; its log ends:\n{}", tail.join("\n")))
    }

    fn log_path(&self, id: u64) -> PathBuf {
        self.path.join(format!("node{id}.log"))
    }

    /// Opens a node's log for appending.
    pub fn open_log(&self, id: u64) -> io::Result<File> {
        OpenOptions::new().create(true).append(true).open(self.log_path(id))
    }

    fn process(&mut self, id: u64) -> io::Result<&mut Process> {
        let none = || io::Error::other(format!("node {id} does not run"));
        self.node_mut(id).process.as_mut().ok_or_else(none)
    }
}
