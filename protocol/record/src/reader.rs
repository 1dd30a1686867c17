//! Takes lines one by one, keeps what matters for one key and moment, and then gives the answer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde_json::{Map, Value};

use crate::chain::{Chain, Effect, Tokens};
use crate::line::Line;
use crate::{Answer, CENSUS_EVERY, Doubt, Hold, MARK_EVERY, Point};

/// Links further from the moment are not kept, so that weeks of logs need little memory.
const NEAR_MS: u64 = 2 * CENSUS_EVERY.as_millis() as u64;
/// A link that spans more than this has missed marks.
const SILENCE_MS: u64 = 3 * MARK_EVERY.as_millis() as u64;

/// Nodes with different prefixes leave different events out, so each `scope` has its own chains.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ChainName {
    cluster: String,
    shard: u32,
    scope: String,
}

/// The lines of a hold, by their revisions and events.
type Story = BTreeMap<(Option<u64>, String), Map<String, Value>>;

/// See the module.
#[derive(Debug)]
pub struct Reader {
    key: String,
    at_ms: u64,
    only_cluster: Option<String>,
    has_record: bool,
    has_named_key: bool,
    chains: BTreeMap<ChainName, Chain>,
    stories: BTreeMap<u64, Story>,
    /// Exclusive holds of which one line shows that they began before the moment, and lasted beyond it.
    spanning: Tokens,
}

impl Reader {
    /// Prepares the question. If a cluster's id is given, only its lines count.
    pub fn new(key: String, at_ms: u64, only_cluster: Option<String>) -> Self {
        let (has_record, has_named_key, chains, stories, spanning) = Default::default();
        Self { key, at_ms, only_cluster, has_record, has_named_key, chains, stories, spanning }
    }

    /// Takes a line of a log. What stands before its JSON, such as a journal's time and host, is ignored.
    /// Returns whether it belongs to a record.
    pub fn read(&mut self, text: &str) -> bool {
        let json =
            text.find("{\"").map(|start| &text[start..]).filter(|json| json.contains("\"audit\""));
        let Some((line, json)) = json.and_then(|json| Some((Line::parse(json)?, json))) else {
            return false;
        };
        if self.only_cluster.is_some() && line.cluster != self.only_cluster {
            return true;
        }
        self.has_record = true;
        self.add_to_chain(&line);
        if let Some(token) = line.token().filter(|_| line.key.as_ref() == Some(&self.key)) {
            self.has_named_key = true;
            self.add_to_story(token, &line, json);
        }
        true
    }

    /// Returns whether any line has named the key.
    pub const fn has_named_key(&self) -> bool {
        self.has_named_key
    }

    const fn near(&self) -> RangeInclusive<u64> {
        self.at_ms.saturating_sub(NEAR_MS)..=self.at_ms.saturating_add(NEAR_MS)
    }

    fn add_to_chain(&mut self, line: &Line) {
        let (Some(cluster), Some(scope)) = (line.cluster.clone(), line.scope.clone()) else {
            return;
        };
        let (near, point, previous) = (self.near(), line.point(), line.previous());
        let chain = self.chains.entry(ChainName { cluster, shard: line.shard, scope }).or_default();
        point.into_iter().chain(previous).for_each(|point| chain.note_point(point, self.at_ms));
        let page = line.page_for(&self.key);
        chain.has_key |= page.is_some();
        let Some(previous) = previous else { return };
        let last = point.unwrap_or(previous);
        if last.at_ms < *near.start() || previous.at_ms > *near.end() {
            return;
        }
        chain.closed_until.extend(point.filter(|_| line.closed));
        chain.links.extend(point.map(|point| (previous, point)));
        chain.pages.extend(page.map(|page| (previous, page)));
        let (Some(key), Some(token)) = (&line.key, line.token()) else { return };
        let effect = match line.event.as_str() {
            "held" => {
                return chain.held.entry(previous).or_default().extend([(key.clone(), token)]);
            }
            "granted" => Effect::Grants(token),
            "ended" => Effect::Ends(token),
            _ => return,
        };
        chain.effects.extend(point.filter(|_| *key == self.key).map(|point| (point, effect)));
    }

    fn add_to_story(&mut self, token: u64, line: &Line, json: &str) {
        let (is_held, is_end) = (line.event == "held", line.event == "ended");
        // The `timestamp` of a `held` line is when it was written, perhaps by a node that lagged behind.
        let at_ms = if is_held { line.previous().map(|point| point.at_ms) } else { line.at_ms() };
        let began_before = line.since_ms().is_some_and(|since_ms| since_ms <= self.at_ms);
        if began_before && at_ms > Some(self.at_ms) && line.is_exclusive() && (is_held || is_end) {
            self.spanning.insert(token);
        }
        let near = self.near();
        if is_end && at_ms < Some(*near.start()) || line.since_ms() > Some(*near.end()) {
            self.stories.remove(&token);
        } else if let Ok(fields) = serde_json::from_str::<Map<String, Value>>(json) {
            let revision = fields.get("revision").and_then(Value::as_u64).filter(|_| !is_held);
            let story = self.stories.entry(token).or_default();
            // Only some copies of a line have a `cause`.
            story.entry((revision, line.event.clone())).or_default().extend(fields);
        }
    }

    /// Returns what the lines so far prove.
    pub fn answer(&self) -> Answer {
        match self.tokens() {
            Ok(tokens) if tokens.is_empty() => Answer::Nobody,
            Ok(tokens) => Answer::Held(self.holds(&tokens)),
            Err(doubt) => Answer::Unknown { last_known: self.last_known(&doubt), doubt },
        }
    }

    fn chains_of_key(&self) -> impl Iterator<Item = (&ChainName, &Chain)> {
        self.chains.iter().filter(|(_, chain)| chain.has_key)
    }

    fn tokens(&self) -> Result<Tokens, Doubt> {
        let clusters = self.running_clusters();
        if clusters.len() > 1 {
            return Err(Doubt::SeveralClusters(clusters));
        }
        let (mut proven, mut silence, mut is_spanned) = (BTreeSet::new(), None, false);
        for (_, chain) in self.chains_of_key() {
            let spans = |(from, to): &&(Point, Point)| (from.at_ms..to.at_ms).contains(&self.at_ms);
            for (from, to) in chain.links.iter().filter(spans) {
                is_spanned = true;
                if chain.closed_until.contains(to) {
                    return Err(Doubt::Closed);
                }
                if to.at_ms - from.at_ms > SILENCE_MS {
                    silence = Some(Doubt::Silence { after: from.at_ms, before: to.at_ms });
                } else {
                    proven.extend(chain.tokens_at(*from, &self.key));
                }
            }
        }
        if proven.is_empty() {
            silence.map_or(Ok(()), Err)?;
            proven.extend(self.spanning.iter().map(|token| Tokens::from([*token])));
        }
        match proven.pop_first() {
            Some(tokens) if proven.is_empty() => Ok(tokens),
            Some(_) => Err(Doubt::Contradiction),
            None if is_spanned => Err(Doubt::CutOff),
            None => Err(self.hole()),
        }
    }

    /// Returns the clusters that have points on both sides of the moment.
    fn running_clusters(&self) -> Vec<String> {
        let with = |side: fn(&Chain) -> Option<Point>| -> BTreeSet<&String> {
            let chains = self.chains.iter().filter(|(_, chain)| side(chain).is_some());
            chains.map(|(name, _)| &name.cluster).collect()
        };
        let (earlier, later) = (with(|chain| chain.last_before), with(|chain| chain.first_after));
        earlier.intersection(&later).map(|cluster| (*cluster).clone()).collect()
    }

    fn hole(&self) -> Doubt {
        let nearest = |side: fn(&Chain) -> Option<Point>| {
            self.chains_of_key()
                .filter_map(move |(name, chain)| Some((side(chain)?.at_ms, &name.cluster)))
        };
        match (nearest(|chain| chain.last_before).max(), nearest(|chain| chain.first_after).min()) {
            (None, None) if self.has_record => Doubt::NoCensus,
            (None, None) => Doubt::NoRecord,
            (after, before) => Doubt::Hole {
                after: after.map(|(at_ms, _)| at_ms),
                before: before.map(|(at_ms, _)| at_ms),
                is_between_clusters: after.zip(before).is_some_and(|(old, new)| old.1 != new.1),
            },
        }
    }

    fn last_known(&self, doubt: &Doubt) -> Option<(u64, Vec<Hold>)> {
        if !matches!(doubt, Doubt::Hole { .. } | Doubt::Silence { .. }) {
            return None;
        }
        let ends = self.chains_of_key().filter_map(|(_, chain)| Some((chain.last_before?, chain)));
        let (point, chain) = ends.max_by_key(|(point, _)| *point)?;
        Some((point.at_ms, self.holds(&chain.tokens_at(point, &self.key)?)))
    }

    fn holds(&self, tokens: &Tokens) -> Vec<Hold> {
        let hold = |token: &u64| {
            let story = self.stories.get(token).into_iter().flatten();
            // A `held` line says something new only if the grant is missing.
            let has_grant = story.clone().any(|((_, event), _)| event == "granted");
            let lines = story.filter(|((_, event), _)| !has_grant || event != "held");
            Hold { token: *token, lines: lines.map(|(_, line)| line.clone()).collect() }
        };
        tokens.iter().map(hold).collect()
    }
}
