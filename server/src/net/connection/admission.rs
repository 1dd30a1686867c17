//! Admits a connection's client, and checks it again after each change of access.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;

use leasehold_protocol::reply::ErrorReply;
use leasehold_protocol::request::ClientHello;

use super::Connection;
use crate::access::{Credential, Local, Pass, Presence, Shown, number_of};
use crate::env::MonoTime;

/// The terms under which a connection is served.
#[derive(Default)]
pub(super) struct Admission {
    /// The last change of access that the client was checked against.
    change: Cell<Option<u64>>,
    /// The edition of the policy at that time.
    edition: Cell<u64>,
    /// It outlasts the connection, as its waits do.
    shown: OnceCell<Arc<Shown>>,
    presence: Cell<Option<Presence>>,
    local: OnceCell<Arc<Local>>,
}

impl Admission {
    pub(super) fn pass(&self) -> Pass {
        Pass {
            edition: self.edition.get(),
            shown: self.shown.get().cloned(),
            connection: self.local.get().cloned(),
            ..Pass::default()
        }
    }

    /// Returns the number of the client's identity.
    pub(super) fn identity(&self) -> u64 {
        self.local.get().map_or(0, |local| local.identity)
    }

    pub(super) fn holds_until(&self) -> MonoTime {
        self.local.get().map_or_default(|local| local.holds_until())
    }

    /// Notes the end of the connection.
    pub(super) fn leave(&self) {
        self.presence.take();
    }
}

impl Connection {
    /// Finds out who the client is.
    pub(super) fn admit(&self, hello: &ClientHello) -> Result<(), ErrorReply> {
        let principal = self.access.identify(&self.remote, &hello.auth)?;
        let credential = principal.as_ref().map(|principal| principal.credential.clone());
        if credential.is_some() || self.remote.certificate.is_some() {
            let shown = Arc::new(Shown { credential, remote: self.remote.clone() });
            let name = match (&principal, Credential::of(&self.remote, &[])) {
                (Some(principal), _) => principal.identity.name.clone(),
                (None, Ok(Credential::Name(name))) => name,
                (None, _) => Box::default(),
            };
            self.admission.presence.set(self.access.in_use().enter(&name, &shown));
            self.admission.shown.get_or_init(|| shown);
        }
        let identity = principal.as_ref().map_or("", |principal| &principal.identity.name);
        self.admission
            .local
            .get_or_init(|| Arc::new(Local::new(number_of(identity), self.socket.id())));
        self.traffic.identity.get_or_init(|| identity.into());
        self.principal.replace(principal);
        self.move_in(hello.cluster);
        Ok(())
    }

    /// Checks the client again if access has changed. Called before its requests are read.
    pub(super) fn follow_access(&self) {
        let change = Some(self.access.changes());
        if self.admission.change.replace(change) != change {
            let edition = self.access.edition();
            if self.admission.shown.get().is_some() {
                self.review_identity();
                self.review_certificate();
            }
            if !self.conn.borrow().is_over() {
                self.admission.edition.set(edition);
            }
        }
    }

    /// A client that the permissions do not know any more has to go; the others send their watches
    /// again, which are then checked like new ones.
    fn review_identity(&self) {
        let Some(former) = self.principal.borrow().clone() else { return };
        let Some(present) = self.access.renew(&former) else {
            let text = format!("{} was taken out of the permissions file", former.credential);
            let error = self.access.dismiss(Some(&former), &self.remote, text);
            return self.conn.borrow_mut().refuse(error);
        };
        let has_changed = present.identity != former.identity;
        self.principal.replace(Some(present));
        if has_changed {
            self.renew_watches();
        }
    }

    /// Ends the connection if the client's certificate is not valid any more.
    fn review_certificate(&self) {
        let principal = self.principal.borrow();
        let identity = principal.as_ref().map(|principal| &*principal.identity);
        if let Err(why) = self.remote.check_certificate(identity)
            && !self.conn.borrow().is_over()
        {
            let error = self.access.dismiss(principal.as_ref(), &self.remote, why);
            self.conn.borrow_mut().refuse(error);
        }
    }
}
