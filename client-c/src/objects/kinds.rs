//! The kinds of object that have handles.

use std::sync::Arc;

use super::call::Call;
use super::client::Client;
use super::group::Group;
use super::lock::Lock;
use super::session::Session;
use super::watch::Watch;
use crate::ffi::handle::{Entity, Kind, Table};

/// What a handle can stand for.
#[derive(Clone)]
pub(crate) enum Object {
    Client(Arc<Client>),
    Session(Arc<Session>),
    Lock(Arc<Lock>),
    Watch(Arc<Watch>),
    Group(Arc<Group>),
    Call(Arc<Call>),
}

impl Object {
    pub(crate) fn client(&self) -> &Arc<Client> {
        match self {
            Self::Client(client) => client,
            Self::Session(session) => &session.client,
            Self::Lock(lock) => &lock.client,
            Self::Watch(watch) => &watch.client,
            Self::Group(group) => &group.client,
            Self::Call(call) => &call.client,
        }
    }
}

impl Entity for Object {
    #[inline]
    fn table() -> &'static Table<Self> {
        static TABLE: Table<Object> = Table::new();
        &TABLE
    }

    #[inline]
    fn owner(&self) -> u64 {
        self.client().id
    }
}

macro_rules! kinds {
    ($($kind:ident = $tag:literal, $name:literal;)*) => {$(
        impl Kind for $kind {
            type Entity = Object;
            const TAG: u64 = $tag;
            const NAME: &'static str = $name;
            fn wrap(this: Arc<Self>) -> Object {
                Object::$kind(this)
            }
            fn find(object: &Object) -> Option<&Arc<Self>> {
                if let Object::$kind(this) = object { Some(this) } else { None }
            }
        }
    )*};
}

kinds! {
    Client = 0xc, "client";
    Session = 0x5, "session";
    Lock = 0x1, "lock";
    Watch = 0xa, "watch";
    Group = 0x9, "group";
    Call = 0x3, "call";
}
