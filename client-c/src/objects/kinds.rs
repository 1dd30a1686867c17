//! What a client knows of its objects, whatever their kind.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use crate::ffi::events::Event;
use crate::ffi::handle::{Entity, Table};
use crate::ffi::queue::{Queued, Ticket};

/// What a handle can stand for.
pub(crate) trait Object: Any + Send + Sync {
    /// Returns the id of its client.
    fn owner(&self) -> u64;

    /// The client's thread has ended because of a fault. Everybody who waits must hear of that.
    fn break_off(self: Arc<Self>) {}

    /// Returns how long a granted lock lasts. If it has run out, makes sure that this is reported.
    fn remaining_or_report_loss(self: Arc<Self>) -> Option<Duration> {
        None
    }
}

/// An object that has events.
pub(crate) trait Source: Send + Sync {
    fn ticket(&self) -> &Ticket;

    /// Returns its handle's id, and the program's `user`.
    fn id_and_user(&self) -> (u64, usize);

    /// Takes what the program was not told yet.
    fn take_events(&self) -> Vec<Event>;

    /// Whether the program has ended it, and so wants no more of its events.
    fn is_over(&self) -> bool {
        false
    }
}

impl Entity for Arc<dyn Object> {
    #[inline]
    fn table() -> &'static Table<Self> {
        static TABLE: Table<Arc<dyn Object>> = Table::new();
        &TABLE
    }

    fn owner(&self) -> u64 {
        Object::owner(&**self)
    }

    #[inline]
    fn as_any(&self) -> &dyn Any {
        &**self
    }

    #[inline]
    fn into_any(self) -> Arc<dyn Any + Send + Sync> {
        self
    }
}

impl Queued for Arc<dyn Source> {
    fn ticket(&self) -> &Ticket {
        Source::ticket(&**self)
    }
}

/// Gives a type of object its handles. Each type has another tag.
macro_rules! kind {
    ($kind:ident, $tag:literal, $name:literal) => {
        impl $crate::ffi::handle::Kind for $kind {
            type Entity = Arc<dyn Object>;
            const TAG: u64 = $tag;
            const NAME: &'static str = $name;
            fn wrap(this: Arc<Self>) -> Arc<dyn Object> {
                this
            }
        }
    };
}
pub(super) use kind;
