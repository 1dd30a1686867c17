//! What the C library costs: an acquire through it and through the Rust library, in alternating
//! rounds against one cluster, and the time of `leasehold_remaining_ns`. Then what kept locks cost in
//! both libraries: a use, and the time until a contender has the lock. Last, the calls of a hot loop.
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
const ACQUIRES: usize = 2_000;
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

/// What `speed.c` or `Speed.java` measured in one round.
struct Round {
    acquire_us: f64,
    check_ns: f64,
}

impl Program {
    fn start(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command).expect("it starts");
        let output = BufReader::new(process.child().stdout.take().expect("it is piped"));
        Self { process, output }
    }

    fn in_c(cluster: &Cluster, root: &Path, acquires: usize) -> Self {
        let mut c = Command::new(root.join("speed"));
        c.env("LD_LIBRARY_PATH", root.join("lib"));
        c.args([cluster.endpoint_list(), acquires.to_string()]);
        Self::start(c)
    }

    fn line(&mut self) -> String {
        (&mut self.output).lines().next().expect("it runs").expect("it prints text")
    }

    fn round(&mut self) -> Round {
        writeln!(self.process.child().stdin.as_ref().expect("it is piped")).expect("it runs");
        let line = self.line();
        let (acquire_ns, check_ns) = line.split_once(' ').expect("two numbers");
        let number = |text: &str| text.parse::<f64>().expect("a number");
        Round { acquire_us: number(acquire_ns) / 1e3, check_ns: number(check_ns) }
    }
}

/// The median of an acquire through the Rust library, on a runtime with one thread.
fn through_rust(endpoints: &str) -> u64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("it starts").block_on(async {
        let client = leasehold::Client::connect(endpoints).await.expect("it answers");
        let session = client.session(Duration::from_secs(10)).expect("in range");
        let mut took_ns = Vec::with_capacity(ACQUIRES);
        for n in 0..ACQUIRES + ACQUIRES / 10 {
            let before = now_ns();
            let guard = session.lock("speed").await.expect("it is free");
            if n >= ACQUIRES / 10 {
                took_ns.push(now_ns() - before);
            }
            guard.release().await.expect("it was held");
        }
        client.close().await.expect("it answers");
        took_ns.sort_unstable();
        took_ns[ACQUIRES / 2]
    })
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
    println!("\nround      C use   Rust use  C contender  Rust contender");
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
    for name in ["speed", "kept", "hot"] {
        let mut cc = Command::new("cc");
        cc.args(["-O2", "-std=c11", "-D_GNU_SOURCE", "-pthread", "-o"]).arg(root.join(name));
        cc.arg(package.join(format!("benches/{name}.c"))).arg("-I").arg(root.join("include"));
        output(cc.arg("-L").arg(root.join("lib")).arg("-lleasehold"));
    }

    let cluster = Cluster::start(Spec::with_default_timings()).expect("it starts");
    if std::env::args().any(|argument| argument == "java") {
        return java::measure(&cluster, package, &root);
    }
    let mut c = Program::in_c(&cluster, &root, ACQUIRES);
    println!("round  C acquire  Rust acquire  ratio  remaining_ns");
    for round in 1..=ROUNDS {
        let Round { acquire_us: c_us, check_ns } = c.round();
        let rust_us = through_rust(&cluster.endpoint_list()) as f64 / 1e3;
        let ratio = c_us / rust_us;
        println!("{round:>5}  {c_us:>6.0} us  {rust_us:>9.0} us  {ratio:>5.2}  {check_ns:>9.1} ns");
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
