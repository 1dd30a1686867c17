//! The addresses of one name, and the order in which they are tried.

use std::net::SocketAddr;

/// Maximum number of addresses that are kept of one answer.
const ANSWER_LEN_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Addresses {
    /// The last answer that had any, in the resolver's order.
    answer: Vec<SocketAddr>,
    /// Where a handshake last succeeded.
    working: Option<SocketAddr>,
    /// From where the peer itself last connected.
    seen: Option<SocketAddr>,
    /// Whether `seen` has changed since that handshake.
    has_moved: bool,
    /// Those whose last attempt failed, the latest last.
    failed: Vec<SocketAddr>,
}

impl Addresses {
    pub(crate) fn answer(&self) -> &[SocketAddr] {
        &self.answer
    }

    pub(crate) fn set_answer(&mut self, mut answer: Vec<SocketAddr>) {
        answer.truncate(ANSWER_LEN_MAX);
        self.answer = answer;
    }

    pub(crate) fn set_seen(&mut self, addr: SocketAddr) {
        self.has_moved |= self.seen.is_some_and(|seen| seen != addr);
        self.seen = Some(addr);
    }

    pub(crate) fn succeeded(&mut self, addr: SocketAddr) {
        self.failed.retain(|failed| *failed != addr);
        self.working = Some(addr);
        self.has_moved = false;
    }

    pub(crate) fn current(&self) -> Option<SocketAddr> {
        let seen = self.seen.filter(|seen| self.answer.contains(seen));
        self.working.filter(|_| !self.has_moved).or(seen)
    }

    pub(crate) fn failed(&mut self, addr: SocketAddr) {
        let all: Vec<_> = self.all(true).collect();
        self.failed.retain(|failed| *failed != addr && all.contains(failed));
        self.failed.push(addr);
    }

    /// Whether the name now stands for this address, and nothing speaks against it.
    pub(crate) fn is_promising(&self, addr: SocketAddr) -> bool {
        self.answer.contains(&addr) && !self.failed.contains(&addr)
    }

    /// Returns the best address that is not among `tried`. Only with `remembered` may it be one that
    /// the last answer lacks.
    pub(crate) fn next(&self, tried: &[SocketAddr], remembered: bool) -> Option<SocketAddr> {
        let left = self.all(remembered).filter(|addr| !tried.contains(addr));
        // However long a wrong answer is, only one of its addresses goes before the one that worked.
        if !tried.is_empty() && left.clone().any(|addr| Some(addr) == self.working) {
            return self.working;
        }
        left.min_by_key(|addr| self.failed.iter().position(|failed| failed == addr))
    }

    /// By preference, with repetitions.
    fn all(&self, remembered: bool) -> impl Iterator<Item = SocketAddr> + Clone {
        let confirmed = self.working.filter(|addr| self.answer.contains(addr));
        let others = self.working.into_iter().chain(self.seen).filter(move |_| remembered);
        confirmed.into_iter().chain(self.answer.iter().copied()).chain(others)
    }
}
