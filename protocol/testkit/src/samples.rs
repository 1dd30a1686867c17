//! One example of every message: each request and reply kind,
//! each command and each outcome, with every optional part both present and absent.

mod access;

use leasehold_protocol::command::{Caller, Command, Level, Limit, OwnLease, RemainingTime, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::frame::{MAGIC, VERSION_MAX, VERSION_MIN};
use leasehold_protocol::health::{HealthReply, LinkHealth, Measurement, NodeHealth, Problem};
use leasehold_protocol::history::{
    HistoryPosition, HistoryReply, HistoryRequest, PastHold, WaitStart,
};
use leasehold_protocol::ids::{
    ClusterId, DiskId, HoldSetVersion, LeaseId, Mode, NodeId, Number, RequestId, Revision, Secret,
    ShardId, Token,
};
use leasehold_protocol::load::{ClientLoad, LabelRequest, LoadReply, LoadRequest, Requests};
use leasehold_protocol::member::{
    GroupGoal, GroupStepRequest, MemberChange, MemberChangeReply, MemberChangeRequest,
    MemberCommand, MemberInfo, MemberOperation, MemberPhase, MembersReply, MembersRequest,
    NewMember, ShardProgress, Standing,
};
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::peer::MemberEntry;
use leasehold_protocol::reply::{
    BackupReply, BackupShard, CauseReply, ChallengeReply, ClaimReply, Claimed, Delay, ErrorReply,
    HeldKey, Holder, HoldsReply, IdentityReply, KeyInfo, KeysReply, LastEnd, LeaderHint,
    NodeAddress, NodeStatus, OutcomeReply, RenewReply, RenewResult, Reply, Role, ServerHello,
    SessionInfo, SessionsReply, ShardStatus, StatusReply, Waiter, WaiterDetails, WaitersReply,
    Waiting, YieldRequest,
};
use leasehold_protocol::request::{
    AbandonLaterRequest, AbandonRequest, BackupRequest, CauseRequest, ClaimRequest, ClientHello,
    CommandRequest, Freshness, GetRequest, HoldsRequest, ListAheadRequest, ListRequest,
    ProvedRequest, RenewItem, RenewRequest, Request, SessionsRequest, ShortenRequest,
    StatusRequest, TransferRequest, WaitersRequest,
};
use leasehold_protocol::watch::{
    Cursor, UnwatchRequest, WatchEnd, WatchEndReason, WatchEvent, WatchEvents, WatchFrom,
    WatchNotice, WatchRequest, WatchState,
};

/// The cluster of all examples.
pub const CLUSTER: ClusterId = ClusterId(*b"example-cluster!");
const SECRET: Secret = Secret([0x5e; 16]);
const TOKEN: Token = Token(0x0102_0304_0506_0708);
const REVISION: Revision = Revision(0x1112_1314);

/// Returns the caller of the commands.
pub fn caller() -> Caller {
    Caller {
        lease: LeaseId(7),
        secret: SECRET,
        number: Number(40),
        floor: Number(36),
        acks: vec![Number(31), Number(34)],
    }
}

/// Returns an acquire of one key.
pub fn acquire() -> Request {
    command(Command::Acquire {
        caller: Caller { acks: vec![], ..caller() },
        key: b"jobs/nightly".to_vec(),
        mode: Mode::EXCLUSIVE,
        own: None,
        value: b"worker-3".to_vec(),
        wait_ms: 10_000,
    })
}

fn command(command: Command) -> Request {
    Request::Command(CommandRequest { shard: ShardId(3), timeout_ms: 5_000, command })
}

/// Returns a client's hello.
pub fn client_hello() -> ClientHello {
    ClientHello {
        magic: MAGIC,
        version_min: VERSION_MIN,
        version_max: VERSION_MAX,
        cluster: CLUSTER,
        features: 0,
        auth: b"proof".to_vec(),
    }
}

fn commands() -> Vec<(&'static str, Request)> {
    let mut all = plain_commands();
    all.extend(further_commands());
    all.extend(commands_with_options());
    all.extend(restored_commands());
    all
}

fn plain_commands() -> Vec<(&'static str, Request)> {
    let key = b"jobs/nightly".to_vec();
    vec![
        (
            "open",
            command(Command::Open { ttl_ms: 15_000, secret: SECRET, label: b"host-1/42".to_vec() }),
        ),
        ("acquire", acquire()),
        (
            "acquire-own",
            command(Command::Acquire {
                caller: caller(),
                key: key.clone(),
                mode: Mode::EXCLUSIVE,
                own: Some(OwnLease { ttl_ms: 30_000, secret: SECRET }),
                value: vec![],
                wait_ms: u32::MAX,
            }),
        ),
        ("cancel", command(Command::Cancel { caller: caller(), release_if_granted: true })),
        ("release", command(Command::Release { caller: caller(), key: key.clone(), token: TOKEN })),
        (
            "release-own",
            command(Command::ReleaseOwn {
                lease: LeaseId(8),
                secret: SECRET,
                key: key.clone(),
                token: TOKEN,
            }),
        ),
        ("close", command(Command::Close { lease: LeaseId(7), secret: SECRET })),
        (
            "force-release",
            command(Command::ForceRelease {
                key: key.clone(),
                token: TOKEN,
                who: b"operator".to_vec(),
                why: b"host-1 is gone".to_vec(),
                now: false,
            }),
        ),
    ]
}

fn restored_commands() -> Vec<(&'static str, Request)> {
    vec![
        (
            "begin-restored",
            command(Command::BeginRestored {
                token_base: TOKEN,
                lease_base: 1 << 32,
                revision_base: 2 << 32,
                quarantine_ms: 600_600,
            }),
        ),
        ("end-quarantine", command(Command::EndQuarantine)),
        ("shorten-quarantine", command(Command::ShortenQuarantine { remaining_ms: 75_000 })),
        ("hand-over", command(Command::HandOver)),
        ("upgrade", command(Command::Upgrade { to: Level::V2 })),
        ("upgrade-to-3", command(Command::Upgrade { to: Level::V3 })),
        ("raise-tokens", command(Command::RaiseTokens { to: TOKEN })),
        (
            "restore-limit",
            command(Command::RestoreLimit(Limit {
                key: b"pool".to_vec(),
                limit: 1,
                replaced: vec![3, 8],
            })),
        ),
        ("open-installation", command(Command::OpenInstallation { cluster: ClusterId([7; 16]) })),
        (
            "switch-over",
            command(Command::SwitchOver {
                key: b"jobs/nightly".to_vec(),
                token: TOKEN,
                who: b"ops".to_vec(),
                why: b"maintenance".to_vec(),
                within_ms: 30_000,
                successor: LeaseId(8),
            }),
        ),
        (
            "record-remaining",
            command(Command::RecordRemaining {
                leases: vec![RemainingTime { lease: LeaseId(7), remaining_ms: 7_500 }],
            }),
        ),
        (
            "forget-remaining",
            command(Command::ForgetRemaining { leases: vec![LeaseId(7), LeaseId(8)] }),
        ),
    ]
}

fn further_commands() -> Vec<(&'static str, Request)> {
    let key = b"jobs/nightly".to_vec();
    vec![
        ("begin", command(Command::Begin { token_base: TOKEN })),
        ("expire", command(Command::Expire { lease: LeaseId(7) })),
        ("end-forced", command(Command::EndForced { key: key.clone(), token: TOKEN })),
        (
            "convert",
            command(Command::Convert {
                caller: caller(),
                key: key.clone(),
                token: TOKEN,
                mode: Mode::SHARED,
            }),
        ),
        (
            "set-limit",
            command(Command::SetLimit { key: key.clone(), limit: 7, who: b"operator".to_vec() }),
        ),
        ("end-delay", command(Command::EndDelay { key: key.clone(), token: TOKEN })),
        (
            "set-value",
            command(Command::SetValue {
                caller: caller(),
                key: key.clone(),
                token: TOKEN,
                value: b"10.0.0.9:80".to_vec(),
            }),
        ),
        (
            "ask-yield",
            command(Command::AskYield {
                key: key.clone(),
                token: TOKEN,
                who: b"operator".to_vec(),
                why: b"host-1 is drained".to_vec(),
                within_ms: 60_000,
            }),
        ),
        (
            "member",
            command(Command::Member(MemberCommand::Start {
                add: Some(member_entry()),
                remove: Some(NodeId(2)),
            })),
        ),
        ("time-out", command(Command::TimeOut { lease: LeaseId(7), number: Number(40) })),
    ]
}

fn commands_with_options() -> Vec<(&'static str, Request)> {
    let key = b"jobs/nightly".to_vec();
    vec![
        (
            "acquire-all",
            command(Command::AcquireAll {
                caller: caller(),
                wants: vec![Want { key, mode: Mode::permits(2), limit: 5, reentrant: true }],
                own: None,
                value: b"worker-3".to_vec(),
                wait_ms: 10_000,
                delay_ms: 15_000,
            }),
        ),
        (
            "acquire-several",
            command(Command::AcquireAll {
                caller: caller(),
                wants: ["jobs/{eu}/1", "jobs/{eu}/2"]
                    .map(|key| Want {
                        key: key.as_bytes().to_vec(),
                        mode: Mode::EXCLUSIVE,
                        limit: 0,
                        reentrant: false,
                    })
                    .to_vec(),
                own: None,
                value: Vec::new(),
                wait_ms: 10_000,
                delay_ms: 0,
            }),
        ),
        ("release-all", command(Command::ReleaseAll { caller: caller(), acquire: Number(38) })),
    ]
}

fn cursor() -> Vec<u8> {
    Cursor::of(CLUSTER, ShardId(3), REVISION).encode()
}

fn watches() -> Vec<(&'static str, Request)> {
    let watch = |prefix, key: &str, from| {
        let key = key.as_bytes().to_vec();
        Request::Watch(WatchRequest { shard: ShardId(3), prefix, key, from })
    };
    vec![
        ("watch", watch(false, "jobs/nightly", WatchFrom::Now)),
        ("watch-state", watch(true, "", WatchFrom::State)),
        ("watch-cursor", watch(true, "jobs/", WatchFrom::Cursor { cursor: cursor() })),
        (
            "watch-page",
            watch(
                true,
                "jobs/",
                WatchFrom::Page { cursor: cursor(), after: b"jobs/nightly".to_vec() },
            ),
        ),
        ("unwatch", Request::Unwatch(UnwatchRequest { id: RequestId(41) })),
    ]
}

/// One event of each kind that has a key.
fn watch_events() -> Vec<WatchEvent> {
    let (key, lease, token) = (b"jobs/nightly".to_vec(), LeaseId(7), TOKEN);
    let (who, why) = (b"operator".to_vec(), b"host-1 is gone".to_vec());
    let (mode, number) = (Mode::permits(2), Number(40));
    let outcome = Outcome::TimedOut { revision: REVISION };
    let reason = EndReason::Forced { who: who.clone(), why: why.clone() };
    let kinds = vec![
        EventKind::Granted {
            key: key.clone(),
            lease,
            mode,
            token,
            slots: vec![0b101, 1],
            limit: 12,
        },
        EventKind::Queued { key: key.clone(), lease, number, wait_ms: 10_000, mode },
        EventKind::WaitEnded { key: key.clone(), lease, number, outcome },
        EventKind::Ended { key: key.clone(), lease, token, reason },
        EventKind::Ended { key: key.clone(), lease, token, reason: EndReason::LeaseExpired },
        EventKind::ForcedPending {
            key: key.clone(),
            lease,
            token,
            who: who.clone(),
            why: why.clone(),
        },
        EventKind::Vacant { key: key.clone() },
        EventKind::Converted { key: key.clone(), lease, token, mode: Mode::SHARED },
        EventKind::LimitChanged { key: key.clone(), limit: 7, who: who.clone() },
        EventKind::DelayBegan { key: key.clone(), token, delay_ms: 15_000 },
        EventKind::DelayEnded { key: key.clone(), token },
        EventKind::ValueChanged { key: key.clone(), lease, token, value: b"10.0.0.9:80".to_vec() },
        EventKind::YieldAsked { key, lease, token, who, why, within_ms: 60_000 },
    ];
    let told = |kind| WatchEvent {
        revision: REVISION,
        kind,
        label: "host-1/42".into(),
        value: b"worker-3".to_vec(),
    };
    kinds.into_iter().map(told).collect()
}

fn watch_replies() -> Vec<(&'static str, Reply)> {
    let (shard, revision) = (ShardId(3), REVISION);
    let events = |events, more| Reply::WatchEvents(WatchEvents { shard, revision, events, more });
    let end = |reason| Reply::WatchEnd(WatchEnd { shard, reason });
    let keys = keys_reply().keys;
    vec![
        ("watch-events", events(watch_events(), true)),
        ("watch-progress", events(vec![], false)),
        (
            "watch-state-reply",
            Reply::WatchState(WatchState { shard, revision, first: true, keys, more: false }),
        ),
        ("watch-notice", Reply::WatchNotice(WatchNotice { shard, quorum: true })),
        ("watch-continue", end(WatchEndReason::Continue)),
        ("watch-cancelled", end(WatchEndReason::Cancelled)),
        ("watch-too-slow", end(WatchEndReason::TooSlow)),
        ("unwatched", Reply::Unwatched),
    ]
}

/// Returns an entry of the member table.
pub fn member_entry() -> MemberEntry {
    MemberEntry {
        node: NodeId(4),
        disk: DiskId(*b"a-data-directory"),
        peer_addr: "10.0.0.4:7401".to_owned(),
        client_addr: "10.0.0.4:7400".to_owned(),
    }
}

fn get_request() -> GetRequest {
    GetRequest {
        key: b"jobs/nightly".to_vec(),
        holders_after: LeaseId(7),
        freshness: Freshness::Linearizable,
        timeout_ms: 5_000,
    }
}

fn abandon_request(shard: ShardId, timeout_ms: u32) -> AbandonRequest {
    let cause = b"signal 9".to_vec();
    AbandonRequest { shard, lease: LeaseId(7), secret: SECRET, cause, timeout_ms }
}

fn abandon_later_request(shard: ShardId, timeout_ms: u32) -> AbandonLaterRequest {
    AbandonLaterRequest { abandon: abandon_request(shard, timeout_ms), remaining_ms: 30_000 }
}

fn shorten_request(shard: ShardId, timeout_ms: u32) -> ShortenRequest {
    let (lease, secret) = (LeaseId(7), SECRET);
    ShortenRequest { shard, lease, secret, remaining_ms: 30_000, close: true, timeout_ms }
}

fn group_step_request(shard: ShardId, timeout_ms: u32) -> GroupStepRequest {
    let goal = GroupGoal::Voters(vec![member_entry()]);
    GroupStepRequest { shard, version: 5, goal, timeout_ms }
}

fn history_request() -> HistoryRequest {
    HistoryRequest {
        shard: ShardId(3),
        prefix: true,
        key: b"jobs/".to_vec(),
        within_ms: 600_000,
        losses_only: false,
        before: history_reply().next,
        limit: 100,
        timeout_ms: 5_000,
    }
}

fn history_reply() -> HistoryReply {
    let crashed = PastHold {
        key: "jobs/a".into(),
        lease: LeaseId(7),
        label: "worker@host:12".into(),
        token: TOKEN,
        mode: Mode::EXCLUSIVE,
        since_ms: 3_000,
        ended_ms: 4_000,
        reason: EndReason::LeaseExpired,
        lost: true,
        minimum_hold: false,
        cause: Some("signal 9".into()),
    };
    let kept = PastHold { lost: false, minimum_hold: true, cause: None, ..crashed.clone() };
    HistoryReply {
        now_ms: 6_000,
        complete_since_ms: 2_000,
        losses_since_ms: 1_000,
        watch_after: Revision(5),
        holds: vec![crashed, kept],
        next: Some(HistoryPosition { revision: REVISION, index: 2 }),
        waits: vec![WaitStart { lease: LeaseId(8), number: Number(40), since_ms: 5_000 }],
        minimum_holds: vec![Token(9)],
    }
}

fn proved_request() -> ProvedRequest {
    let request = BackupRequest { shard: ShardId(3), ticket: 99, part: 2, timeout_ms: 5_000 };
    let request = Request::Backup(request);
    ProvedRequest::new(b"the cluster secret", &[7; 32], RequestId(42), &request)
}

/// Every request, by the name of its golden file.
pub fn requests() -> Vec<(&'static str, Request)> {
    let (shard, timeout_ms) = (ShardId(3), 5_000);
    let item = RenewItem { lease: LeaseId(7), secret: SECRET, version: HoldSetVersion(2) };
    let (prefix, after, freshness) = (b"jobs/".to_vec(), b"jobs/a".to_vec(), Freshness::Stale);
    let list = ListRequest { shard, prefix, after, limit: 100, freshness, timeout_ms };
    let mut all = vec![
        ("hello", Request::Hello(client_hello())),
        ("renew", Request::Renew(RenewRequest { shard, timeout_ms, items: vec![item, item] })),
        ("get", Request::Get(get_request())),
        ("list", Request::List(list.clone())),
        ("list-ahead", Request::ListAhead(ListAheadRequest { list, skip: 247 })),
        (
            "sessions",
            Request::Sessions(SessionsRequest { shard, after: LeaseId(6), limit: 256, timeout_ms }),
        ),
        (
            "holds",
            Request::Holds(HoldsRequest { shard, lease: LeaseId(7), secret: SECRET, timeout_ms }),
        ),
        (
            "claim",
            Request::Claim(ClaimRequest {
                shard,
                lease: LeaseId(7),
                secret: SECRET,
                number: Number(40),
                timeout_ms,
            }),
        ),
        ("backup", Request::Backup(BackupRequest { shard, ticket: 99, part: 2, timeout_ms })),
        ("challenge", Request::Challenge),
        ("who-am-i", Request::WhoAmI),
        ("health", Request::Health),
        ("label", Request::Label(LabelRequest { label: "reindex@batch-3:4711".to_owned() })),
        ("load", Request::Load(LoadRequest { identity: "reports".to_owned() })),
        ("abandon", Request::Abandon(abandon_request(shard, timeout_ms))),
        ("cause", Request::Cause(CauseRequest { key: b"a".to_vec(), token: Token(9), timeout_ms })),
        ("waiters", Request::Waiters(WaitersRequest { key: b"a".to_vec(), timeout_ms })),
        ("shorten", Request::Shorten(shorten_request(shard, timeout_ms))),
        ("abandon-later", Request::AbandonLater(abandon_later_request(shard, timeout_ms))),
        ("history", Request::History(history_request())),
        ("proved", Request::Proved(proved_request())),
        ("status", Request::Status(StatusRequest { timeout_ms })),
        ("transfer", Request::Transfer(TransferRequest { shard, to: NodeId(2), timeout_ms })),
        ("members", Request::Members(MembersRequest { timeout_ms })),
        (
            "member-change",
            Request::MemberChange(MemberChangeRequest {
                change: MemberChange::Replace {
                    old: NodeId(2),
                    new: NewMember {
                        node: NodeId(4),
                        peer_addr: "10.0.0.4:7401".to_owned(),
                        client_addr: String::new(),
                    },
                },
                timeout_ms,
            }),
        ),
        ("group-step", Request::GroupStep(group_step_request(shard, timeout_ms))),
        ("ping", Request::Ping),
    ];
    all.extend(access::requests());
    all.extend(watches());
    all.extend(commands());
    all
}

/// Returns a server's hello.
pub fn server_hello() -> ServerHello {
    ServerHello {
        version: VERSION_MAX,
        cluster: CLUSTER,
        cluster_name: "prod".into(),
        node: NodeId(1),
        shards: 4,
        key_hash: leasehold_protocol::shard::KEY_HASH,
        features: 0,
        nodes: vec![
            NodeAddress { node: NodeId(1), client_addr: "10.0.0.1:7400".into() },
            NodeAddress { node: NodeId(2), client_addr: "n2:7400".into() },
        ],
        leaders: vec![LeaderHint { shard: ShardId(3), leader: NodeId(2) }],
        server_version: "0.1.0".into(),
    }
}

/// Returns the reply with this outcome.
pub fn outcome(outcome: Outcome) -> Reply {
    Reply::Outcome(OutcomeReply { outcome, leader: NodeId(2) })
}

/// Returns the reply to an acquire that is granted.
pub fn granted() -> Reply {
    outcome(Outcome::Granted(Grant {
        lease: LeaseId(7),
        token: TOKEN,
        revision: REVISION,
        version_before: HoldSetVersion(2),
        version_after: HoldSetVersion(3),
        floor: TOKEN,
    }))
}

/// Returns the reply to an acquire that waits.
pub fn queued() -> Reply {
    outcome(Outcome::Queued { position: 5, revision: REVISION })
}

fn outcomes() -> Vec<(&'static str, Reply)> {
    let (token, revision) = (TOKEN, REVISION);
    let code = ErrorCode::NOT_OWNER;
    vec![
        ("opened", outcome(Outcome::Opened { lease: LeaseId(7), revision })),
        ("granted", granted()),
        ("queued", queued()),
        ("cancelled", outcome(Outcome::Cancelled { revision })),
        ("timed-out", outcome(Outcome::TimedOut { revision })),
        ("released", outcome(Outcome::Released { token, revision })),
        ("closed", outcome(Outcome::Closed { revision })),
        ("forced", outcome(Outcome::Forced { token, passed_on: true, revision })),
        ("begun", outcome(Outcome::Begun { revision })),
        ("members-outcome", outcome(Outcome::Members { version: 5, operation: 4, revision })),
        ("changed", outcome(Outcome::Changed { token, revision })),
        ("refused", outcome(Outcome::Refused { code, token, revision })),
    ]
}

fn keys_reply() -> KeysReply {
    let holder = Holder {
        lease: LeaseId(7),
        token: TOKEN,
        mode: Mode::SHARED,
        floor: Token(9),
        label: "host-1/42".into(),
        value: b"worker-3".to_vec(),
        since_ms: 1_764_000_000_000,
        remaining_ms: Some(9_500),
        number: Number(40),
        own_lease: false,
        forced: true,
        slots: vec![0b101, 1],
        entries: 2,
        delay_ms: 15_000,
        asked: Some(YieldRequest {
            who: "operator".into(),
            why: "host-1 is drained".into(),
            within_ms: 60_000,
        }),
    };
    let delay =
        Delay { token: TOKEN, mode: Mode::EXCLUSIVE, delay_ms: 15_000, remaining_ms: Some(9_500) };
    let waiter = Waiter {
        lease: LeaseId(9),
        number: Number(1),
        mode: Mode::EXCLUSIVE,
        position: 0,
        label: "host-2/17".into(),
    };
    let vacant = KeyInfo {
        key: "jobs/é".into(),
        holders: vec![],
        holders_total: 0,
        waiters: vec![],
        waiters_total: 0,
        limit: 0,
        taken: 0,
        delays: vec![],
        delays_total: 0,
        last_end: Some(LastEnd {
            lease: LeaseId(9),
            label: "host-2/17".into(),
            token: TOKEN,
            mode: Mode::EXCLUSIVE,
            reason: EndReason::Forced { who: b"operator".to_vec(), why: b"host-2 hangs".to_vec() },
            revision: REVISION,
            at_ms: 1_764_000_000_000,
        }),
    };
    let held = KeyInfo {
        key: "jobs/nightly".into(),
        holders: vec![holder.clone(), Holder { remaining_ms: None, asked: None, ..holder }],
        holders_total: 300,
        waiters: vec![waiter],
        waiters_total: 12,
        limit: 5,
        taken: 4,
        delays: vec![delay.clone(), Delay { remaining_ms: None, ..delay }],
        delays_total: 2,
        last_end: None,
    };
    KeysReply {
        shard: ShardId(3),
        revision: REVISION,
        stale: true,
        age_ms: Some(730),
        keys: vec![held, vacant],
        more: true,
    }
}

fn sessions_reply() -> SessionsReply {
    let session = SessionInfo {
        lease: LeaseId(7),
        label: "host-1/42".into(),
        ttl_ms: 15_000,
        remaining_ms: Some(9_500),
        holds: 2,
        waits: 1,
        own_lease: false,
    };
    SessionsReply { revision: REVISION, sessions: vec![session], more: false }
}

fn holds_reply() -> HoldsReply {
    let held = HeldKey {
        key: b"jobs/nightly".to_vec(),
        token: TOKEN,
        mode: Mode::EXCLUSIVE,
        number: Number(40),
        forced: false,
        slots: vec![0b101, 1],
        entries: 1,
        asked: true,
        floor: TOKEN,
    };
    HoldsReply {
        revision: REVISION,
        version: HoldSetVersion(3),
        holds: vec![held],
        waits: vec![Number(43), Number(46)],
    }
}

fn backup_reply() -> BackupReply {
    let about = BackupShard {
        shard: ShardId(3),
        revision: REVISION,
        last_token: TOKEN,
        last_lease: LeaseId(8),
        leases: 2,
        keys: 1,
    };
    BackupReply { about, ticket: 99, part: 2, last: true, bytes: b"a piece".to_vec() }
}

fn claim_reply(claim: Claimed) -> Reply {
    Reply::Claim(ClaimReply { revision: REVISION, claim })
}

fn health_reply() -> HealthReply {
    let measured = |latest| Measurement { latest, typical: latest + 1 };
    let link = LinkHealth {
        peer: NodeId(3),
        round_trip_us: measured(1_100),
        baseline_us: Some(900),
        loss_permille: measured(20),
        silent_ms: 4_000,
    };
    let node = NodeHealth {
        node: NodeId(2),
        age_ms: 250,
        uptime_ms: 60_000,
        zone: "east".into(),
        leader_priority: 7,
        is_ready: true,
        pause_us: measured(30),
        sync_us: measured(500),
        unfinished_sync_ms: 2,
        links: vec![link],
    };
    let problem = Problem {
        kind: "broken_link".into(),
        nodes: vec![NodeId(2), NodeId(3)],
        degrades: true,
        text: "the link between nodes 2 and 3 is broken".into(),
    };
    HealthReply { may_fail: 1, is_confirmed: false, problems: vec![problem], nodes: vec![node] }
}

fn load_reply() -> LoadReply {
    let (identity, label) = ("reports".to_owned(), "reindex@batch-3:4711".to_owned());
    let per_second = Requests { all: 900, reads: 300, refused: 200 };
    LoadReply {
        clients: vec![ClientLoad { identity, label, per_second }],
        others: Requests { all: 7, reads: 2, refused: 1 },
        unanswered: vec![NodeId(2)],
        too_old: vec![NodeId(3)],
    }
}

fn identity_reply() -> IdentityReply {
    IdentityReply {
        name: "billing".into(),
        read: vec!["jobs/*".into()],
        lock: vec!["billing/*".into(), "deploy".into()],
        force: vec![],
        admin: true,
    }
}

fn status_reply() -> StatusReply {
    let shard = |role| ShardStatus {
        shard: ShardId(3),
        role,
        term: 5,
        leader: NodeId(2),
        last_index: 100,
        applied_index: 99,
        applied_revision: REVISION,
        digest: 0xfeed_f00d_dead_beef,
        snapshot_index: 64,
        quarantine_ms: 598_000,
        is_full: true,
    };
    let node = |node, reachable, shards| NodeStatus {
        node,
        client_addr: "10.0.0.1:7400".into(),
        reachable,
        version: "0.1.0".into(),
        shards,
        permissions: 0x0123_4567_89ab_cdef,
    };
    StatusReply {
        cluster: CLUSTER,
        shards: 4,
        nodes: vec![
            node(NodeId(1), true, vec![shard(Role::Leader), shard(Role::Follower)]),
            node(
                NodeId(2),
                true,
                vec![shard(Role::Candidate), shard(Role::Learner), shard(Role::Outside)],
            ),
            node(NodeId(3), false, vec![]),
        ],
    }
}

fn members_reply() -> MembersReply {
    let used = MemberEntry {
        node: NodeId(2),
        peer_addr: String::new(),
        client_addr: String::new(),
        ..member_entry()
    };
    MembersReply {
        revision: REVISION,
        version: 5,
        members: vec![
            MemberInfo { entry: used, standing: Standing::Removed },
            MemberInfo { entry: member_entry(), standing: Standing::Joining },
        ],
        operation: Some(MemberOperation {
            operation: 5,
            phase: MemberPhase::Learn,
            add: NodeId(4),
            remove: NodeId(0),
        }),
        progress: vec![ShardProgress {
            shard: ShardId(3),
            done: false,
            behind: 1200,
            waits: "1200 entries behind".to_owned(),
        }],
    }
}

/// Returns an error.
pub fn error_reply() -> ErrorReply {
    ErrorReply {
        leader: NodeId(2),
        retry_after_ms: 50,
        ..ErrorReply::new(ErrorCode::TTL_OUT_OF_RANGE, "ttl_ms 5 is not in 1000..=600000")
    }
}

/// Every reply, by the name of its golden file.
pub fn replies() -> Vec<(&'static str, Reply)> {
    let renewed = |error| RenewResult {
        lease: LeaseId(7),
        error,
        ttl_ms: 15_000,
        version: HoldSetVersion(3),
    };
    let waiting = || Waiting {
        key: b"jobs/nightly".to_vec(),
        position: 3,
        waiters_total: 12,
        holders: keys_reply().keys.remove(0).holders,
    };
    let waits = Claimed::Waits(waiting());
    let mut all = vec![
        ("server-hello", Reply::Hello(server_hello())),
        (
            "renewed",
            Reply::Renewed(RenewReply {
                results: vec![renewed(None), renewed(Some(ErrorCode::LEASE_DEAD))],
                leader: NodeId(0),
            }),
        ),
        ("keys", Reply::Keys(keys_reply())),
        ("sessions-reply", Reply::Sessions(sessions_reply())),
        ("holds-reply", Reply::Holds(holds_reply())),
        ("claim-waits", claim_reply(waits)),
        ("claim-holds", claim_reply(Claimed::Holds(holds_reply().holds.remove(0)))),
        ("claim-over", claim_reply(Claimed::Over)),
        ("claim-waits-all", claim_reply(Claimed::WaitsAll(vec![waiting(), waiting()]))),
        ("claim-holds-all", claim_reply(Claimed::HoldsAll(holds_reply().holds))),
        ("backup-part", Reply::Backup(backup_reply())),
        ("status-reply", Reply::Status(status_reply())),
        ("members-reply", Reply::Members(members_reply())),
        ("member-changed", Reply::MemberChanged(MemberChangeReply { operation: 5 })),
        ("group-stepped", Reply::GroupStepped(members_reply().progress.remove(0))),
        ("nonce", Reply::Nonce(ChallengeReply { nonce: [7; 32] })),
        ("identity", Reply::Identity(identity_reply())),
        ("cause-reply", Reply::Cause(CauseReply { cause: Some("signal 9".into()) })),
        ("cause-reply-none", Reply::Cause(CauseReply { cause: None })),
        ("waiters-reply", Reply::Waiters(WaitersReply { waiters: vec![waiter_details()] })),
        ("history-reply", Reply::History(history_reply())),
        ("health-reply", Reply::Health(health_reply())),
        ("load-reply", Reply::Load(load_reply())),
        ("transferred", Reply::Transferred),
        ("pong", Reply::Pong),
        ("error", Reply::Error(error_reply())),
    ];
    all.extend(access::replies());
    all.extend(outcomes());
    all.extend(watch_replies());
    all
}

fn waiter_details() -> WaiterDetails {
    let (lease, number, value) = (LeaseId(8), Number(4), b"10.0.0.7:80".to_vec());
    WaiterDetails { lease, number, value, keys: 2, ttl_ms: 15_000, remaining_ms: 9_000 }
}
