//! A light client beside busy ones: at the leader, through a follower, and over slow links.

use std::sync::Arc;

use leasehold_protocol::request::AbandonRequest;
use leasehold_server::access::{Local, Pass};

use super::*;

const BACKLOG: u64 = 6_000;

type Answered = (u64, Option<ErrorCode>);

/// A client's connection.
#[derive(Clone)]
pub(super) struct Client {
    connection: Arc<Local>,
    label: String,
    /// The ids of the answered requests in their order, each with its code if it was refused.
    answered: Rc<RefCell<Vec<Answered>>>,
}

impl ReplySink for Client {
    fn reply(&self, id: u64, reply: &Reply) {
        let refusal = if let Reply::Error(error) = reply { Some(error.code) } else { None };
        self.answered.borrow_mut().push((id, refusal));
    }

    fn pass(&self) -> Option<Pass> {
        Some(Pass { connection: Some(self.connection.clone()), ..Pass::default() })
    }
}

impl Client {
    pub(super) fn new(identity: u64, client: u64) -> Self {
        let connection = Arc::new(Local::new(identity, client));
        Self { connection, label: format!("client-{client}"), answered: Rc::default() }
    }

    pub(super) fn of_program(program: &str, process: u64) -> Self {
        Self { label: format!("{program}@host:{process}"), ..Self::new(0, process) }
    }

    pub(super) fn send(&self, service: &Service, node: u64, commands: Vec<Command>) {
        self.ask(service, node, commands.into_iter().map(request).collect());
    }

    pub(super) fn ask(&self, service: &Service, node: u64, requests: Vec<Request>) {
        let shard = service.shards[&node].clone();
        let client = Rc::new(self.clone());
        let submit = async move {
            for (id, request) in (0..).zip(requests) {
                shard.submit(request, ReplyTo::new(client.clone(), id), Origin::Client);
            }
        };
        drop(service.cluster.world.spawn_in(service.cluster.machine(node).domain, submit));
    }

    /// Sends commands that the log takes, but that leave the state as it is.
    pub(super) fn flood(&self, service: &Service, node: u64, count: u64) {
        let who = self.label.clone().into_bytes();
        let key = KEY.to_vec();
        let command = Command::AskYield { key, token: Token(1), who, why: vec![], within_ms: 0 };
        self.send(service, node, vec![command; count as usize]);
    }

    pub(super) fn answers(&self) -> u64 {
        self.answered.borrow().len() as u64
    }

    pub(super) fn served(&self) -> u64 {
        self.answered.borrow().iter().filter(|(_, refusal)| refusal.is_none()).count() as u64
    }

    pub(super) fn refusals(&self) -> Vec<ErrorCode> {
        self.answered.borrow().iter().filter_map(|(_, refusal)| *refusal).collect()
    }
}

fn request(command: Command) -> Request {
    Request::Command(CommandRequest { shard: SHARD, timeout_ms: 60_000, command })
}

/// Three nodes with a round trip of 4 ms, so that a backlog lasts.
async fn distant() -> (Service, u64) {
    let (service, leader) = Service::of_three().await;
    service.set_round_trips(4);
    (service, leader)
}

#[test]
fn a_light_client_passes_a_backlog_which_keeps_its_order() {
    run(1, async {
        let (service, leader) = distant().await;
        let (busy, light) = (Client::new(0, 1), Client::new(0, 2));
        busy.flood(&service, leader, BACKLOG);
        sleep_ms(1).await;
        light.flood(&service, leader, 1);
        until("the light client is served", || light.served() == 1).await;
        assert!(busy.served() < BACKLOG / 4, "it came after {}", busy.served());
        until("the backlog is served", || busy.served() == BACKLOG).await;
        assert!(busy.answered.borrow().is_sorted());
    });
}

#[test]
fn a_light_client_passes_a_backlog_through_the_same_follower() {
    run(2, async {
        let (service, leader) = distant().await;
        let (busy, light) = (Client::new(0, 1), Client::new(0, 2));
        let follower = leader % 3 + 1;
        // The link to the leader is open before the flood.
        service.open(follower).await;
        busy.flood(&service, follower, BACKLOG);
        sleep_ms(1).await;
        light.flood(&service, follower, 1);
        until("the light client is answered", || !light.answered.borrow().is_empty()).await;
        let before = busy.served();
        assert_eq!(light.served(), 1);
        until("all are answered", || busy.answered.borrow().len() as u64 == BACKLOG).await;
        assert!(busy.served() < BACKLOG, "INVALID: the link was never full");
        assert!(before < busy.served() / 2, "it came after {before} of {}", busy.served());
    });
}

#[test]
fn an_identity_gains_nothing_by_more_clients() {
    run(3, async {
        let (service, leader) = distant().await;
        let many: Vec<_> = (1..=4).map(|client| Client::new(1, client)).collect();
        let single = Client::new(2, 5);
        for client in many.iter().chain([&single]) {
            client.flood(&service, leader, BACKLOG);
        }
        until("half of one backlog is served", || single.served() > BACKLOG / 2).await;
        let together: u64 = many.iter().map(Client::served).sum();
        assert!(together.abs_diff(single.served()) < 200, "{together}, {}", single.served());
    });
}

#[test]
fn a_client_gains_nothing_by_more_connections() {
    run(5, async {
        let (service, leader) = distant().await;
        // As long as the other label, so that their commands cost the same.
        let many: Vec<_> = (1..=4)
            .map(|id| Client { label: "one-of-4".to_owned(), ..Client::new(0, id) })
            .collect();
        let single = Client::new(0, 5);
        for client in many.iter().chain([&single]) {
            client.flood(&service, leader, BACKLOG);
        }
        until("half of one backlog is served", || single.served() > BACKLOG / 2).await;
        let shares: Vec<_> = many.iter().map(Client::served).collect();
        assert!(shares.iter().all(|share| share.abs_diff(single.served() / 4) < 50), "{shares:?}");
    });
}

#[test]
fn a_program_gains_nothing_by_more_processes_which_share_equally() {
    run(6, async {
        let (service, leader) = distant().await;
        let job: Vec<_> = (1..=4).map(|id| Client::of_program("job", id)).collect();
        let single = Client::of_program("service", 5);
        // As after a restart, their first commands name sessions that the node does not know.
        let cancel = Command::Cancel { caller: caller(LeaseId(0), 2), release_if_granted: false };
        for client in job.iter().chain([&single]) {
            client.send(&service, leader, vec![cancel.clone()]);
            until("it is answered", || client.served() == 1).await;
        }
        for client in job.iter().chain([&single]) {
            client.flood(&service, leader, BACKLOG);
        }
        until("half of one backlog is served", || single.served() > BACKLOG / 2).await;
        let shares: Vec<_> = job.iter().map(Client::served).collect();
        assert!(shares.iter().all(|share| share.abs_diff(single.served() / 4) < 70), "{shares:?}");
    });
}

#[test]
fn neither_a_close_nor_an_abandon_overtakes_the_release_before_it() {
    for (is_abandon, is_forwarded) in [(false, false), (false, true), (true, false), (true, true)] {
        run(4, async move {
            let (service, leader) = distant().await;
            // As on a real core, where a follower's tasks forward requests in the order of their start.
            service.cluster.world.run_in_order();
            let node = if is_forwarded { leader % 3 + 1 } else { leader };
            let lease = service.open(node).await;
            let token = service.acquire(node, lease, 1).await.token;
            let cancel = Command::Cancel { caller: caller(lease, 5), release_if_granted: false };
            let mut requests = vec![request(cancel); 1_000];
            requests.push(request(release(lease, 3, token)));
            requests.push(if is_abandon {
                let cause = b"crashed".to_vec();
                Request::Abandon(AbandonRequest {
                    shard: SHARD,
                    lease,
                    secret: SECRET,
                    cause,
                    timeout_ms: 60_000,
                })
            } else {
                request(Command::Close { lease, secret: SECRET })
            });
            let client = Client::new(0, 1);
            client.ask(&service, node, requests);
            until("all are served", || client.served() == 1_002).await;
            assert!(client.answered.borrow().is_sorted(), "{is_abandon}, {is_forwarded}");
        });
    }
}
