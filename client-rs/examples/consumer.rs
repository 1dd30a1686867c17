//! Consumes a stream in one process at a time, and records each result exactly once.
//!
//! `cargo run --example consumer -- 127.0.0.1:7400 /tmp/consumer`
//!
//! Start it several times. One process leads and consumes; the others stand by. When the leader is
//! killed, the next one continues where it stopped, after the leader's lease has ended. On SIGTERM
//! the leader hands over at once.
//!
//! A lock alone cannot give "exactly once": a leader that was paused may wake up, not know yet that
//! it was replaced, and write. So the store keeps the token of the last write, and refuses a lower
//! one; and a result and the position in the stream are written together.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold::{Client, ErrorKind, Token};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let endpoints = arguments.next().unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let dir = PathBuf::from(arguments.next().unwrap_or_else(|| "/tmp/consumer".to_owned()));
    let stream = make_stream(&dir)?;
    let mut terminate = signal(SignalKind::terminate())?;

    let client = Client::connect(&endpoints).await?;
    let session = client.session(Duration::from_secs(2))?;
    let election = client.election("consumers/example");
    loop {
        println!("standing by");
        let name = std::process::id().to_string();
        let campaign = election.campaign(&session, name).patient();
        let leading = campaign.run(|token| consume(token, &stream, &dir));
        tokio::select! {
            ended = leading => match ended {
                // Another process leads now. Stand by again.
                Err(error) if error.kind() == ErrorKind::Lost => println!("stopped: {error}"),
                ended => ended??,
            },
            _ = terminate.recv() => break,
        }
    }
    // The select dropped the work, and with it the leadership. This waits until the cluster has
    // confirmed that, so that the next process leads before this one ends.
    client.close().await?;
    println!("handed over");
    Ok(())
}

/// Consumes the stream from where the last leader stopped, until it is stopped itself.
async fn consume(token: Token, stream: &Path, dir: &Path) -> io::Result<()> {
    let mut store = Store::open(dir)?;
    let mut position = store.take_over(token)?;
    println!("leading under token {token} from position {position}");
    let mut records = BufReader::new(File::open(stream)?);
    records.seek(SeekFrom::Start(position))?;
    loop {
        let mut record = String::new();
        position += records.read_line(&mut record)? as u64;
        // Stands for the work. It is also where the work is stopped when the leadership is lost.
        tokio::time::sleep(Duration::from_millis(2)).await;
        if !record.is_empty() {
            store.write(token, position, &record.trim_end().to_uppercase())?;
        }
    }
}

/// Stands for a database: a directory with a numbered file for each result, which has the leader's
/// token, the position in the stream after the record, and the result. Only one process can create
/// the next file, so two leaders never write side by side, and a paused one blocks nobody. In SQL it
/// would be one transaction: `UPDATE progress SET token = $1, position = $2 WHERE token <= $1`, and
/// the `INSERT` of the result.
struct Store {
    dir: PathBuf,
    /// The number of the next file, and what the last one has.
    next: u64,
    token: Token,
    position: u64,
}

impl Store {
    fn open(dir: &Path) -> io::Result<Self> {
        let dir = dir.join("store");
        fs::create_dir_all(&dir)?;
        Ok(Self { dir, next: 0, token: Token(0), position: 0 })
    }

    /// Returns the position to continue from. From now on, older leaders are refused.
    fn take_over(&mut self, token: Token) -> io::Result<u64> {
        self.append(token, None, "(a new leader)")?;
        Ok(self.position)
    }

    fn write(&mut self, token: Token, position: u64, result: &str) -> io::Result<()> {
        self.append(token, Some(position), result)
    }

    /// `None` keeps the position.
    fn append(&mut self, token: Token, position: Option<u64>, result: &str) -> io::Result<()> {
        let draft = self.dir.join(format!("draft-{}", std::process::id()));
        loop {
            self.read_new()?;
            if token < self.token {
                let last = self.token;
                return Err(io::Error::other(format!("{token} is refused: {last} has written")));
            }
            let position = position.unwrap_or(self.position);
            fs::write(&draft, format!("{token} {position} {result}"))?;
            let file = self.dir.join(self.next.to_string());
            match renameat_with(CWD, &draft, CWD, file, RenameFlags::NOREPLACE) {
                Err(Errno::EXIST) => {} // Another process was faster.
                created => return Ok(created?),
            }
        }
    }

    /// Reads what was written since the last call.
    fn read_new(&mut self) -> io::Result<()> {
        while let Some(text) = read_if_exists(&self.dir.join(self.next.to_string()))? {
            let mut numbers = text.split(' ').map_while(|field| field.parse().ok());
            self.token = Token(numbers.next().unwrap_or(0));
            self.position = numbers.next().unwrap_or(0);
            self.next += 1;
        }
        Ok(())
    }
}

fn read_if_exists(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    }
}

/// Makes the stream, unless another process has made it: a file to which records are appended.
fn make_stream(dir: &Path) -> io::Result<PathBuf> {
    let (stream, draft) = (dir.join("stream"), dir.join(format!("draft-{}", std::process::id())));
    fs::create_dir_all(dir)?;
    if !stream.exists() {
        let records: Vec<String> = (1..=1000).map(|number| format!("record {number}\n")).collect();
        fs::write(&draft, records.concat())?;
        fs::rename(draft, &stream)?;
    }
    Ok(stream)
}
