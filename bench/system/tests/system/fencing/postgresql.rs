//! The recipes for Postgres, on a server of the test's own.

use std::fs;
use std::io::{BufRead as _, BufReader, PipeReader, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::command::Printed as _;
use leasehold_harness::process::{Process, beside_others};
use leasehold_harness::skip;
use rustix::process::{Signal, geteuid};
use tempfile::TempDir;

use crate::fencing::page;
use crate::fencing::support::{PausedWriter, Recipe, acquire, cluster};
use crate::fencing::table::{self, Answer, Holder, Store};
use leasehold_harness::pipe::Pipe;

pub(crate) const LEVELS: [&str; 3] = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];
const WRITERS: usize = 200;
/// For root, who may not run Postgres.
const NOBODY: u32 = 65_534;

fn file(name: &str) -> String {
    fs::read_to_string(page::recipes().join(name)).expect("a recipe")
}

/// Returns where the server's programs are: those of Debian's newest package, or else in the `PATH`.
fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let debian = versions.map(|version| version.path().join("bin")).max();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs = debian.into_iter().chain(std::env::split_paths(&path));
    dirs.find(|dir| ["initdb", "postgres", "psql"].iter().all(|name| dir.join(name).is_file()))
}

/// Returns a command for a server that runs silently in `dir`, and not as root.
pub(crate) fn unprivileged(program: &Path, dir: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(dir).stdout(Stdio::null()).stderr(Stdio::null());
    if geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

/// A running server, which listens on a socket in its directory.
pub(crate) struct Postgres {
    server: Process,
    programs: PathBuf,
    dir: TempDir,
}

impl Postgres {
    /// Starts a server with the recipe's function. Returns `None` if it is not installed.
    pub(crate) fn start() -> Option<Self> {
        let Some(programs) = programs() else {
            skip::missing("PostgreSQL");
            return None;
        };
        let dir = tempfile::Builder::new().prefix("leasehold-").tempdir().expect("a directory");
        let command = |name: &str| unprivileged(&programs.join(name), dir.path());
        if geteuid().is_root() {
            std::os::unix::fs::chown(dir.path(), Some(NOBODY), Some(NOBODY)).expect("by root");
        }
        let mut initdb = command("initdb");
        initdb.args(["--pgdata=data", "--username=postgres", "--auth=trust", "--no-sync"]);
        let made = initdb.args(["--encoding=UTF8", "--locale=C"]).status().expect("it runs");
        assert!(made.success(), "initdb: {made}");
        let mut server = command("postgres");
        server.args(["-D", "data", "-k"]).arg(dir.path()).args(["-h", "", "-c", "fsync=off"]);
        let server = Process::spawn(server).expect("it starts");
        let postgres = Self { server, programs, dir };
        until("PostgreSQL answers", || postgres.run("SELECT 1").status.success());
        let made = postgres.run(&file("postgresql.sql"));
        assert!(made.status.success() && made.stderr.is_empty(), "{}", made.text());
        Some(postgres)
    }

    pub(crate) fn socket_dir(&self) -> &str {
        self.dir.path().to_str().expect("UTF-8")
    }

    fn psql(&self, role: &str) -> Command {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.args(["-XqtA", "-U", role, "-d", "postgres", "-h", self.socket_dir()]);
        psql.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        psql
    }

    /// Runs SQL in one connection. A statement that fails does not end it.
    fn run(&self, sql: &str) -> Output {
        let mut psql = self.psql("postgres").spawn().expect("it runs");
        let mut input = psql.stdin.take().expect("piped");
        let sql = sql.to_owned();
        let writes = std::thread::spawn(move || input.write_all(sql.as_bytes()));
        let output = psql.wait_with_output().expect("it ends");
        // If it could not connect, it has read nothing.
        let _ = writes.join().expect("no panic");
        output
    }

    /// Opens a connection that stays open.
    pub(crate) fn session(&self, role: &str) -> Session {
        self.session_at(role, 5432)
    }

    /// Opens one through another socket in the server's directory.
    pub(crate) fn session_at(&self, role: &str, port: u16) -> Session {
        let mut psql = self.psql(role);
        psql.arg(format!("--port={port}"));
        let (output, both) = std::io::pipe().expect("a pipe");
        psql.stdout(both.try_clone().expect("a descriptor")).stderr(both);
        Session { psql: psql.spawn().expect("it runs"), output: BufReader::new(output) }
    }

    /// Returns what a query gives.
    pub(crate) fn ask(&self, sql: &str) -> String {
        let output = self.run(sql);
        assert!(output.stderr.is_empty(), "{sql}: {}", output.text());
        String::from_utf8(output.stdout).expect("UTF-8").trim().to_owned()
    }
}

impl Drop for Postgres {
    /// Lets the server end by itself: killed, it would leave its files and shared memory behind.
    fn drop(&mut self) {
        let _ = self.server.signal(Signal::QUIT);
        let _ = self.server.wait(Duration::from_secs(10));
    }
}

/// One connection.
pub(crate) struct Session {
    psql: Child,
    output: BufReader<PipeReader>,
}

impl Session {
    /// Sends a line, and does not wait.
    pub(crate) fn send(&mut self, line: &str) {
        // If the server has ended the connection, the output ends too.
        let _ = writeln!(self.psql.stdin.as_mut().expect("piped"), "{line}");
    }

    /// Waits for all that was sent. Returns what it printed, as an error if a statement has failed.
    pub(crate) fn finish(&mut self) -> Result<String, String> {
        self.send("\\echo finished");
        let mut text = String::new();
        for line in self.output.by_ref().lines().map_while(Result::ok) {
            if line == "finished" {
                return if text.contains("ERROR") { Err(text) } else { Ok(text) };
            }
            text.push_str(&line);
        }
        Err(text)
    }

    pub(crate) fn run(&mut self, sql: &str) -> Result<String, String> {
        self.send(sql);
        self.finish()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.psql.kill();
        let _ = self.psql.wait();
    }
}

/// What each of these writers does with its account: once with the check, once without it.
fn writes(tokens: &[u64]) -> String {
    let write = |(id, token): (usize, &u64)| {
        let change = format!("SET writers = writers || {token}::bigint WHERE id = {id}");
        format!(
            "BEGIN; SELECT fence('accounts/{id}', {token}); UPDATE accounts {change}; COMMIT;\n\
             UPDATE unguarded {change};\n"
        )
    };
    tokens.iter().enumerate().map(write).collect()
}

/// Returns how many accounts of a table were changed by a writer after its successor.
fn harmed(postgres: &Postgres, table: &str) -> usize {
    let in_order = "ARRAY(SELECT unnest(writers) ORDER BY 1)";
    let count = postgres.ask(&format!("SELECT count(*) FROM {table} WHERE writers <> {in_order}"));
    count.parse().expect("a number")
}

#[test]
fn no_paused_writer_changes_a_row_after_its_successor() {
    let _slot = beside_others();
    let Some(postgres) = Postgres::start() else { return };
    postgres.ask(&format!(
        "CREATE TABLE accounts (id int PRIMARY KEY, writers bigint[] NOT NULL);
         INSERT INTO accounts SELECT id, '{{}}' FROM generate_series(0, {WRITERS} - 1) AS id;
         CREATE TABLE unguarded AS TABLE accounts;"
    ));
    let cluster = Cluster::start(Spec::default()).expect("a cluster");
    let keys: Vec<String> = (0..WRITERS).map(|id| format!("accounts/{id}")).collect();
    let mut paused = PausedWriter::start(&cluster, &keys);
    // These wait until the locks of the paused writers have run out.
    let mut pipe = Pipe::start(&cluster, &cluster.ids().collect::<Vec<_>>());
    let successors = acquire(&mut pipe, &keys);
    paused.wake();
    let late = paused.tokens();
    assert!(late.iter().zip(&successors).all(|(late, successor)| late < successor));

    // Both write at the same time...
    std::thread::scope(|scope| {
        for tokens in [late, &successors, late, &successors] {
            scope.spawn(|| postgres.run(&writes(tokens)));
        }
    });
    // ... and the paused ones once more, when all successors have written.
    let refused = postgres.run(&writes(late)).text().matches("is refused").count();
    assert_eq!(refused, WRITERS);
    let (guarded, unguarded) = (harmed(&postgres, "accounts"), harmed(&postgres, "unguarded"));
    println!("{WRITERS} paused writers harmed {guarded} rows with the check, {unguarded} without");
    assert_eq!(guarded, 0, "a paused writer changed a row after its successor");
    assert_eq!(unguarded, WRITERS, "INVALID: the writers would have done no harm anyway");
}

/// Accounts, and the recipes that read and change one.
struct Accounts {
    postgres: Postgres,
    read: String,
    write: String,
}

impl Accounts {
    fn start(read: &str, write: &str) -> Option<Self> {
        let postgres = Postgres::start()?;
        postgres.ask(
            "CREATE TABLE accounts (id int PRIMARY KEY, balance int, fence bigint DEFAULT 0);
             INSERT INTO accounts SELECT id, 0 FROM generate_series(0, 42) AS id;",
        );
        Some(Self { postgres, read: file(read), write: file(write) })
    }

    /// Returns what a recipe prints, with the results of its statements.
    fn run(&self, sql: &str, item: usize, Holder { token, floor }: Holder) -> Answer<String> {
        let sql = sql.replace("42", &item.to_string());
        let settings = format!("\\set QUIET off\n\\set token {token}\n\\set floor {floor}");
        let output = self.postgres.run(&format!("{settings}\n{sql}"));
        match output.text() {
            all if all.contains("has passed on") || all.contains("UPDATE 0") => Ok(None),
            all if output.stderr.is_empty() => Ok(Some(all)),
            all => Err(all),
        }
    }
}

impl Store for Accounts {
    fn read(&mut self, item: usize, holder: Holder) -> Answer<u32> {
        let Some(all) = self.run(&self.read, item, holder)? else { return Ok(None) };
        all.lines().find_map(|line| line.parse().ok()).map(Some).ok_or(all)
    }

    fn write(&mut self, item: usize, holder: Holder, value: u32) -> Answer<()> {
        let sql = self.write.replace("balance - 100", &value.to_string());
        Ok(self.run(&sql, item, holder)?.map(drop))
    }
}

#[test]
fn the_function_fences() {
    let _slot = beside_others();
    let Some(mut accounts) = Accounts::start("balance.sql", "withdraw.sql") else { return };
    table::check(&mut accounts);
    let postgres = accounts.postgres;
    let recipe = Recipe::of("PostgreSQL").setting("PGHOST", postgres.socket_dir());
    recipe.setting("PGUSER", "postgres").fences(&cluster(), "accounts/42 has passed on");
    assert_eq!(postgres.ask("SELECT balance FROM accounts WHERE id = 42"), "-100");
}

#[test]
fn a_column_fences() {
    let _slot = beside_others();
    let Some(mut accounts) = Accounts::start("one-row-read.sql", "one-row.sql") else { return };
    table::check(&mut accounts);
}

#[test]
fn readers_run_together_until_a_writer_ends_their_transactions() {
    let _slot = beside_others();
    let Some(postgres) = Postgres::start() else { return };
    for level in LEVELS {
        let fence = |token: u64, floor: u64| format!("SELECT fence('{level}', {token}, {floor});");
        let begin = |token| format!("BEGIN ISOLATION LEVEL {level}; {}", fence(token, 10));
        postgres.ask(&fence(11, 10));
        let [mut first, mut second] = [11, 12].map(|token| {
            let mut reader = postgres.session("postgres");
            assert_eq!(reader.run(&begin(token)), Ok(String::new()), "{level}");
            reader
        });
        assert_eq!(first.run("COMMIT;"), Ok(String::new()), "{level}");
        postgres.ask(&fence(13, 13));
        assert!(second.run("COMMIT;").is_err(), "{level}");
    }
}
