//! What the calls cost that ask no node; `bench interfaces` times the others. First kept locks, in the C and
//! the Rust library: a use, and the time until a contender has the lock. Then the calls of a hot loop.
//!
//! `cargo build --workspace --bins --release && cargo bench -p leasehold-c`
//!
//! With `-- java`, it measures the Java library instead.

mod java;

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::Process;
use leasehold_harness::runtime::on_this_thread;

const ROUNDS: usize = 5;
/// As in `kept.c`.
const KEPT: usize = 1_000;
const PASSES: usize = 2_000;

fn output(command: &mut Command) -> String {
    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("it prints text")
}

/// A running program of the benchmark.
struct Program {
    process: Process,
    output: BufReader<ChildStdout>,
}

impl Program {
    fn start(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command).expect("it starts");
        let output = BufReader::new(process.child().stdout.take().expect("it is piped"));
        Self { process, output }
    }

    fn line(&mut self) -> String {
        (&mut self.output).lines().next().expect("it runs").expect("it prints text")
    }

    /// Has `Speed.java` make a round, and returns the time of a call in nanoseconds.
    fn round(&mut self) -> f64 {
        writeln!(self.process.child().stdin.as_ref().expect("it is piped")).expect("it runs");
        self.line().parse().expect("a number")
    }
}

/// The Rust twin of `kept.c`.
async fn kept_in_rust(cluster: &Cluster) -> Result<(u64, u64), leasehold::Error> {
    let (client, other) = (cluster.client().await, cluster.client().await);
    let ttl = Duration::from_mins(1);
    let (holder, contender) = (client.session(ttl)?, other.session(ttl)?);
    let mut guards = Vec::new();
    for n in 0..KEPT {
        guards.push(holder.lock(format!("kept/{n}")).await?);
        assert!(!guards[n].is_wanted());
    }

    let before = now_ns();
    for guard in guards.iter().cycle().take(PASSES * KEPT) {
        assert!(!guard.is_wanted() && !guard.remaining().is_zero() && guard.token().0 != 0);
    }
    let use_ns = (now_ns() - before) / (PASSES * KEPT) as u64;

    let (mut took_ns, mut taken) = (Vec::new(), Vec::new());
    for guard in guards {
        let before = now_ns();
        let next = contender.lock(guard.key()).begin();
        guard.wanted().await?;
        drop(guard);
        taken.push(next.await?);
        took_ns.push(now_ns() - before);
    }
    client.close().await?;
    other.close().await?;
    took_ns.sort_unstable();
    Ok((use_ns, took_ns[KEPT / 2]))
}

fn kept_locks(cluster: &Cluster, root: &Path) {
    println!("round      C use   Rust use  C contender  Rust contender");
    for round in 1..=ROUNDS {
        let mut c = Command::new(root.join("kept"));
        let c = output(c.env("LD_LIBRARY_PATH", root.join("lib")).arg(cluster.endpoint_list()));
        let (c_use, c_ns) = c.trim().split_once(' ').expect("two numbers");
        let (rust_use, rust_ns) =
            on_this_thread().block_on(kept_in_rust(cluster)).expect("it answers");
        let (c_us, rust_us) = (c_ns.parse::<u64>().expect("a number") / 1000, rust_ns / 1000);
        println!("{round:>5}  {c_use:>6} ns  {rust_use:>6} ns  {c_us:>8} us  {rust_us:>11} us");
    }
}

fn main() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join("speed");
    let mut make = Command::new("make");
    make.arg("-C").arg(package).args(["install", "PREFIX=/"]).env_remove("MAKEFLAGS");
    output(make.arg(format!("DESTDIR={}", root.display())));
    for name in ["kept", "hot"] {
        let mut cc = Command::new("cc");
        cc.args(["-O2", "-std=c23", "-D_GNU_SOURCE", "-pthread", "-o"]).arg(root.join(name));
        cc.arg(package.join(format!("benches/{name}.c"))).arg("-I").arg(root.join("include"));
        output(cc.arg("-L").arg(root.join("lib")).arg("-lleasehold"));
    }

    let cluster = Cluster::start(Spec::with_default_timings()).expect("it starts");
    if std::env::args().any(|argument| argument == "java") {
        return java::measure(&cluster, package, &root);
    }
    kept_locks(&cluster, &root);
    println!("\nin ns: remaining_ns, progress, wanted, empty dispatch, release p50 and p99.9");
    for _ in 0..ROUNDS {
        let mut c = Command::new(root.join("hot"));
        print!(
            "{}",
            output(c.env("LD_LIBRARY_PATH", root.join("lib")).arg(cluster.endpoint_list()))
        );
    }
}
