//! Who loads this node: the requests of each client, for `leasehold top --by client`.
//!
//! Each core adds up what its connections have counted, and publishes the rates when a period ends. So a request
//! takes no lock. A core remembers a bounded number of clients, the busiest ones.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold_protocol::limits::CLIENTS_LISTED_MAX;
use leasehold_protocol::load::{ClientLoad, LoadReply, Requests};

use crate::env::MonoTime;

/// Rates are averages over at least this time.
const PERIOD: Duration = Duration::from_secs(2);

/// Requests by identity and label.
#[derive(Clone, Debug, Default)]
pub struct Ranking {
    clients: BTreeMap<(String, String), Requests>,
    others: Requests,
}

impl Ranking {
    /// Adds the requests of a client.
    pub fn add(&mut self, identity: String, label: String, requests: Requests) {
        *self.clients.entry((identity, label)).or_default() += requests;
        // Not at each new client, because it sorts them all.
        if self.clients.len() > 2 * CLIENTS_LISTED_MAX {
            self.clients = self.take_busiest().into_iter().collect();
        }
    }

    /// Adds what another node has reported.
    pub fn add_reply(&mut self, reply: LoadReply) {
        self.others += reply.others;
        for ClientLoad { identity, label, per_second } in reply.clients {
            self.add(identity, label, per_second);
        }
    }

    /// Returns the busiest clients, and the sum of the others.
    pub fn into_reply(mut self) -> LoadReply {
        let describe = |((identity, label), per_second)| ClientLoad { identity, label, per_second };
        let clients = self.take_busiest().into_iter().map(describe).collect();
        LoadReply { clients, others: self.others, ..LoadReply::default() }
    }

    /// Removes all clients, and returns the busiest ones in order. The remainder counts as `others`.
    fn take_busiest(&mut self) -> Vec<((String, String), Requests)> {
        let mut clients = Vec::from_iter(take(&mut self.clients));
        clients.sort_by_key(|(_, requests)| Reverse(requests.all));
        for (_, requests) in clients.split_off(clients.len().min(CLIENTS_LISTED_MAX)) {
            self.others += requests;
        }
        clients
    }

    fn per_second(mut self, elapsed: Duration) -> Self {
        let rate = |count: u64| (count * 1000).div_ceil(elapsed.as_millis() as u64);
        for requests in self.clients.values_mut().chain([&mut self.others]) {
            let Requests { all, reads, refused } = *requests;
            *requests = Requests { all: rate(all), reads: rate(reads), refused: rate(refused) };
        }
        self
    }
}

/// The rates of each core's last period.
#[derive(Debug, Default)]
pub struct Load(Mutex<Vec<Ranking>>);

impl Load {
    /// Adds a core.
    pub fn meter(self: &Arc<Self>) -> Meter {
        let mut cores = self.lock();
        cores.push(Ranking::default());
        let (node, core) = (Arc::clone(self), cores.len() - 1);
        Meter { node, core, began: None, counted: Ranking::default() }
    }

    /// Returns the rates of this identity's clients, or of all clients if it is empty.
    pub fn of(&self, identity: &str) -> Ranking {
        let (cores, mut sum) = (self.lock().clone(), Ranking::default());
        for Ranking { clients, others } in cores {
            if identity.is_empty() {
                sum.others += others;
            }
            for ((owner, label), requests) in clients {
                if identity.is_empty() || owner == identity {
                    sum.add(owner, label, requests);
                }
            }
        }
        sum
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Ranking>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The current period of one core.
#[derive(Debug)]
pub struct Meter {
    node: Arc<Load>,
    core: usize,
    began: Option<MonoTime>,
    counted: Ranking,
}

impl Meter {
    /// Adds what a connection has counted.
    pub fn add(&mut self, identity: String, label: String, requests: Requests) {
        self.counted.add(identity, label, requests);
    }

    /// Publishes the rates if the period is over. Call it when all connections have added their counts.
    pub fn tick(&mut self, now: MonoTime) {
        let elapsed = now.since(*self.began.get_or_insert(now));
        if elapsed >= PERIOD {
            self.node.lock()[self.core] = take(&mut self.counted).per_second(elapsed);
            self.began = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads(count: u64) -> Requests {
        Requests { all: count, reads: count, refused: 0 }
    }

    fn at(seconds: u64) -> MonoTime {
        MonoTime(0).after(Duration::from_secs(seconds))
    }

    #[test]
    fn cores_add_up_and_an_identity_sees_only_its_own_clients() {
        let load = Arc::new(Load::default());
        let mut meters = [load.meter(), load.meter()];
        for meter in &mut meters {
            meter.tick(at(1));
            meter.add("red".into(), "job".into(), reads(40));
            meter.add("blue".into(), "job".into(), reads(400));
            meter.tick(at(5));
        }
        let seen = |identity| {
            let clients = load.of(identity).into_reply().clients.into_iter();
            clients.map(|client| (client.identity, client.per_second)).collect::<Vec<_>>()
        };
        assert_eq!(seen(""), [("blue".into(), reads(200)), ("red".into(), reads(20))]);
        assert_eq!(seen("red"), [("red".into(), reads(20))]);
        for meter in &mut meters {
            meter.tick(at(7));
        }
        assert_eq!(seen(""), []);
    }

    #[test]
    fn a_busy_client_is_found_in_a_crowd_with_bounded_memory() {
        const CROWD: u64 = 5_000;
        for position in [0, CROWD / 2, CROWD - 1] {
            let mut ranking = Ranking::default();
            for number in 0..CROWD {
                let count = if number == position { 1_000 } else { 1 };
                ranking.add(String::new(), format!("worker@host:{number}"), reads(count));
                assert!(ranking.clients.len() <= 2 * CLIENTS_LISTED_MAX);
            }
            let LoadReply { clients, others, .. } = ranking.into_reply();
            assert_eq!(clients[0].label, format!("worker@host:{position}"));
            assert_eq!(clients.len(), CLIENTS_LISTED_MAX);
            assert_eq!(others, reads(CROWD - CLIENTS_LISTED_MAX as u64));
        }
    }
}
