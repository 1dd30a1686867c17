//! The entries through which the driver reports on its byte streams. They go on to the transport, after
//! all that is due.

use std::time::Duration;

use super::exchange::Tag;
use super::transport::Transport;
use super::{ConnId, Core, Greeting, StreamState};
use crate::clock::BootTime;
use crate::credentials::Credentials;
use crate::error::Failure;

impl Core {
    /// For questions about the cluster and the connections.
    pub(crate) const fn transport(&self) -> &Transport<Tag> {
        &self.transport
    }

    #[inline]
    fn pass<R>(&mut self, now: BootTime, input: impl FnOnce(&mut Transport<Tag>) -> R) -> R {
        self.tick(now);
        let result = input(&mut self.transport);
        self.drain();
        result
    }

    pub(crate) fn conn_reached(&mut self, conn: ConnId, state: StreamState) {
        self.transport.conn_reached(conn, state);
    }

    pub(crate) fn conn_up(&mut self, now: BootTime, conn: ConnId) {
        self.pass(now, |transport| transport.conn_up(conn));
    }

    pub(crate) fn conn_greeted(&mut self, now: BootTime, conn: ConnId, greeting: Greeting) {
        self.pass(now, |transport| transport.conn_greeted(conn, greeting));
    }

    pub(crate) fn conn_down(&mut self, now: BootTime, conn: ConnId, why: &Failure) {
        self.pass(now, |transport| transport.conn_down(conn, why));
    }

    pub(crate) fn conn_stuck(&mut self, now: BootTime) {
        self.pass(now, Transport::conn_stuck);
    }

    pub(crate) fn feed(&mut self, now: BootTime, conn: ConnId, bytes: &[u8]) {
        self.pass(now, |transport| transport.feed(conn, bytes));
    }

    pub(crate) fn credentials_changed(&mut self, now: BootTime, credentials: Credentials) {
        self.pass(now, |transport| transport.credentials_changed(credentials));
    }

    pub(crate) fn replace_conn(&mut self, now: BootTime, old: ConnId) -> Option<ConnId> {
        self.pass(now, |transport| transport.replace_conn(old))
    }

    pub(crate) fn take_output(&mut self, conn: ConnId, spare: Vec<u8>) -> Vec<u8> {
        self.transport.take_output(conn, spare)
    }

    pub(crate) fn hand_over_connect_limit(&mut self, conn: ConnId) -> Duration {
        self.transport.hand_over_connect_limit(conn)
    }
}
