//! The open exchanges. They are large and may be many, so they lie side by side, and the table by id has only
//! their places. A new one takes the place that was freed last, which is still in the cache.

use std::ops::Index;

use super::{Exchange, ExchangeId};
use crate::core::id_table::IdTable;

#[derive(Debug)]
pub(crate) struct Exchanges<T> {
    places: IdTable<ExchangeId, u32>,
    entries: Vec<Option<Exchange<T>>>,
    free: Vec<u32>,
}

impl<T> Exchanges<T> {
    pub(super) fn new() -> Self {
        Self { places: IdTable::new(), entries: Vec::new(), free: Vec::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(crate) fn contains(&self, id: ExchangeId) -> bool {
        self.places.contains_key(&id)
    }

    #[inline]
    pub(crate) fn get(&self, id: ExchangeId) -> Option<&Exchange<T>> {
        self.at(*self.places.get(&id)?)
    }

    #[inline]
    fn at(&self, place: u32) -> Option<&Exchange<T>> {
        self.entries[place as usize].as_ref()
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: ExchangeId) -> Option<&mut Exchange<T>> {
        self.entries[*self.places.get(&id)? as usize].as_mut()
    }

    #[inline]
    pub(super) fn insert(&mut self, id: ExchangeId, exchange: Exchange<T>) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() as u32 - 1
        });
        self.entries[place as usize] = Some(exchange);
        self.places.insert(id, place);
    }

    #[inline]
    pub(super) fn remove(&mut self, id: ExchangeId) -> Option<Exchange<T>> {
        let place = self.places.remove(&id)?;
        self.free.push(place);
        self.entries[place as usize].take()
    }

    pub(crate) fn any(&self, fits: impl Fn(&Exchange<T>) -> bool) -> bool {
        self.places.any(|place| self.at(*place).is_some_and(&fits))
    }

    /// Returns the ids of all that fit, the oldest first.
    pub(crate) fn ids(&self, fits: impl Fn(&Exchange<T>) -> bool) -> Vec<ExchangeId> {
        self.places.ids(|place| self.at(*place).is_some_and(&fits))
    }
}

impl<T> Index<ExchangeId> for Exchanges<T> {
    type Output = Exchange<T>;

    #[inline]
    fn index(&self, id: ExchangeId) -> &Exchange<T> {
        self.get(id).expect("the exchange is open")
    }
}
