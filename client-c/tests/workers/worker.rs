//! A worker of a group in Rust. See `tests/library/groups.rs`.

use std::error::Error;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::Client;
use leasehold::group::Partition;
use leasehold_harness::clock::now_ns;
use tokio::signal::unix::{SignalKind, signal};

type Store = Arc<Mutex<BufReader<TcpStream>>>;

fn ask(store: &Store, line: &str) -> Option<u64> {
    let (mut store, mut answer) = (store.lock().expect("sound"), String::new());
    store.get_mut().write_all(line.as_bytes()).expect("the store listens");
    store.read_line(&mut answer).expect("the store answers");
    answer.trim().parse().ok()
}

async fn work(partition: Partition, store: Store) -> Result<(), leasehold::Error> {
    let hold = format!("{} {}", partition.number(), partition.token().0);
    let mut next = ask(&store, &format!("take {hold}\n"));
    while let Some(record) = next.filter(|_| !partition.is_stopping()) {
        let (now, left) = (now_ns(), partition.remaining().as_nanos());
        next = ask(&store, &format!("put {hold} {record} {now} {left}\n"));
        let _ = tokio::time::timeout(Duration::from_millis(200), partition.stopping()).await;
    }
    ask(&store, &format!("done {hold} {}\n", now_ns()));
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let mut terminate = signal(SignalKind::terminate())?;
    let store = TcpStream::connect(("127.0.0.1", arguments[2].parse()?))?;
    let store = Arc::new(Mutex::new(BufReader::new(store)));
    let group = Client::connect(&arguments[1]).await?.group("stream", 256);
    let (group, stop) =
        (group.ttl(Duration::from_secs(3)), async { terminate.recv().await.unwrap_or(()) });
    Ok(group.run_until(stop, |partition| work(partition, Arc::clone(&store))).await?)
}
