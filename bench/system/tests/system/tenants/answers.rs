//! No answer to a request tells one tenant what another has: for a key that is held and for one that
//! was never used, for a live lease of the other and for one that has ended, a node says the same.

use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;
use leasehold_harness::wire::Wire;
use leasehold_protocol::command::{Caller, Command, OwnLease, Want};
use leasehold_protocol::ids::{LeaseId, Mode, NodeId, Number, Secret, ShardId, Token};
use leasehold_protocol::member::{MemberChange, MemberChangeRequest};
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{
    BackupRequest, ClaimRequest, CommandRequest, Freshness, GetRequest, HoldsRequest, ListRequest,
    RenewItem, RenewRequest, Request, SessionsRequest, TransferRequest,
};
use leasehold_protocol::watch::{WatchFrom, WatchRequest};
use leasehold_testkit::plain;

use super::Tenant;

const SHARD: ShardId = ShardId(0);
const TIMEOUT_MS: u32 = 5_000;

/// A session over the bare protocol.
struct Client {
    wire: Wire,
    secret: Secret,
    lease: LeaseId,
    /// Number of the last command.
    number: u64,
}

/// Something that the other tenant has, or something that does not exist.
#[derive(Clone, Copy)]
struct Thing {
    key: &'static [u8],
    lease: LeaseId,
    token: Token,
}

const fn of(command: Command) -> Request {
    Request::Command(CommandRequest { shard: SHARD, timeout_ms: TIMEOUT_MS, command })
}

fn outcome(reply: Reply) -> Outcome {
    let Reply::Outcome(reply) = reply else { panic!("no outcome: {reply:?}") };
    reply.outcome
}

impl Client {
    fn open(cluster: &Cluster, tenant: Tenant, secret: Secret) -> Self {
        let addr = cluster.addresses(1).client;
        let wire = Wire::connect_as(addr, &tenant.token(), PATIENCE).expect("connected");
        let mut client = Self { wire, secret, lease: LeaseId(0), number: 0 };
        let open = Command::Open { ttl_ms: 600_000, secret, label: Vec::new() };
        let lease = plain::opened(&outcome(client.ask(&of(open))));
        client.lease = lease;
        client
    }

    fn ask(&mut self, request: &Request) -> Reply {
        self.wire.call(request, PATIENCE).expect("an answer")
    }

    /// The sender of the next command, as the owner of this lease.
    fn caller(&mut self, lease: LeaseId) -> Caller {
        self.number += 3;
        let number = Number(self.number);
        Caller { lease, secret: self.secret, number, floor: Number(0), acks: Vec::new() }
    }

    fn acquire(&mut self, key: &[u8], own: Option<OwnLease>) -> Grant {
        let (caller, value, mode) = (self.caller(self.lease), Vec::new(), Mode::EXCLUSIVE);
        let acquire = Command::Acquire { caller, key: key.into(), mode, own, value, wait_ms: 0 };
        let Outcome::Granted(grant) = outcome(self.ask(&of(acquire))) else { panic!("not free") };
        grant
    }

    /// Requests about a key, in this client's own name.
    fn about_key(&mut self, thing: Thing, own: LeaseId) -> Vec<Request> {
        let Thing { key, token, .. } = thing;
        let (key, value, who) = (key.to_vec(), Vec::new(), Vec::new());
        let (mode, secret, why) = (Mode::EXCLUSIVE, self.secret, Vec::new());
        let mut caller = || self.caller(self.lease);
        let want = |key: &[u8], mode| {
            let limit = if mode == Mode::EXCLUSIVE { 0 } else { 2 };
            Want { key: key.into(), mode, limit, reentrant: false }
        };
        let several = |caller, wants| plain::acquire_all(caller, wants, 0, 0);
        let acquire = |caller, wait_ms| Command::Acquire {
            caller,
            key: key.clone(),
            mode,
            own: None,
            value: Vec::new(),
            wait_ms,
        };
        let commands = [
            acquire(caller(), 0),
            acquire(caller(), 1_000),
            several(caller(), vec![want(b"red/other", mode), want(&key, mode)]),
            several(caller(), vec![want(&key, Mode::permits(1))]),
            Command::Convert { caller: caller(), key: key.clone(), token, mode: Mode::SHARED },
            Command::SetValue { caller: caller(), key: key.clone(), token, value },
            Command::Release { caller: caller(), key: key.clone(), token },
            Command::Release { caller: caller(), key: key.clone(), token: Token(1) },
            Command::ReleaseOwn { lease: own, secret, key: key.clone(), token },
            Command::AskYield {
                key: key.clone(),
                token,
                who: who.clone(),
                why: why.clone(),
                within_ms: 1,
            },
            Command::ForceRelease { key: key.clone(), token, who: who.clone(), why, now: true },
            Command::SetLimit { key: key.clone(), limit: 2, who },
        ];
        let (limit, timeout_ms, freshness) = (10, TIMEOUT_MS, Freshness::Stale);
        let (after, holders_after, from) = (Vec::new(), LeaseId(0), WatchFrom::State);
        let watch =
            |prefix| WatchRequest { shard: SHARD, prefix, key: key.clone(), from: from.clone() };
        let reads = [
            Request::Get(GetRequest { key: key.clone(), holders_after, freshness, timeout_ms }),
            Request::List(ListRequest {
                shard: SHARD,
                prefix: key.clone(),
                after,
                limit,
                freshness,
                timeout_ms,
            }),
            Request::Watch(watch(false)),
            Request::Watch(watch(true)),
        ];
        commands.map(of).into_iter().chain(reads).collect()
    }

    /// Requests in the name of a lease, with this client's own secret.
    fn about_lease(&mut self, thing: Thing) -> Vec<Request> {
        let Thing { key, lease, token } = thing;
        let (secret, key, timeout_ms) = (self.secret, key.to_vec(), TIMEOUT_MS);
        let mut caller = || self.caller(lease);
        let acquire = |caller, wait_ms| {
            let (key, mode, value) = (b"red/other".to_vec(), Mode::EXCLUSIVE, Vec::new());
            Command::Acquire { caller, key, mode, own: None, value, wait_ms }
        };
        let commands = [
            acquire(caller(), 0),
            acquire(caller(), 1_000),
            Command::Cancel { caller: caller(), release_if_granted: true },
            Command::Release { caller: caller(), key: key.clone(), token },
            Command::ReleaseAll { caller: caller(), acquire: Number(3) },
            Command::ReleaseOwn { lease, secret, key, token },
            Command::Close { lease, secret },
        ];
        let version = leasehold_protocol::ids::HoldSetVersion(0);
        let items = vec![RenewItem { lease, secret, version }];
        let number = Number(3);
        let others = [
            Request::Renew(RenewRequest { shard: SHARD, timeout_ms, items }),
            Request::Holds(HoldsRequest { shard: SHARD, lease, secret, timeout_ms }),
            Request::Claim(ClaimRequest { shard: SHARD, lease, secret, number, timeout_ms }),
        ];
        commands.map(of).into_iter().chain(others).collect()
    }

    /// What the client learns from a refusal; anything else is a fault.
    fn refusal(&mut self, request: &Request, thing: Thing) -> String {
        let text = match self.ask(request) {
            Reply::Error(error) => format!("an error: {error}"),
            Reply::Outcome(reply) => match reply.outcome {
                Outcome::Refused { code, token, .. } => format!("an outcome: {code}, {token}"),
                outcome => panic!("{request:?} was done: {outcome:?}"),
            },
            Reply::Renewed(reply) => {
                let [result] = reply.results[..] else { panic!("one lease, one result") };
                format!(
                    "{:?}, {}, {:?}",
                    result.error.expect("a refusal"),
                    result.ttl_ms,
                    result.version
                )
            }
            reply => panic!("{request:?} was answered: {reply:?}"),
        };
        text.replace(std::str::from_utf8(thing.key).expect("UTF-8"), "KEY")
    }
}

/// CVE-2026-33413 (etcd): kinds of requests without a check.
/// CVE-2026-44283, CVE-2023-32082 (etcd): another client's lease could be used, and what belonged to it could be read.
#[test]
fn no_answer_depends_on_what_another_tenant_has() {
    let _slot = process::beside_others();
    let permissions = Some(Tenant::ALL.map(Tenant::section).concat());
    let spec = Spec { nodes: 1, permissions, ..Spec::default() };
    let cluster = Cluster::start(spec).expect("a cluster");
    let mut blue = Client::open(&cluster, Tenant::Blue, Secret([1; 16]));
    let grant = blue.acquire(b"blue/held", None);
    let mut red = Client::open(&cluster, Tenant::Red, Secret([2; 16]));
    let own = OwnLease { ttl_ms: 600_000, secret: red.secret };
    let own = red.acquire(b"red/own", Some(own)).lease;

    // Lease ids are consecutive, so every client knows from its own ones which were ever given out.
    let mut ended = Client::open(&cluster, Tenant::Blue, Secret([3; 16]));
    let close = of(Command::Close { lease: ended.lease, secret: ended.secret });
    assert!(matches!(outcome(ended.ask(&close)), Outcome::Closed { .. }));

    let held = Thing { key: b"blue/held", lease: blue.lease, token: grant.token };
    let free = Thing { key: b"blue/free", lease: ended.lease, token: grant.token };
    let requests = |red: &mut Client, thing| {
        let mut requests = red.about_key(thing, own);
        requests.extend(red.about_lease(thing));
        requests
    };
    let pairs = requests(&mut red, held).into_iter().zip(requests(&mut red, free));
    let mut leaks = Vec::new();
    for (about_held, about_free) in pairs {
        let (said, expected) = (red.refusal(&about_held, held), red.refusal(&about_free, free));
        if said != expected {
            leaks.push(format!("{about_held:?}: {said}; otherwise {expected}"));
        }
    }
    assert!(leaks.is_empty(), "{leaks:#?}");
    for request in [
        Request::Sessions(SessionsRequest {
            shard: SHARD,
            after: LeaseId(0),
            limit: 10,
            timeout_ms: TIMEOUT_MS,
        }),
        Request::Transfer(TransferRequest { shard: SHARD, to: NodeId(0), timeout_ms: TIMEOUT_MS }),
        Request::Backup(BackupRequest { shard: SHARD, ticket: 0, part: 0, timeout_ms: TIMEOUT_MS }),
        Request::MemberChange(MemberChangeRequest {
            change: MemberChange::Remove { node: NodeId(1) },
            timeout_ms: TIMEOUT_MS,
        }),
    ] {
        assert!(red.refusal(&request, free).contains("permission_denied"), "{request:?}");
    }

    // Blue has its lock, and nobody waits for it.
    let get = plain::get(held.key.to_vec(), Freshness::Linearizable, TIMEOUT_MS);
    let Reply::Keys(reply) = blue.ask(&get) else { panic!("it may read") };
    let key = &reply.keys[0];
    assert_eq!((key.holders[0].token, key.waiters_total), (grant.token, 0), "{key:?}");
}
