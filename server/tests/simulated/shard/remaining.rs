//! The next leader continues with the remaining TTL of a silent lease, and a late renewal removes
//! that record before it is acknowledged (G3, docs/contributing/PROOFS.md#leader-change).

use super::*;

const LONG_MS: u32 = 4_000;

fn is_recorded(service: &Service, node: u64, lease: LeaseId) -> bool {
    service.state(node).remaining_times().get(lease).is_some()
}

/// Cuts the leader off and waits for the next one.
async fn replace_leader(service: &Service, old: u64) -> u64 {
    service.isolate(old);
    service.cluster.leader_but(old).await.0
}

#[test]
fn a_dead_clients_lease_gets_no_whole_ttl_from_the_next_leader() {
    run(90, async {
        let (service, old) = Service::of_three().await;
        let lease = service.open_for(old, LONG_MS).await;
        let opened = SimClock.now();
        sleep_ms(u64::from(LONG_MS) * 7 / 8).await;
        assert!(is_recorded(&service, old, lease), "INVALID: nothing is recorded");
        let new = replace_leader(&service, old).await;
        let began = SimClock.now();
        until("it ends", || service.has_ended(new, lease)).await;
        let (lived, lasted) = (SimClock.now().since(opened), SimClock.now().since(began));
        assert!(lived >= Duration::from_millis(LONG_MS.into()), "it ended early: {lived:?}");
        // The recorded remaining eighth, an eighth without a record, and the time that an expiry
        // takes.
        assert!(lasted < Duration::from_millis(u64::from(LONG_MS) / 2), "{lasted:?}");
    });
}

/// The record's commit takes long, and the renewal arrives before the leader has applied it.
#[test]
fn a_renewal_is_not_acknowledged_while_a_record_is_on_its_way() {
    let mut met = 0;
    for seed in 0..4 {
        run(91 + seed, async {
            let (service, old) = Service::of_three().await;
            let lease = service.open_for(old, LONG_MS).await;
            let last = service.cluster.group(old).status().last_index;
            let slow = |sync_max| {
                for machine in service.cluster.machines.values() {
                    let config = SimDiskConfig { sync_max, ..SimDiskConfig::default() };
                    machine.disk.borrow().set_config(config);
                }
            };
            slow(Duration::from_millis(80));
            let proposed = || service.cluster.group(old).status().last_index > last;
            until("what is left is proposed", proposed).await;
            met += usize::from(!is_recorded(&service, old, lease));
            let sent = SimClock.now();
            let renewal = service.renew(old, lease);
            until("the renewal is answered", || renewal.renewal().is_some()).await;
            assert_eq!(renewal.renewal(), Some(Ok(())), "seed {seed}");
            assert!(!is_recorded(&service, old, lease), "seed {seed}: the record is left");
            slow(SimDiskConfig::default().sync_max);
            let new = replace_leader(&service, old).await;
            let ttl = Duration::from_millis(LONG_MS.into());
            SimRt::sleep(ttl.saturating_sub(SimClock.now().since(sent))).await;
            assert!(!service.has_ended(new, lease), "seed {seed}: it ended early");
            until("it ends", || service.has_ended(new, lease)).await;
        });
    }
    assert!(met > 0, "no renewal came in between");
}

#[test]
fn a_record_that_is_slow_to_go_holds_up_no_other_lease() {
    run(96, async {
        let service = Service::start(1, |_| {}).await;
        let silent = service.open_for(1, LONG_MS).await;
        until("what is left is recorded", || is_recorded(&service, 1, silent)).await;
        let lively = service.open_for(1, LONG_MS).await;
        let sync = Duration::from_secs(3);
        let slow = SimDiskConfig { sync_min: sync, sync_max: sync, ..SimDiskConfig::default() };
        service.cluster.machine(1).disk.borrow().set_config(slow);
        let item = |lease| RenewItem { lease, secret: SECRET, version: HoldSetVersion(0) };
        let items = vec![item(silent), item(lively)];
        let request = RenewRequest { shard: SHARD, timeout_ms: TIMEOUT_MS, items };
        let renewal = service.ask(1, Request::Renew(request));
        match renewal.reply("it is answered", |_| true).await {
            Reply::Renewed(RenewReply { results, .. }) => {
                let errors: Vec<_> = results.iter().map(|result| result.error).collect();
                assert_eq!(errors, [Some(ErrorCode::BUSY), None]);
            }
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn a_lease_that_is_renewed_in_time_costs_no_log_write() {
    run(95, async {
        let service = Service::start(1, |_| {}).await;
        let lease = service.open_for(1, LONG_MS).await;
        let last = service.cluster.group(1).status().last_index;
        for _ in 0..9 {
            sleep_ms(u64::from(LONG_MS) / 3).await;
            let renewal = service.renew(1, lease);
            until("it is renewed", || renewal.renewal() == Some(Ok(()))).await;
        }
        assert_eq!(service.cluster.group(1).status().last_index, last);
    });
}
