//! Dials on virtual time, with a resolver that answers when the test says so.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::race::{LAST_CHANCE, NEW_ANSWER_WAIT, STAGGER};
use crate::{Name, Plan};

const PLAN: Plan =
    Plan { look_up: Duration::from_secs(7), connect: Duration::from_secs(1), knows_peer: true };
const TICK: Duration = Duration::from_millis(10);

/// Hosts below 10 are the peer, those below 20 refuse, and the others are silent. Host 9 refuses at
/// first.
fn addr(host: u8) -> SocketAddr {
    ([192, 0, 2, host], 1).into()
}

struct Rig {
    name: Name,
    answers: Sender<io::Result<Vec<SocketAddr>>>,
    /// A host that has fallen silent.
    gone: Cell<u8>,
}

#[derive(Debug, PartialEq)]
struct Dialled {
    result: Result<u8, String>,
    tried: Vec<u8>,
    took: Duration,
}

impl Rig {
    fn knowing(hosts: &[u8]) -> Self {
        let (answers, asked) = channel();
        let asked = Mutex::new(asked);
        let resolver = move |_: &str| asked.lock().unwrap().recv().unwrap_or(Ok(Vec::new()));
        let rig = Self { name: Name::new("a:1", Box::new(resolver)), answers, gone: Cell::new(0) };
        if !hosts.is_empty() {
            rig.answer(hosts);
        }
        rig
    }

    /// Ends the look-up that is under way, or a new one.
    fn answer(&self, hosts: &[u8]) {
        self.name.look_up();
        self.answers.send(Ok(hosts.iter().copied().map(addr).collect())).unwrap();
        while self.name.state().is_looking_up {
            std::thread::yield_now();
        }
    }

    fn dial(&self) -> Dialled {
        self.dial_with(PLAN, None)
    }

    fn dial_with(&self, plan: Plan, answer: Option<(Duration, &[u8])>) -> Dialled {
        let (now, tried) = (&Cell::new(Duration::ZERO), RefCell::new(Vec::new()));
        let sleep = |time| {
            let end = now.get() + time;
            poll_fn(move |_| if now.get() >= end { Poll::Ready(()) } else { Poll::Pending })
        };
        let attempt = |at| {
            let host = (0..=255).find(|host| addr(*host) == at).unwrap();
            tried.borrow_mut().push(host);
            poll_fn(move |_| match host {
                9 if now.get().is_zero() => Poll::Ready(Err("refused")),
                ..10 if host != self.gone.get() => Poll::Ready(Ok(host)),
                10..20 => Poll::Ready(Err("refused")),
                _ => Poll::Pending,
            })
        };
        let mut dial = pin!(self.name.dial(plan, sleep, attempt));
        loop {
            if let Poll::Ready(result) = dial.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                let result = result.map_err(|error| error.to_string());
                return Dialled { result, tried: tried.take(), took: now.get() };
            }
            now.set(now.get() + TICK);
            if let Some((_, hosts)) = answer.filter(|(at, _)| *at == now.get()) {
                self.answer(hosts);
            }
        }
    }
}

fn reached(tried: &[u8], took: Duration) -> Dialled {
    Dialled { result: Ok(*tried.last().unwrap()), tried: tried.to_vec(), took }
}

#[test]
fn a_known_address_waits_for_no_look_up_and_outlasts_failed_ones() {
    let rig = Rig::knowing(&[1]);
    assert_eq!(rig.dial(), reached(&[1], Duration::ZERO));
    assert!(!rig.name.look_up(), "one is under way");
    rig.answer(&[]);
    assert_eq!(rig.dial(), reached(&[1], Duration::ZERO));
}

#[test]
fn the_first_answer_may_take_longer_than_a_connect_and_a_late_one_is_kept() {
    let (rig, slow) = (Rig::knowing(&[]), Duration::from_secs(5));
    let dialled = rig.dial_with(PLAN, Some((slow, &[1])));
    assert_eq!(dialled, reached(&[1], slow));

    let rig = Rig::knowing(&[]);
    assert!(rig.dial().result.unwrap_err().starts_with("the name is not resolved yet"));
    rig.answer(&[1]);
    assert_eq!(rig.dial(), reached(&[1], Duration::ZERO));
}

#[test]
fn a_silent_address_costs_little_and_only_once() {
    let rig = Rig::knowing(&[20, 10, 1]);
    assert_eq!(rig.dial(), reached(&[20, 10, 1], STAGGER));
    assert_eq!(rig.dial(), reached(&[1], Duration::ZERO));
}

#[test]
fn a_long_wrong_answer_does_not_bury_the_working_address() {
    let rig = Rig::knowing(&[1]);
    rig.dial();
    rig.answer(&(20..200).collect::<Vec<_>>());
    assert_eq!(rig.dial(), reached(&[20, 1], STAGGER));
}

#[test]
fn every_address_of_a_long_answer_gets_its_turn() {
    let rig = Rig::knowing(&(20..30).chain([1]).collect::<Vec<_>>());
    assert!(rig.dial().result.is_err());
    assert_eq!(rig.dial(), reached(&[28, 29, 1], 2 * STAGGER));
}

#[test]
fn a_name_that_moved_is_followed_as_soon_as_the_answer_comes() {
    let rig = Rig::knowing(&[1]);
    rig.dial();
    rig.gone.set(1);
    let dialled = rig.dial_with(PLAN, Some((TICK, &[2])));
    assert_eq!(dialled, reached(&[1, 2], TICK));
    rig.answer(&[3]);
    assert_eq!(rig.dial(), reached(&[3], Duration::ZERO), "although the old address works");
}

#[test]
fn a_silent_former_address_does_not_delay_a_peer_that_is_just_starting() {
    let rig = Rig::knowing(&[1]);
    rig.dial();
    rig.gone.set(1);
    rig.answer(&[9]);
    assert_eq!(rig.dial(), reached(&[9, 1, 9], STAGGER));

    let dialled = Rig::knowing(&[10, 20]).dial();
    assert_eq!((dialled.tried.len(), dialled.took), (8, PLAN.connect + LAST_CHANCE));
}

#[test]
fn a_slow_look_up_hardly_delays_the_news_that_the_peer_is_gone() {
    let rig = Rig::knowing(&[10]);
    let Dialled { result, took, .. } = rig.dial();
    let text = "at 192.0.2.10:1: refused; the name is not resolved yet: DNS has not answered";
    assert_eq!((result.unwrap_err().as_str(), took), (text, LAST_CHANCE));
    assert_eq!(rig.dial().took, Duration::ZERO);
}

#[test]
fn the_address_from_which_the_peer_came_is_the_last_resort() {
    let rig = Rig::knowing(&[10]);
    rig.name.seen_at(addr(1).ip());
    assert_eq!(rig.dial(), reached(&[10, 1], Duration::ZERO));
}

#[test]
fn who_cannot_recognise_the_peer_believes_only_dns() {
    let (rig, plan) = (Rig::knowing(&[1]), Plan { knows_peer: false, ..PLAN });
    assert_eq!(rig.dial_with(plan, None), reached(&[1], NEW_ANSWER_WAIT));
    let dialled = rig.dial_with(plan, Some((TICK, &[10])));
    assert_eq!(dialled.tried, [10]);
}

#[test]
fn literal_addresses_are_no_names() {
    assert!(["127.0.0.1:1", "[::1]:1", "[fe80::1%2]:1"].iter().all(|it| Name::of(it).is_none()));
    Name::of("b.test:1").unwrap().seen_at(addr(1).ip());
    assert_eq!(Name::of("b.test:1").unwrap().state().addresses.next(&[], true), Some(addr(1)));
}

#[test]
fn the_current_address_is_the_working_one_until_the_peer_moves() {
    let rig = Rig::knowing(&[10, 1]);
    // As behind NAT.
    rig.name.seen_at(addr(11).ip());
    assert_eq!(rig.name.current_address(), None);
    assert_eq!(rig.dial().result, Ok(1));
    rig.name.seen_at(addr(11).ip());
    assert_eq!(rig.name.current_address(), Some(addr(1)));
    rig.name.seen_at(addr(2).ip());
    assert_eq!(rig.name.current_address(), None);
    rig.answer(&[10, 2]);
    assert_eq!(rig.name.current_address(), Some(addr(2)));
}
