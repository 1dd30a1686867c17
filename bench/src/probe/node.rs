//! The probe's nodes: a leader, which clients ask, and its followers.
//!
//! What travels has no structure: a request is `REQUEST_LEN` bytes, its answer `ANSWER_LEN`, and a
//! follower acknowledges with the number of bytes that it has made durable since the start.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;

use rustix::event::{PollFd, PollFlags, epoll, poll};
use rustix::fd::OwnedFd;

use super::log::Log;
use super::pipeline::{self, Source};
use super::{ANSWER_LEN, REQUEST_LEN, connect};

/// Maximum number of bytes read from one socket at a time.
const READ_LEN: usize = 64 * 1024;
/// Maximum number of sockets served between two syncs; the others wait for the next one.
const EVENTS_MAX: usize = 1024;
/// The listening socket's number; clients have the numbers from 0 on.
const LISTENER: u64 = u64::MAX;

/// The settings of a node.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The address on which it listens.
    #[arg(long)]
    pub listen: SocketAddr,
    /// The path of its log.
    #[arg(long)]
    pub log: PathBuf,
    /// The followers of a leader.
    #[arg(long = "follower")]
    pub followers: Vec<SocketAddr>,
    /// Whether it follows a leader.
    #[arg(long)]
    pub follows: bool,
}

/// Runs a node until it is killed.
pub fn run(options: &Options) -> io::Result<()> {
    let log = Log::create(&options.log)?;
    let listener = TcpListener::bind(options.listen)?;
    if options.follows {
        return follow(&listener, log);
    }
    let followers = options.followers.iter().map(|addr| connect(*addr).map(Arc::new));
    let followers: Vec<_> = followers.collect::<io::Result<_>>()?;
    let mut acknowledgements = Acknowledgements { followers: followers.clone(), durable: 0 };
    let answer = move |batch: Requests| {
        // With the leader, one follower is a majority of three.
        acknowledgements.wait_for(batch.end)?;
        for (client, requests) in batch.by_client {
            // A closed connection is noticed at the next read.
            let _ = (&*client).write_all(&vec![0; requests * ANSWER_LEN]);
        }
        Ok(())
    };
    Err(pipeline::run(log, Clients::new(listener, followers)?, answer))
}

/// Appends and syncs everything that arrives, and reports its length.
fn follow(listener: &TcpListener, log: Log) -> io::Result<()> {
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    let leader = Leader { stream: stream.try_clone()?, buffer: vec![0; READ_LEN], received: 0 };
    let error = pipeline::run(log, leader, move |end| stream.write_all(&end.to_le_bytes()));
    let has_leader_ended =
        matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe);
    if has_leader_ended { Ok(()) } else { Err(error) }
}

/// The leader as a follower sees it.
struct Leader {
    stream: TcpStream,
    buffer: Vec<u8>,
    received: u64,
}

impl Source for Leader {
    /// The number of bytes since the start.
    type Batch = u64;

    fn take(&mut self, bytes: &mut Vec<u8>) -> io::Result<u64> {
        let Ok(len @ 1..) = self.stream.read(&mut self.buffer) else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        bytes.extend_from_slice(&self.buffer[..len]);
        self.received += len as u64;
        Ok(self.received)
    }
}

/// What the followers have reported to their leader.
struct Acknowledgements {
    followers: Vec<Arc<TcpStream>>,
    /// The most bytes that any of them has made durable.
    durable: u64,
}

impl Acknowledgements {
    fn wait_for(&mut self, end: u64) -> io::Result<()> {
        while self.durable < end {
            let readable = |follower| PollFd::new(follower, PollFlags::IN);
            let mut polled: Vec<PollFd<'_>> = self.followers.iter().map(readable).collect();
            poll(&mut polled, None)?;
            for (follower, fd) in self.followers.iter().zip(&polled) {
                if !fd.revents().is_empty() {
                    let mut durable = [0; 8];
                    (&**follower).read_exact(&mut durable)?;
                    self.durable = self.durable.max(u64::from_le_bytes(durable));
                }
            }
        }
        Ok(())
    }
}

struct Client {
    stream: Arc<TcpStream>,
    /// Number of bytes of a request that has not arrived completely.
    partial: usize,
}

/// The requests that share a sync.
struct Requests {
    by_client: Vec<(Arc<TcpStream>, usize)>,
    /// The number of bytes that the followers were sent since the start, including these.
    end: u64,
}

/// The leader's clients, whose requests it passes on to its followers.
struct Clients {
    listener: TcpListener,
    epoll: OwnedFd,
    by_number: BTreeMap<u64, Client>,
    accepted: u64,
    buffer: Vec<u8>,
    followers: Vec<Arc<TcpStream>>,
    sent: u64,
}

impl Clients {
    fn new(listener: TcpListener, followers: Vec<Arc<TcpStream>>) -> io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        epoll::add(&epoll, &listener, epoll::EventData::new_u64(LISTENER), epoll::EventFlags::IN)?;
        Ok(Self {
            listener,
            epoll,
            by_number: BTreeMap::new(),
            accepted: 0,
            buffer: vec![0; READ_LEN],
            followers,
            sent: 0,
        })
    }

    fn accept(&mut self) -> io::Result<()> {
        let (stream, _) = self.listener.accept()?;
        stream.set_nodelay(true)?;
        let number = epoll::EventData::new_u64(self.accepted);
        epoll::add(&self.epoll, &stream, number, epoll::EventFlags::IN)?;
        self.by_number.insert(self.accepted, Client { stream: Arc::new(stream), partial: 0 });
        self.accepted += 1;
        Ok(())
    }

    /// Adds what a client has sent to `bytes`. Returns the client and its number of whole requests.
    fn read(
        &mut self,
        number: u64,
        bytes: &mut Vec<u8>,
    ) -> io::Result<Option<(Arc<TcpStream>, usize)>> {
        let client = self.by_number.get_mut(&number).expect("closed ones have no events");
        let Ok(len @ 1..) = (&*client.stream).read(&mut self.buffer) else {
            // An earlier batch may keep the socket open.
            epoll::delete(&self.epoll, &client.stream)?;
            self.by_number.remove(&number);
            return Ok(None);
        };
        bytes.extend_from_slice(&self.buffer[..len]);
        let unanswered = client.partial + len;
        client.partial = unanswered % REQUEST_LEN;
        Ok(Some((Arc::clone(&client.stream), unanswered / REQUEST_LEN)))
    }
}

impl Source for Clients {
    type Batch = Requests;

    fn take(&mut self, bytes: &mut Vec<u8>) -> io::Result<Requests> {
        let mut by_client = Vec::new();
        while bytes.is_empty() {
            let mut room = [MaybeUninit::uninit(); EVENTS_MAX];
            let (events, _) = epoll::wait(&self.epoll, &mut room, None)?;
            for event in events {
                match event.data.u64() {
                    LISTENER => self.accept()?,
                    number => by_client.extend(self.read(number, bytes)?),
                }
            }
        }
        // The followers sync at the same time as the leader.
        for follower in &self.followers {
            (&**follower).write_all(bytes)?;
        }
        self.sent += bytes.len() as u64;
        Ok(Requests { by_client, end: self.sent })
    }
}
