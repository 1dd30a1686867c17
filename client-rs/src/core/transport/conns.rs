//! All connections of a client. They are few, so a list is the fastest table.

use std::ops::{Index, IndexMut};

use super::conn::{Conn, InFlight, Lane, Role};
use super::nodes::Target;
use super::{ConnId, ExchangeId};

#[derive(Debug, Default)]
pub(super) struct Conns(Vec<Conn>);

impl Conns {
    pub(super) fn insert(&mut self, conn: Conn) {
        let is_second =
            conn.role == Role::Primary && self.primary(conn.target, conn.lane).is_some();
        assert!(!is_second, "an address has one primary connection for each lane");
        self.0.push(conn);
    }

    pub(super) fn remove(&mut self, id: ConnId) -> Option<Conn> {
        let index = self.0.iter().position(|conn| conn.id == id)?;
        Some(self.0.remove(index))
    }

    #[inline]
    pub(super) fn get(&self, id: ConnId) -> Option<&Conn> {
        self.0.iter().find(|conn| conn.id == id)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: ConnId) -> Option<&mut Conn> {
        self.0.iter_mut().find(|conn| conn.id == id)
    }

    /// Iterates over the connections, the oldest first.
    pub(super) fn all(&self) -> impl Iterator<Item = &Conn> {
        self.0.iter()
    }

    pub(super) fn ids(&self, fits: impl Fn(&Conn) -> bool) -> Vec<ConnId> {
        self.all().filter(|conn| fits(conn)).map(|conn| conn.id).collect()
    }

    pub(super) fn to(&self, target: Target) -> impl Iterator<Item = &Conn> {
        self.all().filter(move |conn| conn.target == target)
    }

    pub(super) fn has_any_to(&self, target: Target) -> bool {
        self.to(target).next().is_some()
    }

    pub(super) fn primary(&self, target: Target, lane: Lane) -> Option<&Conn> {
        self.to(target).find(|conn| conn.lane == lane && conn.role == Role::Primary)
    }

    /// Returns the connections to an address that can stand in for each other, which that for streams cannot.
    pub(super) fn ordinary(&self, target: Target) -> impl Iterator<Item = &Conn> {
        [Lane::Control, Lane::Bulk].into_iter().filter_map(move |lane| self.primary(target, lane))
    }

    /// Returns an ordinary connection whose handshake is complete.
    pub(super) fn ready(&self, target: Target) -> Option<ConnId> {
        self.ordinary(target).find(|conn| conn.is_ready).map(|conn| conn.id)
    }

    pub(super) fn has_ready(&self) -> bool {
        self.all().any(|conn| conn.is_ready)
    }

    /// Whether a copy of this exchange's request still has no final answer.
    pub(super) fn awaits(&self, exchange: ExchangeId) -> bool {
        let is_copy = |request: &InFlight| request.exchange() == Some(exchange);
        self.all().any(|conn| conn.has(is_copy))
    }

    /// Returns the connection that has waited longest for an answer to a copy of this exchange's request.
    pub(super) fn with_oldest_copy(&self, id: ExchangeId) -> Option<ConnId> {
        let copies = self.all().flat_map(|conn| {
            conn.in_flight.entries().filter_map(|(_, request)| match *request {
                InFlight::Exchange { exchange, sent_at, .. } if exchange == id => {
                    Some((sent_at, conn.id))
                }
                _ => None,
            })
        });
        copies.min().map(|(_, conn)| conn)
    }
}

impl Index<ConnId> for Conns {
    type Output = Conn;

    #[inline]
    fn index(&self, id: ConnId) -> &Conn {
        self.get(id).expect("the connection is open")
    }
}

impl IndexMut<ConnId> for Conns {
    #[inline]
    fn index_mut(&mut self, id: ConnId) -> &mut Conn {
        self.get_mut(id).expect("the connection is open")
    }
}
