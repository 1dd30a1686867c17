//! What the C library costs: an acquire through it and through the Rust library, in alternating
//! rounds against one cluster, and the time of `leasehold_remaining_ns`.
//!
//! `cargo build --workspace --bins --release && cargo bench -p leasehold-c`

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, Spec};

const ROUNDS: usize = 5;
const ACQUIRES: usize = 2_000;

fn output(command: &mut Command) -> String {
    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("it prints text")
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

fn main() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join("speed");
    let mut make = Command::new("make");
    make.arg("-C").arg(package).args(["install", "PREFIX=/"]).env_remove("MAKEFLAGS");
    output(make.arg(format!("DESTDIR={}", root.display())));
    let program = root.join("speed");
    let mut cc = Command::new("cc");
    cc.args(["-O2", "-std=c11", "-D_GNU_SOURCE", "-o"]).arg(&program);
    cc.arg(package.join("benches/speed.c")).arg("-I").arg(root.join("include"));
    output(cc.arg("-L").arg(root.join("lib")).arg("-lleasehold"));

    let cluster = Cluster::start(Spec::with_default_timings()).expect("it starts");
    println!("round  C acquire  Rust acquire  ratio  remaining_ns");
    for round in 1..=ROUNDS {
        let mut c = Command::new(&program);
        c.env("LD_LIBRARY_PATH", root.join("lib")).arg(cluster.endpoint_list());
        let c = output(c.arg(ACQUIRES.to_string()));
        let (c_ns, look_ns) = c.trim().split_once(' ').expect("two numbers");
        let c_us = c_ns.parse::<f64>().expect("a number") / 1e3;
        let rust_us = through_rust(&cluster.endpoint_list()) as f64 / 1e3;
        let ratio = c_us / rust_us;
        println!("{round:>5}  {c_us:>6.0} us  {rust_us:>9.0} us  {ratio:>5.2}  {look_ns:>9} ns");
    }
}
