//! Tries the addresses of a name, one shortly after the other, until a handshake succeeds.

use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use crate::name::{Name, NameError, State};

/// How long an attempt runs alone before the next address is tried beside it.
pub(crate) const STAGGER: Duration = Duration::from_millis(150);
/// How long to wait for the new answer once all known addresses have failed. A healthy resolver is
/// faster, and a slow one must not delay the news that the peer is gone.
pub(crate) const LAST_CHANCE: Duration = Duration::from_millis(50);
/// How long a caller that cannot recognise its peer waits for a new answer if there is a recent one.
pub(crate) const NEW_ANSWER_WAIT: Duration = Duration::from_millis(500);
/// Maximum number of addresses that one call tries. The next call begins with the others.
const ATTEMPTS_MAX: usize = 8;
/// Maximum number of times that one call repeats failed attempts while it waits for a silent address.
const REPEATS_MAX: u32 = 6;

/// The limits of one `Name::dial`.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// How long to wait for a look-up if no address is known.
    pub look_up: Duration,
    /// How long the attempt at each address may take.
    pub connect: Duration,
    /// Whether the handshake refuses everybody but the intended peer. If not, only DNS says who is
    /// meant, so only its recent answers are used.
    pub knows_peer: bool,
}

/// Why no address of a name could be used.
#[derive(Debug)]
pub struct Unreached<E> {
    /// The addresses in the order in which they failed, each with its error, or `None` for silence.
    pub attempts: Vec<(SocketAddr, Option<E>)>,
    name: Option<NameError>,
    limit: Duration,
}

impl<E: fmt::Display> fmt::Display for Unreached<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let attempts = self.attempts.iter().map(|(addr, error)| match error {
            Some(error) => format!("at {addr}: {error}"),
            None => format!("at {addr}: not connected within {:?}", self.limit),
        });
        let parts: Vec<_> = attempts.chain(self.name.iter().map(NameError::to_string)).collect();
        f.write_str(&parts.join("; "))
    }
}

impl Name {
    /// Looks the name up again, and meanwhile calls `attempt` for the known addresses and then for
    /// new ones. Returns the first success; the other attempts are dropped. `attempt` must include
    /// the handshake.
    pub async fn dial<T, E, A, S>(
        &self,
        plan: Plan,
        sleep: impl Fn(Duration) -> S,
        attempt: impl Fn(SocketAddr) -> A,
    ) -> Result<T, Unreached<E>>
    where
        A: Future<Output = Result<T, E>>,
        S: Future<Output = ()>,
    {
        let is_own_look_up = self.look_up();
        let is_usable = |state: &State| {
            let has_any = state.addresses.next(&[], true).is_some();
            if plan.knows_peer { has_any } else { state.has_recent_answer() }
        };
        if !is_usable(&self.state()) {
            self.wait(sleep(plan.look_up), is_usable).await;
        } else if !plan.knows_peer {
            self.wait(sleep(NEW_ANSWER_WAIT), |_| false).await;
        }
        let mut race = Race::new(self, plan);
        let is_usable = is_usable(&self.state());
        if is_usable {
            if let Some(winner) = race.run(&sleep, &attempt).await {
                return Ok(winner);
            }
            if is_own_look_up {
                self.wait(sleep(LAST_CHANCE), |_| false).await;
                if let Some(winner) = race.run(&sleep, &attempt).await {
                    return Ok(winner);
                }
            }
        }
        let name = self.state().error();
        let name = if is_usable {
            // Another caller's look-up may have only just begun.
            name.filter(|error| is_own_look_up || *error != NameError::Pending)
        } else {
            name.or(Some(NameError::Pending))
        };
        Err(Unreached { attempts: race.failures, name, limit: plan.connect })
    }

    /// Waits until the look-up has ended, `limit` has passed, or the state is good `enough`.
    async fn wait(&self, limit: impl Future<Output = ()>, enough: impl Fn(&State) -> bool) {
        let (waiter, mut limit) = (self.waiter(), pin!(limit));
        poll_fn(|cx| {
            let state = waiter.state(cx);
            let is_over = !state.is_looking_up || enough(&state);
            drop(state);
            if is_over { Poll::Ready(()) } else { limit.as_mut().poll(cx) }
        })
        .await;
    }
}

struct Attempt<A, S> {
    addr: SocketAddr,
    result: Pin<Box<A>>,
    limit: Pin<Box<S>>,
}

struct Race<'a, E, A, S> {
    name: &'a Name,
    plan: Plan,
    tried: Vec<SocketAddr>,
    /// In the order of their start.
    running: Vec<Attempt<A, S>>,
    /// Ends when the next address is due; `None` if it is.
    stagger: Option<Pin<Box<S>>>,
    /// Ends when failed attempts are repeated. The peer may be about to start, and a silent address,
    /// such as its former one, must not delay the connection then.
    repeat: Option<Pin<Box<S>>>,
    repeats: u32,
    failures: Vec<(SocketAddr, Option<E>)>,
}

impl<'a, T, E, A, S> Race<'a, E, A, S>
where
    A: Future<Output = Result<T, E>>,
    S: Future<Output = ()>,
{
    fn new(name: &'a Name, plan: Plan) -> Self {
        let (tried, running, failures) = (Vec::new(), Vec::new(), Vec::new());
        Self { name, plan, tried, running, stagger: None, repeat: None, repeats: 0, failures }
    }

    /// Returns the first success, or `None` when no address is left.
    async fn run(
        &mut self,
        sleep: &impl Fn(Duration) -> S,
        attempt: &impl Fn(SocketAddr) -> A,
    ) -> Option<T> {
        let waiter = self.name.waiter();
        poll_fn(|cx| {
            loop {
                if let Some(winner) = self.poll_running(cx) {
                    return Poll::Ready(Some(winner));
                }
                if self.stagger.as_mut().is_some_and(|it| it.as_mut().poll(cx).is_ready()) {
                    self.stagger = None;
                }
                self.poll_repeat(cx, sleep);
                let Some(addr) = self.due(&waiter.state(cx)) else {
                    return if self.running.is_empty() { Poll::Ready(None) } else { Poll::Pending };
                };
                let (result, limit) = (Box::pin(attempt(addr)), Box::pin(sleep(self.plan.connect)));
                self.tried.push(addr);
                self.running.push(Attempt { addr, result, limit });
                self.stagger = Some(Box::pin(sleep(STAGGER)));
            }
        })
        .await
    }

    fn poll_repeat(&mut self, cx: &mut Context<'_>, sleep: &impl Fn(Duration) -> S) {
        let has_erred = |addr: &SocketAddr| {
            self.failures.iter().any(|(failed, error)| failed == addr && error.is_some())
                && self.running.iter().all(|attempt| attempt.addr != *addr)
        };
        if self.running.is_empty()
            || self.repeats == REPEATS_MAX
            || !self.tried.iter().any(has_erred)
        {
            return;
        }
        let repeat = self.repeat.get_or_insert_with(|| Box::pin(sleep(STAGGER)));
        if repeat.as_mut().poll(cx).is_ready() {
            self.tried.retain(|addr| !has_erred(addr));
            (self.repeat, self.repeats) = (None, self.repeats + 1);
        }
    }

    /// Returns the address to try now.
    fn due(&self, state: &State) -> Option<SocketAddr> {
        let addresses = &state.addresses;
        let next = addresses.next(&self.tried, self.plan.knows_peer)?;
        let has_moved = addresses.is_promising(next)
            && self.running.iter().all(|attempt| !addresses.answer().contains(&attempt.addr));
        let is_due = self.stagger.is_none() || has_moved;
        (is_due && self.tried.len() < ATTEMPTS_MAX).then_some(next)
    }

    fn poll_running(&mut self, cx: &mut Context<'_>) -> Option<T> {
        let mut index = 0;
        while let Some(attempt) = self.running.get_mut(index) {
            let addr = attempt.addr;
            let error = match attempt.result.as_mut().poll(cx) {
                Poll::Ready(Ok(winner)) => {
                    let addresses = &mut self.name.state().addresses;
                    self.running[..index].iter().for_each(|outrun| addresses.failed(outrun.addr));
                    addresses.succeeded(addr);
                    return Some(winner);
                }
                Poll::Ready(Err(error)) => Some(error),
                Poll::Pending if attempt.limit.as_mut().poll(cx).is_ready() => None,
                Poll::Pending => {
                    index += 1;
                    continue;
                }
            };
            self.name.state().addresses.failed(addr);
            self.running.remove(index);
            self.failures.retain(|(failed, _)| *failed != addr);
            self.failures.push((addr, error));
            self.stagger = None;
        }
        None
    }
}
