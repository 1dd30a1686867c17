//! The permissions file. Reads it strictly: everything that is wrong is named at once, with its line
//! and what is allowed. No message repeats the value of a token's key, because somebody may have
//! written the token itself there.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use leasehold_input::show;
use leasehold_input::text::line_at;
use leasehold_protocol::access::DIRECTORY_MARK;
use leasehold_protocol::limits::LABEL_LEN_MAX;
use sha2::{Digest, Sha256};
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml::value::{Datetime, Offset};

use super::comment::Comment;
use super::grants::{Identity, Pattern, Quota, Right};
use super::identify::{Credential, SPIFFE};
use super::quota::Allowance;

/// Longest name of an identity, in bytes: it leaves room for the client's own label behind it.
const NAME_LEN_MAX: usize = LABEL_LEN_MAX - 32;
const TOKEN: &str = "token-sha256";
const SINCE: &str = "certificates-since";
/// Begins a line that continues with an identity and its `certificates-since`. Nodes before 0.3.0
/// refuse that key, but take this line for a comment.
pub const SINCE_LINE: &str = "#!certificates-since ";
/// Begins a line that continues with the hash of an access token, which is refused whichever section
/// lists it. The absence of a hash would not tell an older file from a newer one.
pub const WITHDRAWN_LINE: &str = "#!withdrawn-token ";
/// Begins a line that continues with the hash of a right that an earlier file has granted (`policy::rights`). It refuses
/// nothing, but shows after a loss which of two files is the older one.
pub const WITHDRAWN_RIGHT_LINE: &str = "#!withdrawn-right ";
/// In a `SINCE_LINE`, begins the id of a node. No identity can have such a name.
pub const NODE_PREFIX: &str = "node/";
const ADMIN: &str = "admin";
const CONNECTIONS: &str = "connections";
const WATCHES: &str = "watches";
const SESSIONS: &str = "sessions";
const LOCKS: &str = "locks";
const RATE: &str = "rate";
/// Highest quota that can be given.
const QUOTA_MAX: u32 = 1_000_000;

/// A checked permissions file.
#[derive(Debug, Default)]
pub struct Permissions {
    identities: BTreeMap<Box<str>, Arc<Identity>>,
    /// By the SHA-256 of the access token.
    tokens: BTreeMap<[u8; 32], Arc<Identity>>,
    revoked: Revoked,
    digest: u64,
}

/// What a permissions file revokes. Two of these can be joined without knowing which is newer.
#[derive(Clone, Debug, Default)]
pub struct Revoked {
    /// By the name of a present or former identity, or of a node, the time before which its
    /// certificates are refused.
    pub since: BTreeMap<String, i64>,
    /// The hashes of withdrawn access tokens.
    pub tokens: BTreeSet<[u8; 32]>,
    /// The hashes of rights that were withdrawn at some time.
    pub rights: BTreeSet<[u8; 32]>,
}

impl Revoked {
    /// Adds all that `further` revokes.
    pub fn join(&mut self, further: &Self) {
        self.tokens.extend(&further.tokens);
        self.rights.extend(&further.rights);
        for (name, time) in &further.since {
            self.add_since(name, *time);
        }
    }

    /// Refuses this name's certificates from before `time` too.
    pub fn add_since(&mut self, name: &str, time: i64) {
        let latest = self.since.entry(name.to_owned()).or_insert(time);
        *latest = time.max(*latest);
    }
}

impl Permissions {
    /// Returns the identity that a credential stands for.
    pub fn identity(&self, credential: &Credential) -> Option<&Arc<Identity>> {
        match credential {
            Credential::Name(name) => self.identities.get(name),
            Credential::Token(hash) => self.tokens.get(hash),
        }
    }

    /// Returns the identity with this name.
    pub fn named(&self, name: &str) -> Option<&Identity> {
        self.identities.get(name).map(Arc::as_ref)
    }

    /// Returns all identities, by name.
    pub fn identities(&self) -> impl Iterator<Item = &Identity> {
        self.identities.values().map(Arc::as_ref)
    }

    /// Returns, by a node's id, the time before which its certificates are refused.
    pub fn nodes_since(&self) -> BTreeMap<u64, i64> {
        let of_node = |(name, time): (&String, &i64)| {
            Some((name.strip_prefix(NODE_PREFIX)?.parse().ok()?, *time))
        };
        self.revoked.since.iter().filter_map(of_node).collect()
    }

    /// Returns what these permissions revoke.
    pub const fn revoked(&self) -> &Revoked {
        &self.revoked
    }

    /// Returns the same permissions and digest, without the credentials that `further` revokes.
    #[must_use]
    pub fn revoking(&self, further: &Revoked) -> Self {
        let mut revoked = self.revoked.clone();
        revoked.join(further);
        let mut identities = self.identities.clone();
        for (name, identity) in &mut identities {
            let certificates_since = revoked.since.get(&**name).copied();
            if certificates_since != identity.certificates_since {
                *identity = Arc::new(Identity {
                    name: name.clone(),
                    admin: identity.admin,
                    grants: identity.grants.clone(),
                    quota: identity.quota,
                    certificates_since,
                    allowance: Allowance::new(identity.quota.rate),
                    cells: OnceLock::new(),
                });
            }
        }
        let valid = self.tokens().filter(|(hash, _)| !revoked.tokens.contains(hash));
        let tokens = valid.map(|(hash, of)| (hash, Arc::clone(&identities[&of.name]))).collect();
        Self { identities, tokens, revoked, digest: self.digest }
    }

    /// Returns a credential that these permissions revoke, and that `next` would accept.
    pub(super) fn revived_by(&self, next: &Self) -> Option<String> {
        let is_lowered = |(name, time): &(&String, &i64)| {
            let is_in_use = next.named(name).is_some() || name.starts_with(NODE_PREFIX);
            is_in_use && next.revoked.since.get(*name) < Some(*time)
        };
        if let Some((name, _)) = self.revoked.since.iter().find(is_lowered) {
            return Some(format!("the revoked certificates of {name}"));
        }
        let (_, owner) = next.tokens().find(|(hash, _)| self.revoked.tokens.contains(hash))?;
        Some(format!("a withdrawn access token of {}", owner.name))
    }

    /// Returns the hashes of all access tokens, each with its identity.
    pub fn tokens(&self) -> impl Iterator<Item = ([u8; 32], &Identity)> {
        self.tokens.iter().map(|(hash, identity)| (*hash, &**identity))
    }

    /// Returns the identity in front of a lease's label.
    pub fn owner(&self, label: &str) -> Option<&Arc<Identity>> {
        // No name continues another one, so at most one of them fits.
        label.match_indices('/').find_map(|(end, _)| self.identities.get(&label[..end]))
    }

    /// Allows each identity the requests of `times` further periods.
    pub(super) fn refill(&self, times: u64) {
        self.identities.values().for_each(|identity| identity.allowance.refill(times));
    }

    /// Returns the first 64 bits of the file's SHA-256, to compare nodes.
    pub const fn digest(&self) -> u64 {
        self.digest
    }
}

/// Parses the text of a permissions file; the error lists all problems.
pub fn parse(text: &str) -> Result<Permissions, Vec<String>> {
    let mut reader = Reader::new(text);
    for at in reader.revoking_lines() {
        reader.problem(
            at,
            format!(
                "it looks like a revocation; write {SINCE_LINE}NAME 2026-01-31T12:00:00Z, or \
                 {WITHDRAWN_LINE}and 64 hexadecimal digits, or delete it"
            ),
        );
    }
    parse_sections(reader)
}

/// Parses the permissions of a policy that the cluster has accepted. An earlier release may have taken
/// an unreadable revocation for a comment, and a node that refused the policy would serve nobody.
pub fn parse_accepted(text: &str) -> Result<Permissions, Vec<String>> {
    let mut reader = Reader::new(text);
    reader.revoking_lines();
    parse_sections(reader)
}

fn parse_sections(mut reader: Reader<'_>) -> Result<Permissions, Vec<String>> {
    let text = reader.text;
    let table = match DeTable::parse(text) {
        Ok(table) => table.into_inner(),
        Err(error) => {
            // Not `Display`, which quotes the line.
            let at = error.span().unwrap_or_default().start;
            reader.problem(at, leasehold_input::toml::explain(text, at, error.message()));
            return Err(reader.report());
        }
    };
    // A policy with the mark still equals the directory's files.
    let digest = Sha256::digest(text.replace(DIRECTORY_MARK, ""));
    let (digest, _) = digest.split_first_chunk().expect("it has 32 bytes");
    let mut permissions =
        Permissions { digest: u64::from_be_bytes(*digest), ..Permissions::default() };
    for (name, entry) in &table {
        let at = name.span().start;
        reader.check_name(at, name.get_ref());
        if name.get_ref().len() > NAME_LEN_MAX {
            // Each further problem of this identity would repeat the name.
            continue;
        }
        // Labels are written as `NAME/LABEL`, and must name one identity only.
        let mut outer = name.get_ref().match_indices('/').map(|(at, _)| &name.get_ref()[..at]);
        if let Some(outer) = outer.find(|outer| table.contains_key(*outer)) {
            let name = name.get_ref();
            reader.problem(at, format!("[{name}] continues the name of [{outer}]"));
        }
        let DeValue::Table(entry) = entry.get_ref() else {
            let name = name.get_ref();
            reader.problem(at, format!("{name} stands outside of an identity; write [NAME] first"));
            continue;
        };
        reader.identity(name.get_ref(), entry, &mut permissions);
    }
    if table.is_empty() {
        reader.problem(0, "the file names no identity, so nobody could connect");
    }
    if !reader.problems.is_empty() {
        return Err(reader.report());
    }
    Ok(permissions.revoking(&reader.revoked))
}

struct Reader<'a> {
    text: &'a str,
    /// Each with its offset in the text.
    problems: Vec<(usize, String)>,
    revoked: Revoked,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Self {
        Self { text, problems: Vec::new(), revoked: Revoked::default() }
    }

    /// Obeys the comments that revoke. Returns the offsets of those that only look as if they did.
    fn revoking_lines(&mut self) -> Vec<usize> {
        let mut unreadable = Vec::new();
        for (at, comment) in leasehold_input::toml::comments(self.text) {
            match Comment::read(comment) {
                Comment::Prose => {}
                Comment::Since(name, time) => self.revoked.add_since(name, time),
                Comment::Withdrawn(hash) => _ = self.revoked.tokens.insert(hash),
                Comment::WithdrawnRight(hash) => _ = self.revoked.rights.insert(hash),
                Comment::Unreadable => unreadable.push(at),
            }
        }
        unreadable
    }

    fn problem(&mut self, at: usize, what: impl Display) {
        self.problems.push((at, what.to_string()));
    }

    /// Returns the problems in the order of the file.
    fn report(mut self) -> Vec<String> {
        self.problems.sort();
        let describe = |(at, what): (_, String)| format!("line {}: {what}", line_at(self.text, at));
        show::problems(self.problems.into_iter().map(describe))
    }

    fn check_name(&mut self, at: usize, name: &str) {
        let spiffe = name.strip_prefix(SPIFFE);
        let also: &[u8] = if spiffe.is_some() { b"-_./" } else { b"-_." };
        let letters = spiffe.unwrap_or(name);
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || also.contains(&byte);
        if letters.is_empty() || name.len() > NAME_LEN_MAX || !letters.bytes().all(fits) {
            let name = name.escape_debug();
            self.problem(
                at,
                format!(
                    "\"{name}\" is no name of an identity: 1 to {NAME_LEN_MAX} characters of a-z, \
                     A-Z, 0-9, '-', '_', '.', or a SPIFFE id"
                ),
            );
        }
    }

    fn identity(&mut self, name: &str, entry: &DeTable<'_>, permissions: &mut Permissions) {
        let (mut admin, mut grants, mut tokens) = (false, Vec::new(), Vec::new());
        let mut quota = Quota::NONE;
        for (key, value) in entry {
            let at = value.span().start;
            let right = Right::ALL.into_iter().find(|right| right.name() == key.get_ref());
            match (right, key.get_ref().as_ref()) {
                (Some(right), _) => {
                    let patterns = self.patterns(name, right, value);
                    grants.extend(patterns.into_iter().map(|pattern| (right, pattern)));
                }
                (None, ADMIN) => match value.get_ref().as_bool() {
                    Some(value) => admin = value,
                    None => self.problem(at, format!("[{name}] {ADMIN} is true or false")),
                },
                (None, TOKEN) => match hashes(value.get_ref()) {
                    Some(hashes) => tokens.extend(hashes.into_iter().map(|hash| (at, hash))),
                    None => self.problem(
                        at,
                        format!(
                            "[{name}] {TOKEN} is the SHA-256 of a token, 64 hexadecimal digits, or \
                             a list of them"
                        ),
                    ),
                },
                (None, SINCE) => match unix_time(value.get_ref()) {
                    Some(time) => self.revoked.add_since(name, time),
                    None => self.problem(
                        at,
                        format!("[{name}] {SINCE} is a time, as in \"2026-01-31T12:00:00Z\""),
                    ),
                },
                (None, CONNECTIONS) => quota.connections = self.number(name, CONNECTIONS, value),
                (None, WATCHES) => quota.watches = self.number(name, WATCHES, value),
                (None, SESSIONS) => quota.sessions = self.number(name, SESSIONS, value),
                (None, LOCKS) => quota.locks = self.number(name, LOCKS, value),
                (None, RATE) => quota.rate = self.number(name, RATE, value),
                (None, key_name) => self.problem(
                    key.span().start,
                    format!(
                        "[{name}] has no key \"{}\"; there are read, lock, force, {ADMIN}, {TOKEN}, \
                         {CONNECTIONS}, {WATCHES}, {SESSIONS}, {LOCKS}, {RATE}, {SINCE}",
                        key_name.escape_debug()
                    ),
                ),
            }
        }
        let (grants, allowance) = (grants.into(), Allowance::new(quota.rate));
        let identity = Identity {
            name: name.into(),
            admin,
            grants,
            quota,
            certificates_since: self.revoked.since.get(name).copied(),
            allowance,
            cells: OnceLock::new(),
        };
        let identity = Arc::new(identity);
        for (at, hash) in tokens {
            if let Some(other) = permissions.tokens.insert(hash, Arc::clone(&identity)) {
                let other = &other.name;
                self.problem(at, format!("[{name}] has the same {TOKEN} as [{other}]"));
            }
        }
        permissions.identities.insert(name.into(), identity);
    }

    fn number(&mut self, name: &str, key: &str, value: &Spanned<DeValue<'_>>) -> u32 {
        let number = value.get_ref().as_integer().filter(|number| number.radix() == 10);
        let number = number.and_then(|number| number.as_str().parse().ok());
        number.filter(|number| (1..=QUOTA_MAX).contains(number)).unwrap_or_else(|| {
            let text = format!("[{name}] {key} is a whole number of 1..={QUOTA_MAX}");
            self.problem(value.span().start, text);
            QUOTA_MAX
        })
    }

    fn patterns(&mut self, name: &str, right: Right, value: &Spanned<DeValue<'_>>) -> Vec<Pattern> {
        let right = right.name();
        let expected = format!("[{name}] {right} is a list of patterns, as in [\"jobs/*\"]");
        let Some(items) = value.get_ref().as_array().filter(|items| !items.is_empty()) else {
            self.problem(value.span().start, expected);
            return Vec::new();
        };
        let mut patterns = Vec::new();
        for item in items {
            match item.get_ref().as_str().map(|text| (text, Pattern::parse(text))) {
                Some((_, Ok(pattern))) => patterns.push(pattern),
                Some((text, Err(why))) => {
                    let text = text.escape_debug();
                    self.problem(item.span().start, format!("[{name}] {right} \"{text}\": {why}"));
                }
                None => self.problem(item.span().start, &expected),
            }
        }
        patterns
    }
}

/// Parses an RFC 3339 time, with or without quotes, into whole seconds after 1970.
pub(super) fn unix_time(value: &DeValue<'_>) -> Option<i64> {
    let parsed = value.as_datetime().copied().or_else(|| value.as_str()?.parse().ok());
    let Datetime { date: Some(date), time: Some(time), offset: Some(offset) } = parsed? else {
        return None;
    };
    let ahead = match offset {
        Offset::Z => 0,
        Offset::Custom { minutes } => i64::from(minutes),
    };
    // The parser has checked that the day exists.
    let midnight = rcgen::date_time_ymd(date.year.into(), date.month, date.day).unix_timestamp();
    let minutes = 60 * i64::from(time.hour) + i64::from(time.minute) - ahead;
    Some(midnight + 60 * minutes + i64::from(time.second.unwrap_or(0)))
}

/// The hashes of an identity's tokens: one, or two while one replaces the other.
fn hashes(value: &DeValue<'_>) -> Option<Vec<[u8; 32]>> {
    match value {
        DeValue::String(text) => Some(vec![hash(text)?]),
        DeValue::Array(items) if !items.is_empty() => {
            items.iter().map(|item| item.get_ref().as_str().and_then(hash)).collect()
        }
        _ => None,
    }
}

/// Parses 64 hexadecimal digits.
pub(super) fn hash(text: &str) -> Option<[u8; 32]> {
    let digits: Option<Vec<u8>> =
        text.chars().map(|digit| digit.to_digit(16).map(|value| value as u8)).collect();
    let digits: [u8; 64] = digits?.try_into().ok()?;
    Some(std::array::from_fn(|at| digits[2 * at] << 4 | digits[2 * at + 1]))
}
