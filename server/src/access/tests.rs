//! The file, the credentials and the check of requests. Names of vulnerabilities of other systems
//! stand where a test shows that Leasehold does not have them.

use leasehold_core::State;
use leasehold_protocol::command::{Caller, Command, OwnLease, Want};
use leasehold_protocol::ids::{
    HoldSetVersion, LeaseId, Mode, NodeId, Number, RequestId, Secret, ShardId, Token,
};
use leasehold_protocol::limits::LABEL_LEN_MAX;
use leasehold_protocol::load::LoadRequest;
use leasehold_protocol::member::{MemberChange, MemberChangeRequest, MembersRequest};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::request::{
    AbandonRequest, BackupRequest, CauseRequest, ClaimRequest, CommandRequest, Freshness,
    GetRequest, HoldsRequest, ListAheadRequest, ListRequest, RenewItem, RenewRequest, Request,
    SessionsRequest, StatusRequest, TransferRequest, WaitersRequest,
};
use leasehold_protocol::watch::{UnwatchRequest, WatchFrom, WatchRequest};

use sha2::Digest as _;

use super::*;

const SECRET: Secret = Secret([7; 16]);
const TOKEN: &str = "an access token of more than 32 bytes";

fn token_hash() -> String {
    data_encoding::HEXLOWER.encode(&sha2::Sha256::digest(TOKEN))
}

fn file(text: &str) -> Permissions {
    parse(text).unwrap_or_else(|problems| panic!("{problems:?}"))
}

fn problems(text: &str) -> String {
    parse(text).expect_err(text).join("\n")
}

fn local() -> Remote {
    Remote::plain(([127, 0, 0, 1], 40_000).into())
}

fn principal(name: &str, permissions: &Permissions) -> Principal {
    let credential = Credential::Name(name.into());
    let identity = Arc::clone(permissions.identity(&credential).expect(name));
    let seat = Seats::default().take(&identity, 1, 1).expect("the first");
    let (watches, upkeep) = (Seats::default(), Arc::new(Upkeep::beside(identity.quota.rate)));
    Principal {
        credential,
        identity,
        is_rescuer: false,
        watches,
        upkeep,
        _seat: Some(Arc::new(seat)),
        is_over_quota: false,
    }
}

fn caller() -> Caller {
    let (lease, number, floor) = (LeaseId(1), Number(1), Number(0));
    Caller { lease, secret: SECRET, number, floor, acks: Vec::new() }
}

fn acquire(key: &str) -> Command {
    Command::Acquire {
        caller: caller(),
        key: key.into(),
        mode: Mode::EXCLUSIVE,
        own: Some(OwnLease { ttl_ms: 5000, secret: SECRET }),
        value: b"value".to_vec(),
        wait_ms: 0,
    }
}

fn acquire_all(keys: &[&str]) -> Command {
    let want =
        |key: &&str| Want { key: (*key).into(), mode: Mode::EXCLUSIVE, limit: 0, reentrant: false };
    Command::AcquireAll {
        caller: caller(),
        wants: keys.iter().map(want).collect(),
        own: None,
        value: Vec::new(),
        wait_ms: 0,
        delay_ms: 0,
    }
}

fn of(command: Command) -> Request {
    Request::Command(CommandRequest { shard: ShardId(0), timeout_ms: 0, command })
}

fn get(key: &str) -> Request {
    let (holders_after, freshness) = (LeaseId(0), Freshness::Stale);
    Request::Get(GetRequest { key: key.into(), holders_after, freshness, timeout_ms: 0 })
}

fn list(prefix: &str) -> Request {
    Request::List(ListRequest {
        shard: ShardId(0),
        prefix: prefix.into(),
        after: Vec::new(),
        limit: 10,
        freshness: Freshness::Stale,
        timeout_ms: 0,
    })
}

fn list_ahead(prefix: &str) -> Request {
    let Request::List(list) = list(prefix) else { unreachable!() };
    Request::ListAhead(ListAheadRequest { list, skip: 1 })
}

fn watch(key: &str, prefix: bool) -> Request {
    let (shard, from) = (ShardId(0), WatchFrom::State);
    Request::Watch(WatchRequest { shard, prefix, key: key.into(), from })
}

fn force_release(key: &str) -> Command {
    let (who, why) = (b"me".to_vec(), Vec::new());
    Command::ForceRelease { key: key.into(), token: Token(1), who, why, now: false }
}

/// Whether the identity may send the request.
fn may(principal: &Principal, request: &Request) -> bool {
    match principal.permit(&local(), &mut request.clone()) {
        Ok(()) => true,
        Err(error) => {
            assert_eq!(error.code, ErrorCode::PERMISSION_DENIED, "{error}");
            let name = &*principal.identity.name;
            assert!(error.message.starts_with(name), "it names the identity: {error}");
            false
        }
    }
}

/// Requests that need a right on `key`, or a right that no key gives.
fn demanding(key: &str) -> Vec<Request> {
    let (shard, timeout_ms, limit) = (ShardId(0), 0, 10);
    let (token, who) = (Token(1), Vec::new());
    let (key_bytes, value, mode) = (key.as_bytes().to_vec(), Vec::new(), Mode::SHARED);
    vec![
        of(Command::Open { ttl_ms: 5000, secret: SECRET, label: Vec::new() }),
        of(acquire(key)),
        of(acquire_all(&[key])),
        of(Command::Convert { caller: caller(), key: key_bytes.clone(), token, mode }),
        of(Command::SetValue { caller: caller(), key: key_bytes.clone(), token, value }),
        of(Command::AskYield {
            key: key_bytes.clone(),
            token,
            who: who.clone(),
            why: Vec::new(),
            within_ms: 1,
        }),
        of(force_release(key)),
        of(Command::SetLimit { key: key_bytes, limit: 2, who }),
        get(key),
        Request::Waiters(WaitersRequest { key: key.into(), timeout_ms }),
        Request::Cause(CauseRequest { key: key.into(), token, timeout_ms }),
        list(key),
        list_ahead(key),
        watch(key, false),
        watch(key, true),
        Request::Sessions(SessionsRequest { shard, after: LeaseId(0), limit, timeout_ms }),
        Request::Transfer(TransferRequest { shard, to: NodeId(0), timeout_ms }),
        Request::Backup(BackupRequest { shard, ticket: 0, part: 0, timeout_ms }),
        Request::MemberChange(MemberChangeRequest {
            change: MemberChange::Remove { node: NodeId(1) },
            timeout_ms,
        }),
    ]
}

/// Requests that every identity may send.
fn open_to_all() -> Vec<Request> {
    let (shard, timeout_ms, lease, secret) = (ShardId(0), 0, LeaseId(1), SECRET);
    let (key, token, caller) = (b"k".to_vec(), Token(1), caller());
    vec![
        of(Command::Cancel { caller: caller.clone(), release_if_granted: true }),
        of(Command::Release { caller: caller.clone(), key: key.clone(), token }),
        of(Command::ReleaseOwn { lease, secret, key, token }),
        of(Command::ReleaseAll { caller, acquire: Number(1) }),
        of(Command::Close { lease, secret }),
        Request::Abandon(AbandonRequest { shard, lease, secret, cause: Vec::new(), timeout_ms }),
        Request::Renew(RenewRequest { shard, timeout_ms, items: Vec::new() }),
        Request::Holds(HoldsRequest { shard, lease, secret, timeout_ms }),
        Request::Claim(ClaimRequest { shard, lease, secret, number: Number(1), timeout_ms }),
        Request::Status(StatusRequest { timeout_ms }),
        Request::Members(MembersRequest { timeout_ms }),
        Request::Unwatch(UnwatchRequest { id: RequestId(1) }),
        Request::WhoAmI,
    ]
}

#[test]
fn an_identity_without_rights_may_only_give_back_and_look_at_the_nodes() {
    // CVE-2026-33413 (etcd), CVE-2020-7955 (Consul): some kinds of requests had no check.
    // CVE-2023-1299 (Nomad): an identity without rules was taken for an administrator.
    let nobody = principal("nobody", &file("[nobody]"));
    for request in demanding("k") {
        assert!(!may(&nobody, &request), "{request:?}");
    }
    for request in open_to_all() {
        assert!(may(&nobody, &request), "{request:?}");
    }
}

#[test]
fn only_an_administrator_sees_the_load_of_other_identities() {
    let permissions = file("[tenant]\nread = [\"*\"]\n[admin]\nadmin = true");
    for asked in ["", "admin"] {
        for (sender, shown) in [("tenant", "tenant"), ("admin", asked)] {
            let mut request = Request::Load(LoadRequest { identity: asked.into() });
            principal(sender, &permissions).permit(&local(), &mut request).expect("permitted");
            assert_eq!(request, Request::Load(LoadRequest { identity: shown.into() }));
        }
    }
}

#[test]
fn each_right_allows_its_requests_alone() {
    let permissions = file(
        "[reader]\nread = [\"k\"]\n[locker]\nlock = [\"k*\"]\n[forcer]\nforce = [\"*\"]\n\
         [admin]\nadmin = true",
    );
    let allowed = |name: &str| -> Vec<usize> {
        let principal = principal(name, &permissions);
        let requests = demanding("k").into_iter().enumerate();
        requests.filter(|(_, request)| may(&principal, request)).map(|(at, _)| at).collect()
    };
    assert_eq!(
        allowed("reader"),
        [8, 9, 10, 13],
        "get, waiters, cause, and watch of the key alone"
    );
    assert_eq!(allowed("locker"), [0, 1, 2, 3, 4, 5, 8, 9, 10, 11, 12, 13, 14]);
    assert_eq!(allowed("forcer"), [6, 7, 8, 9, 10, 11, 12, 13, 14]);
    assert_eq!(allowed("admin"), [15, 16, 17, 18]);
}

#[test]
fn a_refusal_quotes_no_more_than_a_key_can_have() {
    let nobody = principal("nobody", &file("[nobody]"));
    let error = nobody.permit(&local(), &mut get(&"x".repeat(60_000))).expect_err("no right");
    assert!(error.message.ends_with("see `leasehold whoami`"), "{error}");
}

#[test]
fn every_key_of_an_acquire_is_checked() {
    // CVE-2026-33343 (etcd): operations inside of a transaction were not checked.
    let billing = principal("billing", &file("[billing]\nlock = [\"billing/*\"]"));
    let own: Vec<String> = (0..63).map(|n| format!("billing/{n}")).collect();
    let mut keys: Vec<&str> = own.iter().map(String::as_str).collect();
    assert!(may(&billing, &of(acquire_all(&keys))));
    keys.push("jobs/1");
    let mut request = of(acquire_all(&keys));
    let error = billing.permit(&local(), &mut request).expect_err("the last is forbidden");
    assert!(error.message.contains("billing may not lock \"jobs/1\""), "{error}");
}

#[test]
fn patterns_end_where_they_say() {
    // CVE-2026-73499 (etcd), CVE-2019-12291 (Consul), CVE-2025-4922 (Nomad): a prefix reached beyond the rule.
    let bill = principal("bill", &file("[bill]\nlock = [\"bill\", \"jobs/a/*\"]"));
    assert!(may(&bill, &of(acquire("bill"))) && may(&bill, &of(acquire("jobs/a/1"))));
    for key in ["billing", "bil", "", "jobs/a", "jobs/ab/1", "jobs/"] {
        assert!(!may(&bill, &of(acquire(key))), "{key}");
    }
    assert!(may(&bill, &list("jobs/a/")) && may(&bill, &watch("jobs/a/1", true)));
    for prefix in ["", "b", "bill", "jobs", "jobs/", "jobs/a"] {
        assert!(!may(&bill, &list(prefix)) && !may(&bill, &watch(prefix, true)), "{prefix}");
    }
    let jobs = principal("jobs", &file("[jobs]\nread = [\"jobs\"]"));
    assert!(!may(&jobs, &get("jobs2")) && !may(&jobs, &watch("jobs", true)));
}

#[test]
fn a_quota_holds_back_requests_but_no_renewal_and_no_release() {
    let permissions = file("[hasty]\nlock = [\"*\"]\nrate = 3");
    let hasty = principal("hasty", &permissions);
    let sent = |count: usize| (0..count).filter(|_| hasty.permit(&local(), &mut get("k")).is_ok());
    assert_eq!(sent(5).count(), 3);
    let error = hasty.permit(&local(), &mut get("k")).expect_err("none is left");
    assert_eq!((error.code, error.retry_after_ms), (ErrorCode::QUOTA_REACHED, 500));
    assert!(error.is_rate_limit());
    let [free @ .., claim, _, _, _, _] = &open_to_all()[..] else { panic!("all of them") };
    for request in free {
        assert!(may(&hasty, request), "{request:?}");
    }
    let error = hasty.permit(&local(), &mut claim.clone()).expect_err("none is left");
    assert_eq!(error.code, ErrorCode::QUOTA_REACHED);
    for _ in 0..10 {
        permissions.refill(1);
        let half = sent(5).count();
        permissions.refill(1);
        assert_eq!(half + sent(5).count(), 3, "a second's");
    }
    permissions.refill(10);
    assert_eq!(sent(5).count(), 3, "no more than a second's are saved up");
}

/// With an allowance for each connection, a client could have as many requests as it likes.
#[test]
fn connections_of_one_identity_share_its_allowance() {
    let permissions = file("[hasty]\nlock = [\"*\"]\nrate = 3\n[other]\nlock = [\"*\"]\nrate = 3");
    let [one, two, other] = ["hasty", "hasty", "other"].map(|name| principal(name, &permissions));
    let is_permitted = |who: &Principal| who.permit(&local(), &mut get("k")).is_ok();
    assert_eq!([&one, &two, &one, &two].map(is_permitted), [true, true, true, false]);
    assert!(is_permitted(&other));
}

#[test]
fn allowances_are_refilled_once_in_each_period_however_many_cores_ask_for_it() {
    const PERIOD_NS: u64 = REFILL_MS as u64 * 1_000_000;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("permissions.toml");
    std::fs::write(&path, "[hasty]\nlock = [\"*\"]\nrate = 2").expect("written");
    let access = Access::open(Some(&path)).expect("a right file");
    access.refill(100 * PERIOD_NS);
    let hasty = principal("hasty", &access.permissions());
    let sent = || (0..5).filter(|_| hasty.permit(&local(), &mut get("k")).is_ok()).count();
    assert_eq!(sent(), 2);
    for core in 0..4 {
        access.refill(101 * PERIOD_NS + core);
    }
    assert_eq!(sent(), 1);
}

#[test]
fn watches_of_all_connections_of_an_identity_count_together() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("permissions.toml");
    let token = format!("token-sha256 = \"{}\"", token_hash());
    std::fs::write(&path, format!("[a]\nread = [\"*\"]\nwatches = 2\n{token}")).expect("written");
    let access = Access::open(Some(&path)).expect("a right file");
    let connect = || access.identify(&local(), TOKEN.as_bytes()).expect("known").expect("asked");
    let (one, other) = (connect(), connect());
    let first = one.begin_watch().expect("one");
    let _second = other.begin_watch().expect("two");
    let error = one.begin_watch().expect_err("a third");
    assert_eq!(error.message, "a has as many watches at this node as it may: 2");
    drop(first);
    assert!(other.begin_watch().is_ok());
}

#[test]
fn a_flood_of_renewals_or_releases_ends_and_harms_neither_the_other_nor_other_connections() {
    let permissions = file("[a]\nrate = 3\n[free]");
    let [flood, other, free] = ["a", "a", "free"].map(|name| principal(name, &permissions));
    let items =
        vec![RenewItem { lease: LeaseId(1), secret: SECRET, version: HoldSetVersion(0) }; 1024];
    let mut renew = Request::Renew(RenewRequest { shard: ShardId(0), timeout_ms: 1, items });
    let mut release = of(Command::Close { lease: LeaseId(1), secret: SECRET });
    let sent = |who: &Principal, request: &mut Request| {
        (0..10_000).take_while(|_| who.permit(&local(), request).is_ok()).count()
    };
    assert_eq!(sent(&flood, &mut renew), 1_000 / 17);
    assert_eq!(sent(&flood, &mut release), 5_000);
    assert_eq!(sent(&other, &mut renew), 1_000 / 17);
    assert_eq!(sent(&free, &mut release), 10_000);
    flood.refill();
    assert_eq!(sent(&flood, &mut release), 2_500);
}

/// Otherwise a client that is connected already could go on without limits.
#[test]
fn a_new_rate_also_limits_the_releases_of_present_connections() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("permissions.toml");
    let write = |rate: &str| {
        let token = token_hash();
        std::fs::write(&path, format!("[a]\ntoken-sha256 = \"{token}\"\n{rate}")).expect("written");
    };
    write("");
    let access = Access::open(Some(&path)).expect("a right file");
    let former = access.identify(&local(), TOKEN.as_bytes()).expect("known").expect("asked");
    write("rate = 3");
    access.reload(&Metrics::new(1, 1), |digest| digest);
    let present = access.renew(&former).expect("it is still known");
    let mut release = of(Command::Close { lease: LeaseId(1), secret: SECRET });
    let mut sent = |who: &Principal| {
        (0..10_000).take_while(|_| who.permit(&local(), &mut release).is_ok()).count()
    };
    assert_eq!((sent(&former), sent(&present)), (10_000, 5_000));
}

#[test]
fn a_seat_is_free_again_when_its_connection_ends() {
    let permissions = file("[a]\n[b]");
    let [a, b] = ["a", "b"].map(|name| principal(name, &permissions).identity);
    let seats = Seats::default();
    let first = seats.take(&a, 1, 2).expect("one");
    let _second = seats.take(&a, 1, 2).expect("two");
    assert!(seats.take(&a, 1, 2).is_none() && seats.take(&b, 1, 1).is_some());
    drop(first);
    assert!(seats.take(&a, 1, 2).is_some());
}

/// A shard's state, and what its leader counts.
struct Used {
    state: State,
    usage: Usage,
}

impl Used {
    fn new(permissions: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("permissions.toml");
        std::fs::write(&path, permissions).expect("written");
        let usage = Usage::new(Access::open(Some(&path)).expect("a right file"));
        let mut used = Self { state: State::new(ShardId(0)), usage };
        used.apply(&Command::Begin { token_base: Token(1) });
        used
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        self.state.apply(0, command, &mut Vec::new())
    }

    fn open(&mut self, label: &str) -> LeaseId {
        let label = label.into();
        match self.apply(&Command::Open { ttl_ms: 5_000, secret: SECRET, label }) {
            Outcome::Opened { lease, .. } => lease,
            other => panic!("{other:?}"),
        }
    }

    fn follow(&self, lease: LeaseId) {
        self.usage.follow(lease, self.state.lease(lease).as_ref());
    }

    fn session(&self, label: &str) -> Result<Option<Seat>, ErrorReply> {
        self.usage.reserve(label, Resource::Session)
    }
}

#[test]
fn sessions_count_from_the_request_to_their_end_and_by_their_labels() {
    let text = "[few]\nsessions = 2\n[\"spiffe://x/few\"]\nsessions = 1\n[many]";
    let mut used = Used::new(text);
    used.usage.complete();
    let first = used.session("few/one").expect("room").expect("a limited identity");
    let second = used.session("few/two").expect("room");
    let error = used.session("few/three").expect_err("two are being opened");
    assert_eq!((error.code, error.retry_after_ms), (ErrorCode::QUOTA_REACHED, 20));
    assert_eq!(error.message, "few has as many sessions in this shard as it may: 2");
    for other in ["many/few/one", "spiffe://x/few/one", "fewer", "few", ""] {
        used.session(other).expect(other);
    }
    drop(second);
    let one = used.open("few/one");
    used.follow(one);
    drop(first);
    // A new leader finds them in any order, and some were opened meanwhile.
    used.follow(one);
    let two = used.open("few/two/a");
    used.follow(two);
    assert_eq!(used.session("few/three").expect_err("two are open").retry_after_ms, 1_000);
    used.apply(&Command::Close { lease: one, secret: SECRET });
    used.follow(one);
    assert!(used.session("few/three").is_ok());
    used.usage.begin();
    // Otherwise an identity could have its quota once more after each restart.
    assert_eq!(used.session("few/a").expect_err("not counted yet").code, ErrorCode::BUSY);
    assert!(used.session("many/a").is_ok());
    used.usage.complete();
    assert_eq!(["few/a", "few/b"].map(|label| used.session(label).is_ok()), [true; 2]);
}

#[test]
fn locks_count_whether_held_or_waited_for_and_with_a_lease_of_their_own() {
    let mut used = Used::new("[few]\nlocks = 3\nsessions = 2");
    used.usage.complete();
    let [holder, other] = ["few/holder", "few/other"].map(|label| used.open(label));
    let take = |used: &mut Used, session, key: &str| {
        let mut command = acquire(key);
        let Command::Acquire { caller, wait_ms, .. } = &mut command else { unreachable!() };
        (caller.lease, *wait_ms) = (session, 5_000);
        let outcome = used.apply(&command);
        used.follow(session);
        if let Outcome::Granted(grant) = outcome {
            used.follow(grant.lease);
        }
        outcome
    };
    let reserve = |used: &Used, count| used.usage.reserve("few/x", Resource::Locks(count));
    let Outcome::Granted(grant) = take(&mut used, holder, "k") else { panic!("the key is free") };
    assert_ne!(grant.lease, holder);
    assert!(matches!(take(&mut used, other, "k"), Outcome::Queued { .. }));
    assert!(reserve(&used, 2).is_err());
    let asked = reserve(&used, 1).expect("room for one");
    let error = reserve(&used, 1).expect_err("it is being asked for");
    assert_eq!(error.message, "few holds or waits for as many keys in this shard as it may: 3");
    drop(asked);
    // It will never fit, so nobody should wait for that.
    assert_eq!(reserve(&used, 4).expect_err("too many").code, ErrorCode::PERMISSION_DENIED);
    // The lease of the hold is no session, and ends with it.
    assert!(used.session("few/third").is_err());
    used.apply(&Command::Expire { lease: grant.lease });
    used.follow(grant.lease);
    used.apply(&Command::Close { lease: other, secret: SECRET });
    used.follow(other);
    assert!(reserve(&used, 3).is_ok() && used.session("few/third").is_ok());
}

#[test]
fn what_only_nodes_send_is_refused_from_everybody() {
    let all = "[all]\nlock = [\"*\"]\nforce = [\"*\"]\nadmin = true";
    let mut expire = of(Command::Expire { lease: LeaseId(1) });
    let error = principal("all", &file(all)).permit(&local(), &mut expire).expect_err("internal");
    assert_eq!(error.code, ErrorCode::INTERNAL_COMMAND);
}

#[test]
fn the_cluster_remembers_who_it_was() {
    let ops = principal("ops", &file("[ops]\nlock = [\"*\"]\nforce = [\"*\"]"));
    let signed = |command: Command| {
        let mut request = of(command);
        ops.permit(&local(), &mut request).expect("it may");
        let Request::Command(request) = request else { panic!("it stays a command") };
        match request.command {
            Command::Open { label: text, .. } | Command::ForceRelease { who: text, .. } => text,
            other => panic!("{other:?}"),
        }
    };
    let open = |label: String| Command::Open { ttl_ms: 1, secret: SECRET, label: label.into() };
    assert_eq!(signed(force_release("k")), b"ops/me");
    // CVE-2024-51504 (ZooKeeper): what a client says of itself was believed.
    assert_eq!(signed(open("billing/host:1".into())), b"ops/billing/host:1");
    let cut = signed(open("é".repeat(LABEL_LEN_MAX / 2)));
    let cut = String::from_utf8(cut).expect("it is cut between letters");
    assert!(cut.starts_with("ops/é") && cut.len() <= LABEL_LEN_MAX, "{cut}");
    let long = signed(open("x".repeat(LABEL_LEN_MAX + 1)));
    assert!(long.len() > LABEL_LEN_MAX, "it is refused as without permissions");
}

#[test]
fn a_credential_is_one_token_or_one_name() {
    let named = |names: &[&str]| Remote {
        uri_names: Some(names.iter().map(ToString::to_string).collect()),
        encrypted: true,
        ..local()
    };
    let name = |names: &[&str]| Credential::of(&named(names), b"");
    assert_eq!(name(&["leasehold:billing"]), Ok(Credential::Name("billing".into())));
    let spiffe = "spiffe://example.org/billing";
    assert_eq!(name(&[spiffe]), Ok(Credential::Name(spiffe.into())));
    // CVE-2022-40716 (Consul): several URI names. CVE-2023-44981 (ZooKeeper): a name that is missing or empty.
    // etcd#15676: a malformed token.
    for names in [&["leasehold:a", "leasehold:b"][..], &[], &["https://example.org"]] {
        assert!(name(names).is_err(), "{names:?}");
    }
    assert!(name(&["leasehold:spiffe://example.org/billing"]).is_err(), "one name, one spelling");
    assert!(Credential::of(&named(&["leasehold:a"]), TOKEN.as_bytes()).is_err(), "both");

    assert!(matches!(Credential::of(&local(), TOKEN.as_bytes()), Ok(Credential::Token(_))));
    for bad in ["", "hidden", "a token of exactly 31 bytes ..."] {
        assert!(Credential::of(&local(), bad.as_bytes()).is_err(), "{bad}");
    }
    let far = Remote::plain(([10, 0, 0, 1], 40_000).into());
    assert!(Credential::of(&far, TOKEN.as_bytes()).expect_err("in the clear").contains("TLS"));
    let far = Remote { encrypted: true, ..far };
    assert!(Credential::of(&far, TOKEN.as_bytes()).is_ok());
}

#[test]
fn a_token_is_found_by_its_hash_and_never_shown() {
    // CVE-2019-8336 (Consul): the placeholder of a redacted token was a valid token.
    let hash = token_hash();
    let permissions = file(&format!("[ci]\nlock = [\"ci/*\"]\ntoken-sha256 = \"{hash}\""));
    let credential = |token: &str| Credential::of(&local(), token.as_bytes()).expect("long enough");
    let found = permissions.identity(&credential(TOKEN)).expect("known");
    assert_eq!(&*found.name, "ci");
    assert_eq!(permissions.identity(&credential(&hash)), None, "the hash is no token");
    let shown = format!("{:?} {}", credential(TOKEN), credential(TOKEN));
    assert!(!shown.contains(TOKEN) && !shown.contains(&hash[..8]), "{shown}");
}

#[test]
fn everything_wrong_in_a_file_is_named_with_its_line() {
    assert!(problems("# nothing\n").contains("names no identity"));
    let text = "lock = [\"a\"]\n[ci]\nlok = [\"ci/*\"]\nlock = []\nread = [\"a*b\", \"\",\n 7]\n\
                force = \"*\"\nadmin = 1\n\n rate = 0\n[\"b c\"]\n";
    let found = problems(text);
    for part in [
        "line 1: lock stands outside of an identity",
        "line 3: [ci] has no key \"lok\"; there are read, lock, force, admin, token-sha256, connections, watches, sessions, locks, rate, certificates-since",
        "line 10: [ci] rate is a whole number of 1..=1000000",
        // CVE-2023-3072 (Nomad): a rule without a name applied elsewhere. etcd#15619: a rule without a pattern.
        "line 4: [ci] lock is a list of patterns",
        "line 5: [ci] read \"a*b\": `*` is allowed at the end only",
        "line 5: [ci] read \"\": the pattern is empty",
        "line 6: [ci] read is a list of patterns",
        "line 7: [ci] force is a list of patterns",
        "line 8: [ci] admin is true or false",
        "line 11: \"b c\" is no name of an identity",
    ] {
        assert!(found.contains(part), "{part} is not in\n{found}");
    }
    assert!(problems("[a]\nlock = [\n").starts_with("line "), "not TOML");
    assert!(problems("[a]\n[a]").contains("line 2"), "twice");
    let spiffe = "[\"spiffe://x/a\"]\n[\"spiffe://x/a/b\"]";
    assert!(problems(spiffe).contains("line 2: [spiffe://x/a/b] continues"), "labels stay clear");
}

#[test]
fn the_example_in_the_documents_is_right() {
    let page = include_str!("../../../docs/operate/access.md");
    let (_, example) = page.split_once("```toml\n").expect("it begins");
    let (example, _) = example.split_once("```").expect("it ends");
    assert!(may(&principal("ci", &file(example)), &of(acquire("deploy"))));
}

#[test]
fn a_token_in_place_of_its_hash_is_not_repeated() {
    let secret = "hunter2-hunter2-hunter2-hunter2-hunter2";
    for line in [format!("token-sha256 = \"{secret}\""), format!("token-sha256 = {secret}")] {
        let found = problems(&format!("[ci]\n{line}"));
        assert!(found.starts_with("line 2") && !found.contains("hunter"), "{found}");
    }
    let hash = "ab".repeat(32);
    let twice = format!("[a]\ntoken-sha256 = \"{hash}\"\n[b]\ntoken-sha256 = \"{hash}\"");
    assert!(problems(&twice).contains("line 4: [b] has the same token-sha256 as [a]"));
}
