//! A hand-over that takes several commands goes on under the next leader (G4).

use leasehold_core::GRANTS_MAX;
use leasehold_protocol::command::Want;
use leasehold_protocol::limits::WANTS_MAX;
use leasehold_testkit::plain;

use super::*;

const LONG_TTL_MS: u32 = 600_000;
/// More than one command lets in, as each of them wants as many keys as it may.
const READERS: usize = GRANTS_MAX / WANTS_MAX + 8;

fn read_all(lease: LeaseId) -> Command {
    let key = |n: usize| if n == 0 { KEY.to_vec() } else { n.to_string().into_bytes() };
    let want = |n| Want { key: key(n), mode: Mode::SHARED, limit: 0, reentrant: false };
    plain::acquire_all(caller(lease, 1), (0..WANTS_MAX).map(want).collect(), u32::MAX, 0)
}

#[test]
fn a_new_leader_continues_what_the_former_one_handed_over_in_part() {
    run(80, async {
        let (service, old) = Service::of_three().await;
        let writer = service.open_for(old, LONG_TTL_MS).await;
        let grant = service.acquire(old, writer, 1).await;
        let mut readers = Vec::new();
        for _ in 0..READERS {
            let reader = service.open_for(old, LONG_TTL_MS).await;
            let queued = service.outcome(old, read_all(reader)).await;
            assert!(matches!(queued, Outcome::Queued { .. }), "{queued:?}");
            readers.push(reader);
        }
        let tokens = |node| -> Vec<_> {
            let state = service.state(node);
            let granted = readers.iter().map(|reader| state.wait_result(*reader, Number(1)));
            granted
                .filter_map(|result| match result {
                    Some(Outcome::Granted(grant)) => Some(grant.token),
                    _ => None,
                })
                .collect()
        };

        // The next command takes long enough to be interrupted.
        let slow = Duration::from_millis(40);
        for machine in service.cluster.machines.values() {
            let config =
                SimDiskConfig { sync_min: slow, sync_max: slow, ..SimDiskConfig::default() };
            machine.disk.borrow().set_config(config);
        }
        let _released = service.command(old, release(writer, 3, grant.token));
        until("a part is handed over", || service.state(old).has_deferred()).await;
        service.isolate(old);
        let (new, _) = service.cluster.leader_but(old).await;
        until("the rest is, too", || tokens(new).len() == READERS).await;
        assert!(tokens(new).is_sorted(), "in the order of their arrival");
        assert!(!service.state(new).has_deferred());
        assert_eq!(tokens(old).len(), GRANTS_MAX / WANTS_MAX, "the former leader got no further");

        service.cluster.net.heal_all();
        service.cluster.agree().await;
        assert_eq!(service.state(old).digest(), service.state(new).digest());
    });
}
