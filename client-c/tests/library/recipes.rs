//! The pages in `docs/recipes`. The hot standby and the stream consumer are built and run as their
//! pages say. The jobs quote files that have their own tests. `server/deploy/tests` runs their
//! units and manifests.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::documents::{self, Block, Document};
use leasehold_harness::process::{POLL, Process, beside_others, binary};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{command, installed, is_installed, lib_dir, package_dir, run};

/// The sections of `docs/recipes/jobs.md` that quote a file.
const QUOTED: [(&str, &str); 4] = [
    ("Retry on another machine", "docs/recipes/nightly.sh"),
    ("Limit the number of workers", "docs/recipes/worker.sh"),
    ("Run one deployment at a time", "docs/recipes/deploy.sh"),
    ("Keep a lock until somebody wants it", "client-rs/examples/accounts.rs"),
];

fn read(path: &str) -> String {
    fs::read_to_string(documents::root().join(path)).expect("the file exists")
}

/// Reads a page below `docs`.
fn document(page: &str) -> Document {
    let path = format!("docs/{page}.md");
    Document { text: read(&path), path }
}

fn runnable(document: &Document) -> Vec<Block> {
    let blocks = document.blocks().into_iter();
    blocks.filter(|block| block.not_run.is_none() && block.language != "text").collect()
}

/// Returns the runnable blocks of a page.
fn blocks(page: &str) -> Vec<Block> {
    runnable(&document(page))
}

/// Returns the runnable blocks of a section.
fn section(page: &str, heading: &str) -> Vec<Block> {
    let section = document(page).section(heading);
    runnable(&section.unwrap_or_else(|| panic!("no {heading:?} in {page}")))
}

fn standby() -> [Block; 3] {
    section("recipes/hot-standby", "Write a minimal standby in C").try_into().expect("3 blocks")
}

fn consumer() -> [Block; 2] {
    section("recipes/streams", "Share a stream among workers").try_into().expect("2 blocks")
}

/// Returns a page's command, in the environment of a user who has installed everything.
fn shell(block: &Block, cluster: &Cluster) -> Command {
    let leasehold = binary("leasehold").expect("it is built");
    let programs = leasehold.parent().expect("a directory").display();
    let line = block.text.replace("127.0.0.1:7400", &cluster.endpoint_list());
    let mut shell = command(Path::new("sh"));
    shell.arg("-c").arg(format!("exec {line}")).current_dir(cluster.path());
    shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").expect("it is set")));
    shell.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
    shell.env("PKG_CONFIG_LIBDIR", lib_dir().join("pkgconfig"));
    shell.env("PKG_CONFIG_SYSROOT_DIR", installed());
    shell.env("PYTHONPATH", package_dir().join("python")).env("PYTHONDONTWRITEBYTECODE", "1");
    shell
}

fn wait_for<T>(what: &str, probe: impl Fn() -> Option<T>) -> T {
    let deadline = Deadline::after(PATIENCE);
    loop {
        if let Some(found) = probe() {
            return found;
        }
        assert!(!deadline.passed(), "timed out waiting for {what:?}");
        std::thread::sleep(POLL);
    }
}

/// A running command and its output.
struct Terminal {
    process: Process,
    log: PathBuf,
}

impl Terminal {
    fn start(name: &str, block: &Block, cluster: &Cluster) -> Self {
        let log = cluster.path().join(name);
        let file = File::create(&log).expect("writable");
        let mut shell = shell(block, cluster);
        shell.stderr(file.try_clone().expect("a descriptor")).stdout(file);
        Self { process: Process::spawn(shell).expect("it starts"), log }
    }

    /// Waits until `count` lines contain `text`, and returns the numbers in the last of them.
    fn printed(&self, text: &str, count: usize) -> Vec<u64> {
        wait_for(text, || {
            let log = fs::read_to_string(&self.log).expect("readable");
            let line = log.lines().filter(|line| line.contains(text)).nth(count - 1)?;
            Some(line.split(' ').filter_map(|word| word.parse().ok()).collect())
        })
    }

    /// Signals the standby program, but not its process guard.
    fn signal_standby(&self, signal: Signal) {
        let pid = i32::try_from(self.printed("stands by", 1)[0]).ok().and_then(Pid::from_raw);
        kill_process(pid.expect("a process id"), signal).expect("it runs");
    }
}

impl Drop for Terminal {
    /// Unlike SIGKILL, SIGTERM is forwarded by a process guard.
    fn drop(&mut self) {
        let ended = self.process.signal(Signal::TERM).and_then(|()| self.process.wait(PATIENCE));
        println!("{ended:?}\n{}", fs::read_to_string(&self.log).unwrap_or_default());
    }
}

#[test]
fn the_recipes_have_no_untested_block() {
    let jobs = blocks("recipes/jobs");
    let programs = jobs.iter().filter(|block| !["ini", "yaml"].contains(&block.language.as_str()));
    assert_eq!(programs.count(), QUOTED.len());
    assert_eq!(blocks("recipes/hot-standby").len(), standby().len());
    assert_eq!(blocks("recipes/streams").len(), consumer().len());
}

#[test]
fn pages_quote_tested_files() {
    for (heading, file) in QUOTED {
        let found = section("recipes/jobs", heading);
        assert_eq!(found.len(), 1, "{heading}");
        assert!(read(file).contains(&found[0].text), "{} differs from {file}", found[0].place);
    }
    let quoted = blocks("use/low-latency");
    for (block, file) in [(0, "client-c/examples/pinned.c"), (2, "client-rs/examples/glommio.rs")] {
        assert!(read(file).contains(&quoted[block].text), "the page differs from {file}");
    }
    // The crate's README is a doctest.
    assert!(read("client-rs/README.md").contains(&blocks("use/rust")[0].text));
}

#[test]
#[ignore = "slow"]
fn slow_the_standby_takes_over_after_a_crash_and_a_pause() {
    if !is_installed("pkg-config") {
        return;
    }
    let [source, compile, start] = &standby();
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default()).expect("it starts");
    fs::write(cluster.path().join("standby.c"), &source.text).expect("writable");
    run(&mut shell(compile, &cluster));
    let token = |terminal: &Terminal| terminal.printed("sends an order", 1)[1];

    let first = Terminal::start("first", start, &cluster);
    let first_token = token(&first);
    let second = Terminal::start("second", start, &cluster);
    first.signal_standby(Signal::KILL);
    assert!(token(&second) > first_token);

    let third = Terminal::start("third", start, &cluster);
    second.signal_standby(Signal::STOP);
    let third_token = token(&third);
    second.signal_standby(Signal::CONT);
    assert!(third_token > token(&second));
    second.printed("stands by", 2);
}

#[test]
#[ignore = "external"]
fn slow_python_consumers_store_each_record_once() {
    if !is_installed("python3") {
        return;
    }
    let [source, start] = &consumer();
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default()).expect("it starts");
    fs::write(cluster.path().join("consumer.py"), &source.text).expect("writable");
    let query = |sql: &str| -> u64 {
        let program = "import sqlite3, sys\n\
            print(*sqlite3.connect('orders.db', timeout=60).execute(sys.argv[1]).fetchone())";
        let mut python = Command::new("python3");
        let output = run(python.args(["-c", program, sql]).current_dir(cluster.path()));
        String::from_utf8_lossy(&output.stdout).trim().parse().expect("a number")
    };
    let wait_for_progress = || {
        let slowest = || query("SELECT min(next) FROM checkpoints");
        let before = slowest();
        wait_for("new results", || (slowest() > before).then_some(()));
    };

    let mut first = Terminal::start("first", start, &cluster);
    first.printed("starts at", 4);
    wait_for_progress();
    let mut second = Terminal::start("second", start, &cluster);
    assert!(second.printed("starts at", 2)[1] > 0, "the checkpoint was ignored");
    first.process.kill().expect("it runs");
    second.printed("starts at", 4);
    wait_for_progress();
    second.process.signal(Signal::INT).expect("it runs");
    assert!(second.process.wait(PATIENCE).expect("it ends").success());

    let consumed = query("SELECT sum(next) FROM checkpoints");
    assert_eq!(query("SELECT count(*) FROM results"), consumed);
    assert_eq!(query("SELECT count(DISTINCT part || ' ' || record) FROM results"), consumed);
}
