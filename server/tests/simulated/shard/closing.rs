//! A process closes its sessions beside many busy processes of its program.

use leasehold_protocol::command::Want;
use leasehold_protocol::limits::WANTS_MAX;

use super::neighbours::Client;
use super::*;

const PROCESSES: u64 = 100;
/// The commands of each process. Together they last for about 5 s.
const BACKLOG: u64 = 500;
const DELAY_MS: u32 = 20_000;

struct Scene {
    service: Service,
    leader: u64,
    closer: Client,
    leases: Vec<LeaseId>,
}

impl Scene {
    /// Opens sessions that each hold `locks` with a lock-delay, and then starts the job.
    async fn new(sessions: usize, locks: usize) -> Self {
        let (service, leader) = Service::of_three().await;
        let label = b"job@host:0".to_vec();
        let open = Command::Open { ttl_ms: TTL_MS, secret: SECRET, label };
        let closer = Client::new(0, 0);
        closer.send(&service, leader, vec![open; sessions]);
        until("the sessions are open", || closer.served() == sessions as u64).await;
        let leases: Vec<_> =
            service.state(leader).leases_after(LeaseId(0)).map(|(lease, _)| lease).collect();
        let acquires: Vec<_> = leases.iter().flat_map(|lease| acquires(*lease, locks)).collect();
        let commands = (sessions + acquires.len()) as u64;
        closer.send(&service, leader, acquires);
        until("the locks are held", || closer.served() == commands).await;
        let claims =
            |lease: &LeaseId| service.state(leader).lease(*lease).expect("it lives").claims_len();
        assert!(leases.iter().all(|lease| claims(lease) == locks), "INVALID: refused");

        service.set_round_trips(20);
        for process in 1..=PROCESSES {
            Client::of_program("job", process).flood(&service, leader, BACKLOG);
        }
        sleep_ms(100).await;
        Self { service, leader, closer, leases }
    }

    fn closes(&self) -> Vec<Command> {
        self.leases.iter().map(|lease| Command::Close { lease: *lease, secret: SECRET }).collect()
    }

    /// Sends the commands, and checks that they are answered before the sessions can run out.
    async fn assert_served_in_time(&self, commands: Vec<Command>) {
        let all = self.closer.served() + commands.len() as u64;
        let began_ns = self.service.cluster.world.now_ns();
        self.closer.send(&self.service, self.leader, commands);
        until("the closes are answered", || self.closer.served() == all).await;
        let took = Duration::from_nanos(self.service.cluster.world.now_ns() - began_ns);
        assert!(took < Duration::from_millis(u64::from(TTL_MS) / 2), "{took:?}");
        assert!(!self.ends_with_delays().await);
    }

    async fn ends_with_delays(&self) -> bool {
        let has_ended = |lease: &LeaseId| self.service.has_ended(self.leader, *lease);
        until("the sessions end", || self.leases.iter().all(has_ended)).await;
        self.service.state(self.leader).has_delays()
    }

    /// Sends the closes behind so many other commands that they time out in the queue.
    async fn close_in_vain(&self) {
        self.closer.flood(&self.service, self.leader, BACKLOG);
        sleep_ms(1).await;
        let (answers, served) = (self.closer.answers(), self.closer.served());
        let hasty =
            |command| Request::Command(CommandRequest { shard: SHARD, timeout_ms: 100, command });
        self.closer.ask(&self.service, self.leader, self.closes().into_iter().map(hasty).collect());
        let refused = || self.closer.answers() - answers - (self.closer.served() - served);
        until("the closes are refused", || refused() == self.leases.len() as u64).await;
    }
}

fn key(lease: LeaseId, number: usize) -> Vec<u8> {
    format!("{}/{number}", lease.0).into_bytes()
}

fn acquires(lease: LeaseId, locks: usize) -> Vec<Command> {
    let want = |number| Want {
        key: key(lease, number),
        mode: Mode::EXCLUSIVE,
        limit: 0,
        reentrant: false,
    };
    let wants: Vec<_> = (0..locks).map(want).collect();
    let acquire = |(number, wants): (u64, &[Want])| {
        plain::acquire_all(caller(lease, number), wants.to_vec(), 0, DELAY_MS)
    };
    (1..).zip(wants.chunks(WANTS_MAX)).map(acquire).collect()
}

#[test]
fn large_sessions_are_closed_in_time() {
    run(1, async {
        let scene = Scene::new(8, 500).await;
        scene.assert_served_in_time(scene.closes()).await;
    });
}

#[test]
fn the_largest_session_is_closed_in_time() {
    run(2, async {
        let scene = Scene::new(1, 4_096).await;
        scene.assert_served_in_time(scene.closes()).await;
    });
}

#[test]
fn many_small_sessions_are_closed_in_time() {
    run(3, async {
        let scene = Scene::new(1_000, 1).await;
        scene.assert_served_in_time(scene.closes()).await;
    });
}

#[test]
fn a_close_behind_many_releases_is_in_time() {
    run(4, async {
        let scene = Scene::new(1, 1_500).await;
        let lease = scene.leases[0];
        let release = |number: usize| Command::Release {
            caller: caller(lease, 100 + number as u64),
            key: key(lease, number),
            token: Token(0),
        };
        scene.assert_served_in_time((0..1_500).map(release).chain(scene.closes()).collect()).await;
    });
}

#[test]
fn a_session_that_runs_out_before_its_close_has_its_turn_starts_no_lock_delay() {
    run(5, async {
        let scene = Scene::new(3, 2).await;
        scene.close_in_vain().await;
        assert!(!scene.ends_with_delays().await);
    });
}

#[test]
fn a_session_that_is_used_again_after_a_refused_close_keeps_its_lock_delay() {
    run(6, async {
        let scene = Scene::new(1, 2).await;
        scene.close_in_vain().await;
        let renewal = scene.service.renew(scene.leader, scene.leases[0]);
        until("it is renewed", || renewal.renewal() == Some(Ok(()))).await;
        assert!(scene.ends_with_delays().await);
    });
}
