//! Finds what the waiters of a key wait for, from a listing of the keys that this client may read.

use std::time::Duration;

use leasehold::keys::{KeyInfo, KeyState, Waiter};
use leasehold::{Client, Error};
use tokio::time::Instant;

use super::graph::{Graph, Link};
use super::programs::Programs;
use crate::listing::Scope;

/// Keeps `why` quick, and its load small, on a cluster with very many keys.
const SEARCH_TIME: Duration = Duration::from_secs(3);
/// The same for the search for a cycle among them.
const CYCLE_TIME: Duration = Duration::from_secs(1);
const PAGE_LEN: usize = 8_192;
/// A listing is not of one instant, so a cycle counts only if its waits are still there after this time.
const CONFIRM_AFTER: Duration = Duration::from_millis(200);

/// What other keys say about the waiters of one.
#[derive(Default)]
pub(super) struct Explanation {
    /// Another key that the first waiter cannot have.
    pub(super) lacked: Option<KeyInfo>,
    /// Waits of which each is held up by the session of the next, and the last by that of the first.
    pub(super) cycle: Vec<Link>,
    /// Whether the cycle takes different leases with one label for one program.
    rests_on_labels: bool,
    is_partial: bool,
}

impl Explanation {
    pub(super) fn verdict(&self) -> Option<String> {
        if self.cycle.is_empty() {
            return self
                .is_partial
                .then(|| "Not all other keys could be searched for a cycle of waits.".into());
        }
        let links = self.cycle.iter().zip(self.cycle.iter().cycle().skip(1));
        let links: Vec<_> = links
            .map(|(it, next)| {
                format!(
                    "{} (lease {}) waits for {} behind {}",
                    it.label, it.lease, it.key, next.label
                )
            })
            .collect();
        let who =
            if self.rests_on_labels { "Sessions with these labels" } else { "These sessions" };
        Some(format!(
            "{who} wait for each other: {}. That is normal for standbys and for independent tasks. It is a \
             deadlock only if none of them can go on without its next key; then take the keys in byte order.",
            links.join("; ")
        ))
    }
}

pub(super) async fn explain(client: &Client, read: &KeyState) -> Explanation {
    if read.info.waiters.is_empty() {
        return Explanation::default();
    }
    let mut keys = vec![read.clone()];
    let listed = tokio::time::timeout(SEARCH_TIME, add_contended(client, &mut keys)).await;
    let deadline = Instant::now() + CYCLE_TIME;
    let graph = Graph::new(&keys, None);
    let mut found = graph.cycle(deadline);
    let rests_on_labels = found.as_ref().is_some_and(Vec::is_empty);
    if rests_on_labels {
        found = Graph::new(&keys, Some(&Programs::of(&keys))).cycle(deadline);
    }
    let is_partial = found.is_none() || !matches!(listed, Ok(Ok(())));
    let mut cycle = found.unwrap_or_default();
    if !cycle.is_empty() && !lasts(client, &cycle).await {
        cycle.clear();
    }
    Explanation { lacked: graph.lacked().cloned(), cycle, rests_on_labels, is_partial }
}

/// Adds the other keys that have waiters.
async fn add_contended(client: &Client, keys: &mut Vec<KeyState>) -> Result<(), Error> {
    let (scope, own, mut after) =
        (Scope::of(client, "").await, keys[0].info.key.clone(), String::new());
    loop {
        let (page, more) = scope.page(client, &after, PAGE_LEN, false).await?;
        let last = page.last().filter(|_| more).map(|it| it.info.key.clone());
        keys.extend(
            page.into_iter().filter(|it| !it.info.waiters.is_empty() && it.info.key != own),
        );
        let Some(last) = last else { return Ok(()) };
        after = last;
    }
}

async fn lasts(client: &Client, cycle: &[Link]) -> bool {
    tokio::time::sleep(CONFIRM_AFTER).await;
    for link in cycle {
        let is_same = |it: &Waiter| (it.lease, it.number.0) == (link.lease, link.number);
        if !client.get(&*link.key).await.is_ok_and(|it| it.info.waiters.iter().any(is_same)) {
            return false;
        }
    }
    true
}
