//! The links of one shard near the moment in question, and what they prove about one key.

use std::collections::{BTreeMap, BTreeSet};

use crate::Point;
use crate::line::Page;

/// The fencing tokens of a key's holds.
pub(crate) type Tokens = BTreeSet<u64>;

/// What the event of a point does to the key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    Grants(u64),
    Ends(u64),
}

#[derive(Debug, Default)]
pub(crate) struct Chain {
    /// Each point with a previous one. A node that has begun with a snapshot has a mark of its own, so there can be several.
    pub(crate) links: BTreeSet<(Point, Point)>,
    /// The points before which the cluster was closed.
    pub(crate) closed_until: BTreeSet<Point>,
    pub(crate) effects: BTreeMap<Point, Effect>,
    pub(crate) pages: BTreeSet<(Point, Page)>,
    pub(crate) held: BTreeMap<Point, BTreeSet<(String, u64)>>,
    /// Whether any census, however far away, shows that the key belongs to this chain.
    pub(crate) has_key: bool,
    /// The nearest points on both sides of the moment, however far away.
    pub(crate) last_before: Option<Point>,
    pub(crate) first_after: Option<Point>,
}

impl Chain {
    pub(crate) fn note_point(&mut self, point: Point, at_ms: u64) {
        if point.at_ms <= at_ms {
            self.last_before = self.last_before.max(Some(point));
        } else if self.first_after.is_none_or(|first| point < first) {
            self.first_after = Some(point);
        }
    }

    /// Returns the holds of the key at a point, if links lead from there to a whole page of a census.
    pub(crate) fn tokens_at(&self, start: Point, key: &str) -> Option<Tokens> {
        let censuses: BTreeMap<Point, Tokens> = self
            .pages
            .iter()
            .filter_map(|(at, page)| Some((*at, self.read(*at, page, key)?)))
            .collect();
        let mut neighbours: BTreeMap<Point, Vec<(Point, Step)>> = BTreeMap::new();
        for &(earlier, later) in &self.links {
            neighbours.entry(earlier).or_default().push((later, Step::Back));
            neighbours.entry(later).or_default().push((earlier, Step::Forward));
        }
        // For each point that was reached, the way back towards the start.
        let (mut ways, mut open) = (BTreeMap::from([(start, None)]), vec![start]);
        let (mut point, mut tokens) = loop {
            let point = open.pop()?;
            if let Some(tokens) = censuses.get(&point) {
                break (point, tokens.clone());
            }
            for &(next, step) in neighbours.get(&point).into_iter().flatten() {
                ways.entry(next).or_insert_with(|| {
                    open.push(next);
                    Some((point, step))
                });
            }
        };
        while let Some((next, step)) = ways[&point] {
            let later = if step == Step::Forward { next } else { point };
            match (self.effects.get(&later), step) {
                (Some(Effect::Grants(token)), Step::Forward)
                | (Some(Effect::Ends(token)), Step::Back) => {
                    tokens.insert(*token);
                }
                (Some(Effect::Ends(token)), Step::Forward)
                | (Some(Effect::Grants(token)), Step::Back) => {
                    tokens.remove(token);
                }
                (None, _) => {}
            }
            point = next;
        }
        Some(tokens)
    }

    /// Returns `None` unless all `held` lines of the page are there.
    fn read(&self, point: Point, page: &Page, key: &str) -> Option<Tokens> {
        let held = self.held.get(&point).into_iter().flatten().filter(|(key, _)| page.covers(key));
        let tokens = held.clone().filter(|(other, _)| other == key).map(|(_, token)| *token);
        (held.count() == page.holds).then(|| tokens.collect())
    }
}

/// The direction in time in which a link is followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Forward,
    Back,
}
