//! A frame's kind: one byte that names the type of its body. Numbers are never reused.

/// The client's first frame: a `ClientHello`.
pub const HELLO: u8 = 1;
/// A `CommandRequest`.
pub const COMMAND: u8 = 2;
/// A `RenewRequest`.
pub const RENEW: u8 = 3;
/// A `GetRequest`.
pub const GET: u8 = 4;
/// A `ListRequest`.
pub const LIST: u8 = 5;
/// A `SessionsRequest`.
pub const SESSIONS: u8 = 6;
/// A `HoldsRequest`.
pub const HOLDS: u8 = 7;
/// A `StatusRequest`.
pub const STATUS: u8 = 8;
/// A `TransferRequest`.
pub const TRANSFER: u8 = 9;
/// Empty.
pub const PING: u8 = 10;
/// A `ClaimRequest`.
pub const CLAIM: u8 = 11;
/// A `WatchRequest`.
pub const WATCH: u8 = 12;
/// An `UnwatchRequest`.
pub const UNWATCH: u8 = 13;
/// Empty: asks who the node takes the client for.
pub const WHO_AM_I: u8 = 14;
/// An `AbandonRequest`.
pub const ABANDON: u8 = 15;
/// A `CauseRequest`.
pub const CAUSE: u8 = 16;
/// A `ShortenRequest`.
pub const SHORTEN: u8 = 17;
/// A `HistoryRequest`.
pub const HISTORY: u8 = 18;
/// An `AbandonLaterRequest`.
pub const ABANDON_LATER: u8 = 19;

/// A `MembersRequest`.
pub const MEMBERS: u8 = 20;
/// A `MemberChangeRequest`.
pub const MEMBER_CHANGE: u8 = 21;
/// A `GroupStepRequest`; from a node to another only.
pub const GROUP_STEP: u8 = 22;
/// Empty: asks for the health of the cluster.
pub const HEALTH: u8 = 23;
/// A `WaitersRequest`.
pub const WAITERS: u8 = 24;
/// A `BackupRequest`.
pub const BACKUP: u8 = 25;
/// Empty: requests the nonce for proofs on this connection.
pub const CHALLENGE: u8 = 26;
/// A `ProvedRequest`.
pub const PROVED: u8 = 27;
/// An `AccessRequest`.
pub const ACCESS: u8 = 28;
/// A `LabelRequest`.
pub const LABEL: u8 = 29;
/// A `LoadRequest`.
pub const LOAD: u8 = 30;
/// A `ListAheadRequest`.
pub const LIST_AHEAD: u8 = 31;

/// A `ServerHello`.
pub const SERVER_HELLO: u8 = 129;
/// An `OutcomeReply`.
pub const OUTCOME: u8 = 130;
/// A `RenewReply`.
pub const RENEWED: u8 = 131;
/// A `KeysReply`.
pub const KEYS: u8 = 132;
/// A `SessionsReply`.
pub const SESSIONS_REPLY: u8 = 134;
/// A `HoldsReply`.
pub const HOLDS_REPLY: u8 = 135;
/// A `StatusReply`.
pub const STATUS_REPLY: u8 = 136;
/// Empty: leadership moved.
pub const TRANSFERRED: u8 = 137;
/// Empty.
pub const PONG: u8 = 138;
/// A `ClaimReply`.
pub const CLAIM_REPLY: u8 = 139;
/// A `WatchEvents`.
pub const WATCH_EVENTS: u8 = 140;
/// A `WatchState`.
pub const WATCH_STATE: u8 = 141;
/// A `WatchNotice`.
pub const WATCH_NOTICE: u8 = 142;
/// A `WatchEnd`.
pub const WATCH_END: u8 = 143;
/// Empty: a watch was ended as asked.
pub const UNWATCHED: u8 = 144;
/// An `IdentityReply`.
pub const IDENTITY: u8 = 145;
/// A `CauseReply`.
pub const CAUSE_REPLY: u8 = 146;
/// A `HistoryReply`.
pub const HISTORY_REPLY: u8 = 147;
/// A `WaitersReply`.
pub const WAITERS_REPLY: u8 = 148;

/// A `MembersReply`.
pub const MEMBERS_REPLY: u8 = 150;
/// A `MemberChangeReply`.
pub const MEMBER_CHANGED: u8 = 151;
/// A `ShardProgress`.
pub const GROUP_STEPPED: u8 = 152;
/// A `HealthReply`.
pub const HEALTH_REPLY: u8 = 153;
/// A `BackupReply`.
pub const BACKUP_PART: u8 = 155;
/// A `ChallengeReply`.
pub const NONCE: u8 = 156;
/// An `AccessReply`.
pub const ACCESS_REPLY: u8 = 157;
/// A `LoadReply`.
pub const LOAD_REPLY: u8 = 158;

/// Lowest kind that peers use between each other.
pub const PEER_MIN: u8 = 192;
/// Highest kind that peers use between each other.
pub const PEER_MAX: u8 = 223;

/// An `ErrorReply`.
pub const ERROR: u8 = 255;

/// True for the kinds of frames between nodes, which a client port refuses.
pub const fn is_peer(kind: u8) -> bool {
    PEER_MIN <= kind && kind <= PEER_MAX
}

/// A short name, for messages and metrics.
pub const fn name(kind: u8) -> &'static str {
    match kind {
        HELLO => "hello",
        COMMAND => "command",
        RENEW => "renew",
        GET => "get",
        LIST => "list",
        LIST_AHEAD => "list_ahead",
        SESSIONS => "sessions",
        HOLDS => "holds",
        STATUS => "status",
        TRANSFER => "transfer",
        PING => "ping",
        CLAIM => "claim",
        WATCH => "watch",
        UNWATCH => "unwatch",
        WHO_AM_I => "who_am_i",
        ABANDON => "abandon",
        CAUSE => "cause",
        WAITERS => "waiters",
        SHORTEN => "shorten",
        HISTORY => "history",
        ABANDON_LATER => "abandon_later",
        MEMBERS => "members",
        MEMBER_CHANGE => "member_change",
        GROUP_STEP => "group_step",
        HEALTH => "health",
        BACKUP => "backup",
        CHALLENGE => "challenge",
        PROVED => "proved",
        ACCESS => "access",
        LABEL => "label",
        LOAD => "load",
        SERVER_HELLO => "server_hello",
        OUTCOME => "outcome",
        RENEWED => "renewed",
        KEYS => "keys",
        SESSIONS_REPLY => "sessions_reply",
        HOLDS_REPLY => "holds_reply",
        STATUS_REPLY => "status_reply",
        TRANSFERRED => "transferred",
        PONG => "pong",
        CLAIM_REPLY => "claim_reply",
        WATCH_EVENTS => "watch_events",
        WATCH_STATE => "watch_state",
        WATCH_NOTICE => "watch_notice",
        WATCH_END => "watch_end",
        UNWATCHED => "unwatched",
        IDENTITY => "identity",
        CAUSE_REPLY => "cause_reply",
        WAITERS_REPLY => "waiters_reply",
        HISTORY_REPLY => "history_reply",
        MEMBERS_REPLY => "members_reply",
        MEMBER_CHANGED => "member_changed",
        GROUP_STEPPED => "group_stepped",
        HEALTH_REPLY => "health_reply",
        BACKUP_PART => "backup_part",
        NONCE => "nonce",
        ACCESS_REPLY => "access_reply",
        LOAD_REPLY => "load_reply",
        ERROR => "error",
        PEER_MIN..=PEER_MAX => "peer",
        _ => "unknown",
    }
}
