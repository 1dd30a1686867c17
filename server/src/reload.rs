//! What the process does at SIGHUP: read files again that may change while it runs.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

type Action = Box<dyn FnMut() + Send>;

/// The actions, in the order in which they were added. Clones share them.
#[derive(Clone, Default)]
pub struct Reload(Arc<Mutex<Vec<Action>>>);

impl Reload {
    /// Runs `action` at each SIGHUP, on a thread that may block. It reports its own errors.
    pub fn add(&self, action: impl FnMut() + Send + 'static) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(action));
    }

    /// Runs all actions.
    pub(crate) fn run(&self) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter_mut()
            .for_each(|action| action());
    }
}

impl fmt::Debug for Reload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reload")
    }
}
