//! What an operation costs three nodes. On virtual time the counts are exact, so a change that adds
//! an allocation or a message fails here, and one that saves any must lower the figure.

use leasehold_server::allocations;

use super::*;

/// Acquires and releases in each measurement.
const OPERATIONS: u64 = 512;

/// Counts of all three nodes together.
struct Counts {
    /// Including those of the simulation and of the test's requests.
    allocations: u64,
    messages: u64,
    sent_bytes: u64,
    log_bytes: u64,
}

impl Counts {
    fn of(service: &Service) -> Self {
        let logs = (1..=3).map(|node| service.cluster.running(node).wal.metrics().stored_bytes);
        let (log_bytes, traffic) = (logs.sum(), service.cluster.net.traffic());
        let allocations = allocations::of_thread();
        Self { allocations, messages: traffic.writes, sent_bytes: traffic.bytes, log_bytes }
    }
}

/// Sends the commands at once, and returns their outcomes.
async fn all(service: &Service, leader: u64, commands: Vec<Command>) -> Vec<Outcome> {
    let replies: Vec<_> = commands.into_iter().map(|it| service.command(leader, it)).collect();
    while replies.iter().any(|reply| reply.0.borrow().is_empty()) {
        sleep_ms(1).await;
    }
    let outcome = |reply: &Replies| match reply.last() {
        Some(Reply::Outcome(reply)) => reply.outcome,
        other => panic!("{other:?}"),
    };
    replies.iter().map(outcome).collect()
}

/// Lets each lease take and release a key of its own, and acknowledge its earlier results.
async fn cycle(service: &Service, leader: u64, leases: &[LeaseId], number: u64) {
    let key = |lease: &LeaseId| lease.0.to_le_bytes();
    let caller =
        |lease: &LeaseId, number| Caller { floor: Number(number - 1), ..caller(*lease, number) };
    let acquire = |lease| plain::acquire(caller(lease, number), key(lease), vec![], 0);
    let grants = all(service, leader, leases.iter().map(acquire).collect()).await;
    let release = |(lease, grant)| Command::Release {
        caller: caller(lease, number + 1),
        key: key(lease).to_vec(),
        token: plain::granted(grant).token,
    };
    all(service, leader, leases.iter().zip(&grants).map(release).collect()).await;
}

fn per_operation(in_flight: u64) -> String {
    run(1, async move {
        let (service, leader) = Service::of_three().await;
        let open = Command::Open { ttl_ms: TTL_MS_MAX, secret: SECRET, label: vec![] };
        let opened = all(&service, leader, vec![open; in_flight as usize]).await;
        let leases: Vec<_> = opened.iter().map(plain::opened).collect();
        // The first cycle grows tables and buffers.
        cycle(&service, leader, &leases, 1).await;
        let before = Counts::of(&service);
        for round in 1..=OPERATIONS / 2 / in_flight {
            cycle(&service, leader, &leases, 1 + 2 * round).await;
        }
        let after = Counts::of(&service);
        let each =
            |count: fn(&Counts) -> u64| (count(&after) - count(&before)) as f64 / OPERATIONS as f64;
        format!(
            "{:.1} allocations, {:.2} messages, {:.0} bytes sent, {:.0} bytes of log",
            each(|it| it.allocations),
            each(|it| it.messages),
            each(|it| it.sent_bytes),
            each(|it| it.log_bytes),
        )
    })
}

#[test]
fn a_lone_operation() {
    assert_eq!(
        per_operation(1),
        "174.3 allocations, 4.19 messages, 624 bytes sent, 816 bytes of log"
    );
}

#[test]
fn one_of_64_operations_in_flight() {
    assert_eq!(
        per_operation(64),
        "20.2 allocations, 0.12 messages, 224 bytes sent, 331 bytes of log"
    );
}
