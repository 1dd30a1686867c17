//! What each kind of request needs. One match over all kinds and one over all commands, without a
//! wildcard: whoever adds a kind must decide here, or the server does not compile.

use leasehold_protocol::access::{AccessAction, AccessRequest, Author};
use leasehold_protocol::command::{Command, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Token;
use leasehold_protocol::limits::KEY_LEN_MAX;
use leasehold_protocol::reply::ErrorReply;
use leasehold_protocol::request::{ListAheadRequest, Request};

use super::grants::{Identity, Right};
use super::quota::REFILL_MS;
use super::{Credential, Principal, Remote, audit, label};
use crate::admin::ByTenant;

/// What a request needs of its sender's identity.
#[derive(Clone, Copy, Debug)]
enum Need<'a> {
    /// Nothing, and the identity's rate does not hold it back: it keeps what the client has, with the
    /// secret of a lease. The number is its share of what a connection may renew.
    Renewal(u64),
    /// The same, for what ends something or gives it back.
    Release,
    /// That the client is known. Its quota counts.
    Identity,
    /// A right on a key.
    Key(Right, &'a [u8]),
    /// `Lock` on each of these keys.
    Keys(&'a [Want]),
    /// `Read` on all keys that begin like this, by one pattern.
    Prefix(&'a [u8]),
    /// `Lock` on any key at all.
    AnyLock,
    /// `admin = true`; the text says what for.
    Admin(&'static str),
    /// Nodes alone send it.
    Internal,
}

fn need(request: &Request) -> Need<'_> {
    match request {
        Request::Command(request) => need_of_command(&request.command),
        Request::Get(get) => Need::Key(Right::Read, &get.key),
        Request::Waiters(waiters) => Need::Key(Right::Read, &waiters.key),
        Request::Cause(cause) => Need::Key(Right::Read, &cause.key),
        Request::List(list) | Request::ListAhead(ListAheadRequest { list, .. }) => {
            Need::Prefix(&list.prefix)
        }
        Request::Watch(watch) if watch.prefix => Need::Prefix(&watch.key),
        Request::Watch(watch) => Need::Key(Right::Read, &watch.key),
        Request::History(history) if history.prefix => Need::Prefix(&history.key),
        Request::History(history) => Need::Key(Right::Read, &history.key),
        Request::Sessions(_) => Need::Admin("list sessions"),
        Request::Transfer(_) => Need::Admin("move leaders"),
        Request::MemberChange(_) => Need::Admin("change members"),
        Request::Backup(_) => Need::Admin("make backups"),
        Request::Access(request) => match request.action {
            AccessAction::Show { .. } | AccessAction::Ancestors => Need::Admin("read the policy"),
            AccessAction::Upload { .. } => Need::Admin("upload a policy"),
            AccessAction::Apply(_) => Need::Admin("apply a policy"),
            AccessAction::Credentials => Need::Admin("list credentials"),
            AccessAction::EndSessions(_) => Need::Admin("end sessions"),
            AccessAction::Internal(_) => Need::Internal,
        },
        Request::GroupStep(_) => Need::Internal,
        // A client that missed an answer asks what it holds before its renewals count. The lease's secret
        // proves the right to read that.
        Request::Renew(renew) => Need::Renewal(1 + renew.items.len() as u64 / 64),
        Request::Holds(_) => Need::Renewal(1),
        Request::Unwatch(_)
        | Request::Abandon(_)
        | Request::Shorten(_)
        | Request::AbandonLater(_) => Need::Release,
        // The same secret is needed here.
        Request::Claim(_)
        | Request::Hello(_)
        | Request::Status(_)
        | Request::Health
        | Request::Label(_)
        | Request::Load(_)
        | Request::Members(_)
        | Request::WhoAmI
        | Request::Ping
        | Request::Challenge
        | Request::Proved(_) => Need::Identity,
    }
}

fn need_of_command(command: &Command) -> Need<'_> {
    match command {
        Command::Open { .. } => Need::AnyLock,
        Command::Acquire { key, .. }
        | Command::Convert { key, .. }
        | Command::SetValue { key, .. }
        | Command::AskYield { key, .. }
        | Command::SwitchOver { key, .. } => Need::Key(Right::Lock, key),
        Command::AcquireAll { wants, .. } => Need::Keys(wants),
        Command::ForceRelease { key, .. } | Command::SetLimit { key, .. } => {
            Need::Key(Right::Force, key)
        }
        Command::RestoreLimit(_) => Need::Admin("restore a limit"),
        Command::EndQuarantine | Command::OpenInstallation { .. } => {
            Need::Admin("end a quarantine")
        }
        Command::ShortenQuarantine { .. } => Need::Admin("reopen the cluster"),
        // Nobody is kept from giving back.
        Command::Cancel { .. }
        | Command::Release { .. }
        | Command::ReleaseOwn { .. }
        | Command::ReleaseAll { .. }
        | Command::Close { .. } => Need::Release,
        Command::Begin { .. }
        | Command::BeginRestored { .. }
        | Command::Expire { .. }
        | Command::EndForced { .. }
        | Command::TimeOut { .. }
        | Command::EndDelay { .. }
        | Command::RecordRemaining { .. }
        | Command::ForgetRemaining { .. }
        | Command::HandOver
        | Command::Upgrade { .. }
        | Command::RaiseTokens { .. }
        | Command::Member(_)
        | Command::Policy(_) => Need::Internal,
    }
}

impl Identity {
    /// Returns what is missing for a request, as the end of the sentence "NAME may not ...".
    fn missing(&self, need: Need<'_>) -> Option<String> {
        let text = |key| String::from_utf8_lossy(cut(key)).escape_debug().to_string();
        match need {
            Need::Renewal(_) | Need::Release | Need::Identity | Need::Internal => None,
            Need::Key(right, key) => {
                (!self.may(right, key)).then(|| format!("{} \"{}\"", right.name(), text(key)))
            }
            Need::Keys(wants) => {
                let forbidden = wants.iter().find(|want| !self.may(Right::Lock, &want.key))?;
                Some(format!("lock \"{}\"", text(&forbidden.key)))
            }
            Need::Prefix(prefix) => (!self.may_list(prefix)).then(|| match text(prefix) {
                prefix if prefix.is_empty() => "read all keys".to_owned(),
                prefix => format!("read all keys that begin with \"{prefix}\", by one pattern"),
            }),
            Need::AnyLock => (!self.may_lock_something()).then(|| "lock any key".to_owned()),
            Need::Admin(what) => (!self.admin).then(|| format!("{what}, which needs admin")),
        }
    }
}

impl Principal {
    /// Takes a request from its allowance. If nothing is left, says of which, as the end of a sentence.
    fn reached_limit(&self, need: Need<'_>) -> Option<String> {
        let rate = self.identity.quota.rate;
        let (has_room, limit) = match need {
            Need::Renewal(count) => (self.upkeep.renewals.take(count), None),
            Need::Release => (self.upkeep.releases.take(1), None),
            _ => (self.identity.allowance.take(1), Some(rate)),
        };
        let text = || match limit {
            None => "renews or releases more on one connection than a client ever needs".to_owned(),
            Some(rate) => format!("may send {rate} requests per second to this node"),
        };
        (!has_room).then(text)
    }

    /// Checks a request before anything is done with it, and writes the sender's identity into it.
    pub fn permit(&self, remote: &Remote, request: &mut Request) -> Result<(), ErrorReply> {
        self.identity.count(ByTenant::Requests, 1);
        let (need, name) = (need(request), &self.identity.name);
        if let Need::Internal = need {
            let code = ErrorCode::INTERNAL_COMMAND;
            return Err(ErrorReply::new(code, code.text()));
        }
        if let Some(limit) = self.reached_limit(need) {
            let error = ErrorReply::new(ErrorCode::QUOTA_REACHED, format!("{name} {limit}"));
            return Err(ErrorReply { retry_after_ms: REFILL_MS, ..error });
        }
        if let Some(missing) = self.identity.missing(need) {
            audit::refused(name, remote, &missing);
            let text = format!("{name} may not {missing}: see `leasehold whoami`");
            return Err(ErrorReply::new(ErrorCode::PERMISSION_DENIED, text));
        }
        match need {
            Need::Key(Right::Force, key) => audit::forced(name, remote, cut(key)),
            Need::Admin(what) if !is_continuation(request) => {
                if let Request::Access(access) = &*request
                    && let AccessAction::EndSessions(end) = &access.action
                {
                    let owner = cut(end.identity.as_bytes());
                    audit::ended_sessions(name, remote, what, owner, end.now);
                } else {
                    audit::administered(name, remote, what);
                }
            }
            _ => {}
        }
        // With the token 0, a client only asks whether the successor is alive.
        if let Request::Command(request) = &*request
            && let Command::SwitchOver { key, token: Token(1..), why, successor, .. } =
                &request.command
        {
            audit::switch_over(name, remote, cut(key), cut(why), *successor);
        }
        label::sign(name, request);
        if let Request::Load(load) = request
            && !self.identity.admin
        {
            load.identity = name.to_string();
        }
        if let Request::Access(AccessRequest { action: AccessAction::Apply(apply), .. }) = request {
            apply.author = self.as_author(remote);
        }
        Ok(())
    }

    fn as_author(&self, remote: &Remote) -> Author {
        Author {
            name: self.identity.name.to_string(),
            token_sha256: match self.credential {
                Credential::Token(hash) => Some(hash),
                Credential::Name(_) => None,
            },
            chain: remote.certificate.as_ref().map(|it| it.chain()).unwrap_or_default(),
            is_rescuer: self.is_rescuer,
        }
    }
}

/// Returns whether an administrator's request is one of many, for which one line of the audit trail is
/// enough.
const fn is_continuation(request: &Request) -> bool {
    match request {
        Request::Backup(part) => part.ticket != 0,
        Request::Access(request) => match &request.action {
            AccessAction::Show { with_permissions } => !*with_permissions,
            AccessAction::Upload { .. } => true,
            AccessAction::EndSessions(end) => end.shard.0 != 0 || end.after.0 != 0,
            _ => false,
        },
        _ => false,
    }
}

/// Returns what the log shows of a key. What a client sends as one may be much longer.
fn cut(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_LEN_MAX)]
}
