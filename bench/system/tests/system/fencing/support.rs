//! Clients that are paused while they hold locks, and the systems that the recipes write to.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::ports;
use leasehold_harness::process::Process;
pub(crate) use leasehold_harness::skip::installed as are_installed;
use rustix::process::Signal;
use serde_json::json;

use crate::fencing::page::{self, recipes};
use leasehold_harness::pipe::Pipe;

/// Starts a cluster of one node, which is enough for a recipe.
pub(crate) fn cluster() -> Cluster {
    Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster")
}

/// Returns unused addresses of this machine.
pub(crate) fn addresses<const N: usize>() -> [SocketAddr; N] {
    let mut taken = Vec::new();
    [(); N].map(|()| ports::free(&mut taken).expect("a port"))
}

/// Starts a server in the background, and waits until it accepts connections.
pub(crate) fn serve(mut command: Command, addr: SocketAddr) -> Process {
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let server = Process::spawn(command).expect("it starts");
    let connects = || TcpStream::connect_timeout(&addr, Duration::from_secs(1)).is_ok();
    until("the server listens", connects);
    server
}

/// Starts a Redis server that stores nothing on disk.
pub(crate) fn redis() -> (Process, SocketAddr) {
    let [addr] = addresses();
    let mut server = Command::new("redis-server");
    server.args(["--save", "", "--bind", "127.0.0.1", "--port", &addr.port().to_string()]);
    (serve(server, addr), addr)
}

/// A client that holds locks and is stopped: after its TTL others get them, and it knows nothing.
pub(crate) struct PausedWriter {
    pipe: Pipe,
    tokens: Vec<u64>,
}

impl PausedWriter {
    /// Acquires the locks of these keys, then stops the client.
    pub(crate) fn start(cluster: &Cluster, keys: &[String]) -> Self {
        let nodes: Vec<u64> = cluster.ids().collect();
        let mut pipe = Pipe::with_options(cluster, &nodes, &["--ttl", "3s"]);
        let tokens = acquire(&mut pipe, keys);
        pipe.signal(Signal::STOP);
        Self { pipe, tokens }
    }

    /// The tokens with which it would write.
    pub(crate) fn tokens(&self) -> &[u64] {
        &self.tokens
    }

    /// Lets the client go on.
    pub(crate) fn wake(&mut self) {
        self.pipe.signal(Signal::CONT);
    }
}

/// Acquires the locks of these keys as soon as they are free.
pub(crate) fn acquire(pipe: &mut Pipe, keys: &[String]) -> Vec<u64> {
    let request = |key| json!({"op": "acquire", "key": key});
    let requests: Vec<u64> = keys.iter().map(|key| pipe.send(request(key))).collect();
    let token = |id| {
        let reply = pipe.reply(id);
        reply["token"].as_u64().unwrap_or_else(|| panic!("not granted: {reply}"))
    };
    requests.into_iter().map(token).collect()
}

/// A command of the documents, `leasehold lock KEY -- COMMAND`, and where it runs.
#[derive(Clone)]
pub(crate) struct Recipe {
    text: String,
    settings: Vec<(String, String)>,
}

impl Recipe {
    pub(crate) fn new(text: String) -> Self {
        Self { text, settings: Vec::new() }
    }

    /// Returns the command of a section of `docs/fencing/README.md`.
    pub(crate) fn of(heading: &str) -> Self {
        Self::new(page::command(page::FENCING, heading))
    }

    /// Changes an address or a path of the document into one of the test.
    pub(crate) fn with(mut self, theirs: &str, ours: &str) -> Self {
        assert!(self.text.contains(theirs), "no {theirs} in {}", self.text);
        self.text = self.text.replace(theirs, ours);
        self
    }

    /// Sets an environment variable.
    pub(crate) fn setting(mut self, name: &str, value: &str) -> Self {
        self.settings.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs it as it stands in the document: under the lock, as soon as that is free.
    pub(crate) fn run(&self, cluster: &Cluster) -> Output {
        self.shell(cluster, &self.text).run()
    }

    /// Runs only the command, as a client that still believes to hold the lock.
    fn run_late(&self, cluster: &Cluster, token: u64) -> Output {
        let (_, command) = self.text.split_once(" -- ").expect("a command");
        let mut shell = self.shell(cluster, command);
        let token = token.to_string();
        shell.env("LEASEHOLD_TOKEN", &token).env("LEASEHOLD_FLOOR", &token).run()
    }

    fn shell(&self, cluster: &Cluster, text: &str) -> Command {
        let leasehold = cluster.command_line().expect("built");
        let path = std::env::var_os("PATH").unwrap_or_default();
        let own = Path::new(leasehold.get_program()).parent().expect("a directory").to_owned();
        let path = std::env::join_paths([own].into_iter().chain(std::env::split_paths(&path)));
        let mut shell = Command::new("bash");
        shell.args(["-c", text]).current_dir(recipes());
        shell.envs(leasehold.get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell.env("PATH", path.expect("no colons")).envs(self.settings.iter().cloned());
        shell
    }

    /// Runs it under a real lock, and then as a holder before that, who must be refused with these
    /// words. Returns the output of the first run.
    pub(crate) fn fences(&self, cluster: &Cluster, refusal: &str) -> String {
        let present = self.run(cluster);
        assert!(present.status.success(), "the present holder: {}", present.text());
        let late = self.run_late(cluster, 1);
        assert!(!late.status.success() && late.text().contains(refusal), "{}", late.text());
        present.text()
    }
}
