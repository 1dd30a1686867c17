//! The probe's clients: loops like those of `crate::load`, with requests without content.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use rustix::event::epoll;
use rustix::time::Timespec;

use super::{ANSWER_LEN, CONTENT, REQUEST_LEN, connect};
use crate::load::{Mode, Outcome, Plan, Record, time_until};
use crate::usage::Used;
use leasehold_harness::clock::now_ns;

/// Longest time without an answer; a node that takes longer is stuck.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// Most bytes that are taken from one socket at a time.
const READ_LEN: usize = 64 * 1024;

struct Connection {
    stream: TcpStream,
    /// When each unanswered request was sent, oldest first.
    sent_ns: VecDeque<u64>,
    /// Bytes of an answer that has not arrived completely.
    partial: usize,
}

impl Connection {
    fn send(&mut self, requests: usize) -> io::Result<()> {
        let now = now_ns();
        self.sent_ns.extend((0..requests).map(|_| now));
        self.stream.write_all(&vec![CONTENT; requests * REQUEST_LEN])
    }

    /// Reads answers, and sends a new request for each.
    fn readable(&mut self, buffer: &mut [u8], record: &mut Record) -> io::Result<()> {
        let len = self.stream.read(buffer)?;
        if len == 0 {
            return Err(io::Error::other("the probe's leader closed a connection"));
        }
        let now = now_ns();
        let answers = (self.partial + len) / ANSWER_LEN;
        self.partial = (self.partial + len) % ANSWER_LEN;
        for sent_ns in self.sent_ns.drain(..answers).filter(|sent| *sent >= record.from_ns) {
            record.acquire.record(now - sent_ns);
        }
        self.send(answers)
    }
}

/// Runs an open loop. As in a cycle, a second request follows the answer to each one that is due. Those
/// have a connection of their own, so every answer belongs to the oldest request of its connection.
fn run_open(addr: SocketAddr, plan: Plan, ops_per_s: f64, nodes: &[u32]) -> io::Result<Outcome> {
    let (firsts, seconds) = (&connect(addr)?, &connect(addr)?);
    let ask = |mut stream: &TcpStream| stream.write_all(&[CONTENT; REQUEST_LEN]);
    let answer =
        |mut stream: &TcpStream| stream.read_exact(&mut [0; ANSWER_LEN]).map(|()| now_ns());
    for stream in [firsts, seconds] {
        stream.set_read_timeout(Some(ANSWER_LIMIT))?;
        ask(stream).and_then(|()| answer(stream))?;
    }
    let (start_ns, before) = (now_ns(), Used::own(nodes)?);
    let mut record = Record::new(start_ns + plan.warm_up_ms * 1_000_000);
    let Record { from_ns, acquire, release, .. } = &mut record;
    let from_ns = *from_ns;
    let due = (start_ns..from_ns + plan.run_ms * 1_000_000).step_by((2e9 / ops_per_s) as usize);
    let (sent, unanswered) = std::sync::mpsc::channel::<(u64, u64)>();
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| {
            due.clone().try_for_each(|due_ns| {
                std::thread::sleep(time_until(due_ns));
                ask(firsts)
            })
        });
        let releasing = scope.spawn(move || {
            unanswered.into_iter().try_for_each(|(due_ns, sent_ns)| {
                let took_ns = answer(seconds)? - sent_ns;
                if due_ns >= from_ns {
                    release.record(took_ns);
                }
                io::Result::Ok(())
            })
        });
        let granting = due.clone().try_for_each(move |due_ns| {
            let granted_ns = answer(firsts)?;
            if due_ns >= from_ns {
                acquire.record(granted_ns.saturating_sub(due_ns));
            }
            ask(seconds)?;
            sent.send((due_ns, granted_ns)).map_err(io::Error::other)
        });
        let ended = [sending, releasing].map(|thread| thread.join().expect("it does not panic"));
        ended.into_iter().try_for_each(std::convert::identity).and(granting)
    })?;
    Ok(Outcome::new(plan, record, 0, Used::own(nodes)? - before))
}

/// Runs a plan. In a closed loop, all requests count as acquires.
pub(super) fn run(addr: SocketAddr, plan: Plan, nodes: &[u32]) -> io::Result<Outcome> {
    let in_flight = match plan.mode {
        Mode::Closed { in_flight } => in_flight,
        Mode::Open { ops_per_s } => return run_open(addr, plan, ops_per_s, nodes),
    };
    let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut connections = Vec::with_capacity(plan.connections);
    for index in 0..plan.connections {
        let stream = connect(addr)?;
        let data = epoll::EventData::new_u64(index as u64);
        epoll::add(&epoll, &stream, data, epoll::EventFlags::IN)?;
        connections.push(Connection { stream, sent_ns: VecDeque::new(), partial: 0 });
    }
    let from_ns = now_ns() + plan.warm_up_ms * 1_000_000;
    connections.iter_mut().try_for_each(|connection| connection.send(in_flight))?;
    let end_ns = from_ns + plan.run_ms * 1_000_000;
    let mut record = Record::new(from_ns);
    let mut used_from = None;
    let mut events = Vec::with_capacity(plan.connections);
    let mut buffer = vec![0; READ_LEN];
    let timeout = Timespec::try_from(ANSWER_LIMIT).map_err(io::Error::other)?;
    // However slow the disk is, the run does not end before it has measured something.
    while now_ns() < end_ns || record.acquire.is_empty() {
        if used_from.is_none() && now_ns() >= from_ns {
            used_from = Some(Used::own(nodes)?);
        }
        events.clear();
        epoll::wait(&epoll, rustix::buffer::spare_capacity(&mut events), Some(&timeout))?;
        if events.is_empty() {
            return Err(io::Error::other(format!("no answer within {ANSWER_LIMIT:?}")));
        }
        for event in &events {
            connections[event.data.u64() as usize].readable(&mut buffer, &mut record)?;
        }
    }
    let used = Used::own(nodes)? - used_from.map_or_else(|| Used::own(nodes), Ok)?;
    Ok(Outcome::new(plan, record, 0, used))
}
