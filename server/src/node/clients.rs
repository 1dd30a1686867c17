//! The client port, as far as it is one core's.

use std::rc::Rc;
use std::sync::Arc;

use leasehold_protocol::error::ErrorCode;
use openraft::AsyncRuntime as _;
use openraft::async_runtime::Select2;

use super::Rt;
use super::host::{Accepted, Host};
use super::open_files::Place;
use super::setup::Setup;
use crate::access::Access;
use crate::env::give_way;
use crate::net::{ClosedFront, Connections, Front, Socket};

pub(super) struct Clients<H> {
    pub(super) connections: Rc<Connections>,
    host: Rc<H>,
    access: Access,
}

impl<H: Host> Clients<H> {
    pub(super) fn new(host: Rc<H>, setup: &Setup) -> Rc<Self> {
        let (secret, access) = (Arc::clone(&setup.secret), setup.access.clone());
        let previous = setup.previous_secret.clone();
        let connections =
            Connections::new(setup.limits.connections, secret, previous, access.clone());
        // Now, because a node may wait long until it belongs to a cluster.
        drop(Rt::<H>::spawn(Rc::clone(&connections).run_deadlines::<H::Env>(host.clock())));
        Rc::new(Self { connections, host, access })
    }

    pub(super) fn serve(self: &Rc<Self>, front: Rc<dyn Front>, socket: H::Socket, place: Place) {
        let (clients, counted) = (Rc::clone(self), self.connections.arrive::<H::Env>());
        drop(Rt::<H>::spawn(async move {
            clients.serve_one(counted, front, socket).await;
            // The ring closes the descriptor in its next turn.
            give_way::<H::Env>().await;
            drop(place);
        }));
    }

    async fn serve_one(&self, counted: Socket, front: Rc<dyn Front>, socket: H::Socket) {
        let accepted = Rt::<H>::select2(counted.replaced(), self.host.accept_client(socket)).await;
        let Select2::Second(Some(Accepted { stream, remote, refusal })) = accepted else { return };
        // A permissions file says who clients are; some have a token instead of a certificate.
        let is_restricted = self.access.is_restricted();
        let judged = |code: &ErrorCode| !is_restricted || *code != ErrorCode::CERTIFICATE_REQUIRED;
        let front: Rc<dyn Front> = match refusal.filter(judged) {
            Some(code) => {
                self.access.turned_away(remote.address, code.text());
                Rc::new(ClosedFront { cluster: front.cluster(), code, reason: None })
            }
            None => front,
        };
        let (connections, clock) = (Rc::clone(&self.connections), self.host.clock());
        connections.serve::<H::Env>(counted, front, stream.0, stream.1, remote, clock).await;
    }
}
