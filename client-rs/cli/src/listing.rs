//! Listings for `ls` and `top`. Without a prefix, they show what the client may read.

use std::io::{ErrorKind, Write as _, stdout};

use leasehold::keys::KeyState;
use leasehold::watch::WatchTarget;
use leasehold::{Client, Error};
use leasehold_input::show::printable;

use super::exit::CliError;
use super::json::keys::Key;
use super::say;

/// Memory for one page of the keys with a prefix.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The keys that a listing covers.
pub(super) struct Scope {
    prefixes: Vec<String>,
    keys: Vec<String>,
}

impl Scope {
    pub(super) async fn of(client: &Client, prefix: &str) -> Self {
        let identity = if prefix.is_empty() { client.who_am_i().await.ok() } else { None };
        let patterns = identity.into_iter().flat_map(|it| [it.read, it.lock, it.force]).flatten();
        let (mut prefixes, mut keys) = (Vec::new(), Vec::new());
        for pattern in patterns {
            match pattern.strip_suffix('*') {
                Some(prefix) => prefixes.push(prefix.to_owned()),
                None => keys.push(pattern),
            }
        }
        if prefixes.is_empty() && keys.is_empty() || prefixes.iter().any(String::is_empty) {
            return Self { prefixes: vec![prefix.to_owned()], keys: Vec::new() };
        }
        Self { prefixes, keys }
    }

    /// Returns the watches that cover the scope. They may overlap.
    pub(super) fn watch_targets(&self) -> impl Iterator<Item = WatchTarget> {
        let prefixes = self.prefixes.iter().cloned().map(WatchTarget::prefix);
        prefixes.chain(self.keys.iter().cloned().map(WatchTarget::key))
    }

    /// Returns the first keys above `after`, and whether more follow. Of large keys it returns
    /// fewer than `limit`.
    pub(super) async fn page(
        &self,
        client: &Client,
        after: &str,
        limit: usize,
        stale: bool,
    ) -> Result<(Vec<KeyState>, bool), Error> {
        let mut found = Vec::new();
        // The lowest key after which a prefix has unread keys.
        let mut end: Option<String> = None;
        let is_single = self.prefixes.len() == 1 && self.keys.is_empty();
        for prefix in &self.prefixes {
            let after = match after {
                _ if is_single || after.starts_with(prefix) => after,
                _ if after < prefix.as_str() => "",
                _ => continue,
            };
            let list =
                client.list(prefix.as_str()).after(after).limit(limit).max_bytes(PAGE_BYTES_MAX);
            let page = if stale { list.stale() } else { list }.await?;
            if is_single {
                return Ok((page.keys, page.more));
            }
            let last = page.keys.last().filter(|_| page.more).map(|read| read.info.key.clone());
            end = end.into_iter().chain(last).min();
            found.extend(page.keys);
        }
        for key in self.keys.iter().filter(|key| key.as_str() > after) {
            let get = client.get(key.as_str());
            let read = if stale { get.stale() } else { get }.await?;
            if read.info.holders_total + read.info.waiters_total + read.info.delays_total > 0 {
                found.push(read);
            }
        }
        found.retain(|read| end.as_ref().is_none_or(|end| read.info.key <= *end));
        found.sort_by(|one, other| one.info.key.cmp(&other.info.key));
        found.dedup_by(|one, other| one.info.key == other.info.key);
        let more = end.is_some() || found.len() > limit;
        found.truncate(limit);
        Ok((found, more))
    }
}

/// Drops what a table does not show of a key.
pub(super) fn summary(mut read: KeyState) -> KeyState {
    let info = &mut read.info;
    info.holders.truncate(1);
    info.holders.shrink_to_fit();
    (info.waiters, info.delays) = (Vec::new(), Vec::new());
    if let Some(first) = info.holders.first_mut() {
        first.value = Vec::new();
    }
    read
}

/// Prints a JSON array on one line, key by key.
#[derive(Default)]
pub(super) struct JsonArray {
    has_begun: bool,
}

impl JsonArray {
    pub(super) fn print(&mut self, keys: &[KeyState]) -> Result<(), CliError> {
        let mut text = String::new();
        for read in keys {
            text.push(if std::mem::replace(&mut self.has_begun, true) { ',' } else { '[' });
            text.push_str(&Key::of(read).text());
        }
        let written = stdout().write_all(printable(&text).as_bytes());
        match written {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(CliError::Io(error)),
            _ => Ok(()),
        }
    }

    pub(super) fn end(self) -> Result<(), CliError> {
        say(if self.has_begun { "]" } else { "[]" })
    }
}
