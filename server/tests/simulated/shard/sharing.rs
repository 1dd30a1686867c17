//! Routine renewals share read-index rounds, and nothing else waits for one.

use super::*;

const HOLDERS: usize = 100;

impl Service {
    /// Returns the time from now until a request is answered.
    async fn time_of(replies: Replies) -> Duration {
        let began = SimClock.now();
        while replies.last().is_none() {
            SimRt::sleep(Duration::from_micros(50)).await;
        }
        assert_eq!(replies.error(), None);
        SimClock.now().since(began)
    }

    fn use_quick_links(&self) {
        let delay = Duration::from_micros(100);
        for from in self.cluster.machines.values() {
            for to in self.cluster.machines.values() {
                self.cluster.net.set_delay(from.domain, to.domain, delay, delay);
            }
        }
    }

    /// Opens leases, and lets them reach this age.
    async fn leases_aged(&self, leader: u64, age_ms: u32) -> Vec<LeaseId> {
        let leases = futures_util::future::join_all((0..HOLDERS).map(|_| self.open(leader))).await;
        sleep_ms(age_ms.into()).await;
        leases
    }
}

/// Returns the median time of a request that follows another client's renewal after `gap_ms`.
fn median_time(
    age_ms: u32,
    gap_ms: u64,
    request: fn(&Service, u64, LeaseId) -> Replies,
) -> Duration {
    let median = Rc::new(std::cell::Cell::new(Duration::MAX));
    let result = median.clone();
    run(90, async move {
        let (service, leader) = Service::of_three().await;
        service.use_quick_links();
        let mut times = Vec::new();
        for pair in service.leases_aged(leader, age_ms).await.chunks(2).take(5) {
            sleep_ms(5).await;
            Service::time_of(service.renew(leader, pair[0])).await;
            sleep_ms(gap_ms).await;
            times.push(Service::time_of(request(&service, leader, pair[1])).await);
        }
        times.sort();
        result.set(times[2]);
    });
    median.get()
}

fn renew_items(service: &Service, node: u64, items: Vec<RenewItem>) -> Replies {
    service.ask(node, Request::Renew(RenewRequest { shard: SHARD, timeout_ms: TIMEOUT_MS, items }))
}

#[test]
fn only_a_routine_renewal_among_others_waits_for_a_round() {
    let on_time = TTL_MS / 4;
    let routine = median_time(on_time, 0, Service::renew);
    assert_eq!(routine.as_millis(), 4, "{routine:?}");
    let with_news = |service: &Service, node, lease| {
        renew_items(
            service,
            node,
            vec![RenewItem { lease, secret: SECRET, version: HoldSetVersion(7) }],
        )
    };
    for (name, time) in [
        ("lone", median_time(on_time, 6, Service::renew)),
        ("early", median_time(10, 0, Service::renew)),
        ("late", median_time(TTL_MS * 42 / 100, 0, Service::renew)),
        ("with news", median_time(on_time, 0, with_news)),
        ("probe", median_time(on_time, 0, |service, node, _| renew_items(service, node, vec![]))),
        ("read", median_time(on_time, 0, |service, node, _| service.get(node))),
    ] {
        assert_eq!(time.as_millis(), 0, "{name}: {time:?}");
    }
}

#[test]
fn renewals_that_share_a_round_still_need_a_majority() {
    run(91, async {
        let (service, leader) = Service::of_three().await;
        let leases = service.leases_aged(leader, TTL_MS / 4).await;
        service.isolate(leader);
        let renewals: Vec<_> = leases.iter().map(|lease| service.renew(leader, *lease)).collect();
        sleep_ms(TIMEOUT_MS.into()).await;
        for renewal in renewals {
            assert_eq!(renewal.renewal(), Some(Err(ErrorCode::NO_QUORUM)));
        }
    });
}
