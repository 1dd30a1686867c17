//! Listings for `ls` and `top`. Without a prefix, they show what the client may read.

use std::collections::BTreeMap;

use leasehold::keys::KeyState;
use leasehold::{Client, Error};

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

    /// Returns the first keys above `after`, and whether more follow.
    pub(super) async fn page(
        &self,
        client: &Client,
        after: &str,
        limit: usize,
        stale: bool,
    ) -> Result<(Vec<KeyState>, bool), Error> {
        let (mut found, mut more) = (BTreeMap::new(), false);
        let is_single = self.prefixes.len() == 1 && self.keys.is_empty();
        for prefix in &self.prefixes {
            let after = match after {
                _ if is_single || after.starts_with(prefix) => after,
                _ if after < prefix.as_str() => "",
                _ => continue,
            };
            let list = client.list(prefix.as_str()).after(after).limit(limit);
            let page = if stale { list.stale() } else { list }.await?;
            more |= page.more;
            found.extend(page.keys.into_iter().map(|read| (read.info.key.clone(), read)));
        }
        for key in self.keys.iter().filter(|key| key.as_str() > after) {
            let get = client.get(key.as_str());
            let read = if stale { get.stale() } else { get }.await?;
            if read.info.holders_total + read.info.waiters_total + read.info.delays_total > 0 {
                found.insert(key.clone(), read);
            }
        }
        more |= found.len() > limit;
        Ok((found.into_values().take(limit).collect(), more))
    }
}
