//! The child processes of a `dev` cluster.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::layout::{Layout, Place};
use super::{Failure, LOOK};
use crate::config::DISPOSABLE_VAR;
use crate::exit::Exit;

/// Number of checks whether children have stopped as requested, before they are killed: 10 s.
const STOP_LOOKS: u32 = 100;
/// Longest wait for a child's response.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

struct Running {
    place: Place,
    child: Child,
}

/// A child process that has exited.
pub(super) struct Ended {
    pub(super) node: u16,
    pub(super) how: String,
    pub(super) last_line: String,
}

/// The running child processes.
pub(super) struct Cluster {
    running: Vec<Running>,
}

impl Cluster {
    /// Starts every node. If one cannot be started, the nodes started before it are killed.
    pub(super) fn start(layout: &Layout) -> Result<Self, Failure> {
        let mut cluster = Self { running: Vec::new() };
        for place in &layout.nodes {
            match spawn(place) {
                Ok(child) => cluster.running.push(Running { place: place.clone(), child }),
                Err(error) => {
                    cluster.kill();
                    return Err((Exit::ChildFailed, format!("node {}: {error}", place.node)));
                }
            }
        }
        Ok(cluster)
    }

    /// Returns whether every node reports that it is ready.
    pub(super) fn all_ready(&self) -> bool {
        self.running.iter().all(|running| is_ready(running.place.admin))
    }

    /// Returns the children that have exited since the last call.
    pub(super) fn ended(&mut self) -> Vec<Ended> {
        let mut ended = Vec::new();
        self.running.retain_mut(|running| match running.child.try_wait() {
            Ok(None) => true,
            Ok(Some(status)) => {
                ended.push(report(&running.place, status));
                false
            }
            // `try_wait` fails only for a process that is not a child of this one.
            Err(error) => panic!("node {}: {error}", running.place.node),
        });
        ended
    }

    /// Returns whether no child is running.
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Returns the ids of the running children.
    pub(super) fn pids(&self) -> impl Iterator<Item = Pid> {
        self.running.iter().map(|running| Pid::from_child(&running.child))
    }

    /// Asks every child to stop, waits, and kills those that do not exit in time.
    pub(super) fn stop(&mut self) {
        for pid in self.pids() {
            // A child that has just exited needs no signal. A paused one must run to handle it.
            let _ = kill_process(pid, Signal::TERM);
            let _ = kill_process(pid, Signal::CONT);
        }
        for _ in 0..STOP_LOOKS {
            self.ended();
            if self.is_empty() {
                return;
            }
            sleep(LOOK);
        }
        self.kill();
    }

    fn kill(&mut self) {
        for running in &mut self.running {
            leasehold_log::line(format_args!(
                "leaseholdd dev: node {} is killed",
                running.place.node
            ));
            // It may have exited meanwhile; in either case it has ended after `wait`.
            let _ = running.child.kill();
            let _ = running.child.wait();
        }
        self.running.clear();
    }
}

fn spawn(place: &Place) -> io::Result<Child> {
    let log = File::options().create(true).append(true).open(&place.log)?;
    Command::new(std::env::current_exe()?)
        .arg("start")
        .arg("--config")
        .arg(&place.config)
        .arg("--parent-pid")
        .arg(std::process::id().to_string())
        .env(DISPOSABLE_VAR, "1")
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        // Keeps the terminal's Ctrl-C from reaching the nodes: only `dev` gets it, and stops them
        // in order.
        .process_group(0)
        .spawn()
}

fn report(place: &Place, status: ExitStatus) -> Ended {
    let how = match (status.code(), status.signal()) {
        (Some(code), _) => {
            let known = Exit::ALL.iter().find(|exit| i32::from(exit.code()) == code);
            format!("exit code {code} ({})", known.map_or("unknown", |exit| exit.name()))
        }
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "unknown".to_owned(),
    };
    let log = fs::read_to_string(&place.log).unwrap_or_default();
    let last_line = log.lines().last().unwrap_or("its log is empty").to_owned();
    Ended { node: place.node, how, last_line }
}

fn is_ready(port: u16) -> bool {
    let ask = || -> io::Result<bool> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut stream = TcpStream::connect_timeout(&address, ASK_TIMEOUT)?;
        stream.set_read_timeout(Some(ASK_TIMEOUT))?;
        stream
            .write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
        let mut status = [0; 12];
        stream.read_exact(&mut status)?;
        Ok(&status == b"HTTP/1.1 200")
    };
    // A node that does not answer is not ready yet.
    ask().unwrap_or(false)
}
