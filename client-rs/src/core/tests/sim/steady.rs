//! Only nodes fail here, one at a time. Clients must hardly notice: no hold is lost, a free key is
//! granted soon, and a waiter learns of its grant within a second.

use super::*;

/// Keys from this number on are used only once, each by one client.
const OWN_KEYS: u64 = 1_000;
/// Longest time until a free key is granted: detection, an election, and a few round trips.
const SERVICE_MAX: Duration = ms(500);
/// Longest time from a grant until the client reports it.
const REPORT_MAX: Duration = ms(1_000);
/// Time without faults between two faults, in which clients connect to a second node again.
const HEALTHY: Duration = ms(2_000);

/// The state of this test.
#[derive(Default)]
pub(super) struct Steady {
    next_key: u64,
    /// Tokens that were released by their holders.
    released: BTreeSet<Token>,
    /// Grants that the client has not reported yet, with the time of each grant.
    unreported: BTreeMap<Token, BootTime>,
    longest_service: Duration,
    longest_report: Duration,
    services: u64,
    reports: u64,
}

impl Sim {
    fn steady(seed: u64) -> Self {
        let mut sim = Self::new(seed);
        sim.steady = Some(Steady::default());
        sim
    }

    pub(super) fn fail_steadily(&mut self) {
        if self.nodes.healthy_for(self.now).is_some_and(|healthy| healthy > HEALTHY) {
            self.fail_node();
        }
    }

    /// Each client has at most one key: a shared one or one of its own.
    pub(super) fn act_steadily(&mut self, client: usize) {
        let pause = ms(20 + self.rng.below(300));
        self.at(pause, Step::Act { client });
        let now = self.now;
        if let Some((op, (_, held))) = self.clients[client].holds.pop_first() {
            let steady = self.steady.as_mut().expect("only called then");
            steady.released.insert(held.cell.token());
            return self.after(client, |core| core.release(now, op, false).expect("held"));
        }
        if self.clients[client].core.shards() > 0 && self.clients[client].asked.is_empty() {
            let steady = self.steady.as_mut().expect("only called then");
            steady.next_key += 1;
            let own = OWN_KEYS + steady.next_key;
            let key = if self.chance(50) { own } else { 0 };
            self.acquire(client, vec![key], Options::PLAIN, Wait::For(ms(60_000)), None);
        }
    }

    pub(super) fn judge(&mut self, client: usize, event: &Event) {
        match event {
            Event::Acquired { op, result: Ok(held) } => {
                let asked = &self.clients[client].asked[op];
                let took = self.now.since(asked.at);
                let steady = self.steady.as_mut().expect("only called then");
                if let Some(since) = steady.unreported.remove(&held.cell.token()) {
                    steady.longest_report = steady.longest_report.max(self.now.since(since));
                    steady.reports += 1;
                }
                if asked.keys[0] >= OWN_KEYS {
                    assert!(took <= SERVICE_MAX, "a free key took {took:?}");
                    steady.longest_service = steady.longest_service.max(took);
                    steady.services += 1;
                }
            }
            Event::Acquired { result: Err(failure), .. } => panic!("refused: {failure}"),
            Event::Hold { change: HoldChange::Lost(cause), .. } => panic!("lost: {cause:?}"),
            _ => {}
        }
    }

    /// Checks for clients that were granted the shared key and have not learned of it.
    pub(super) fn check_reports(&mut self) {
        let Some(steady) = &mut self.steady else { return };
        for holder in self.authority.state.key_info(key_name(0).as_bytes()).holders {
            let client = (0..CLIENTS).find(|client| label(*client) == holder.label);
            let waits = client.is_some_and(|client| !self.clients[client].asked.is_empty());
            if waits && !steady.released.contains(&holder.token) {
                let since = *steady.unreported.entry(holder.token).or_insert(self.now);
                let waited = self.now.since(since);
                assert!(waited <= REPORT_MAX, "{} holds it and does not know it", holder.label);
            }
        }
    }
}

#[test]
#[ignore = "compute"]
fn while_one_node_at_a_time_fails_clients_notice_a_moment() {
    let seeds = std::env::var("LEASEHOLD_SIM_SEEDS").ok();
    let seeds = seeds.map_or(10, |text| text.parse().expect("a number of seeds"));
    let mut faults = BTreeMap::new();
    for seed in 1..=seeds {
        println!("seed {seed}");
        let mut sim = Sim::steady(seed);
        sim.run_until(sim.now.after(ms(60_000)));
        let steady = sim.steady.as_ref().expect("it is");
        println!(
            "{} services, the longest {:?}; {} reports, the longest {:?}; {:?}",
            steady.services,
            steady.longest_service,
            steady.reports,
            steady.longest_report,
            sim.seen.node_faults,
        );
        assert!(steady.services > 100 && steady.reports > 50, "too little happened");
        for (fault, count) in std::mem::take(&mut sim.seen.node_faults) {
            *faults.entry(fault).or_insert(0) += count;
        }
    }
    assert!(faults.len() == 3 || seeds < 5, "every kind of fault: {faults:?}");
}
