//! The names of this process, shared by all its cores and clients.
//!
//! A child of `fork` has none of its parent's threads: look-ups under way never end there, and a
//! lock may stay taken. So each process claims a table of its own, and never touches those that it
//! has inherited.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::Name;

/// Maximum number of names in a table. The one that was not used for longest makes room.
const NAMES_MAX: usize = 1024;
/// Maximum number of processes in one line of descent, without `exec`, that get a table.
const TABLES_MAX: usize = 64;

struct Table {
    /// The id of its process; 0 if it is free.
    owner: AtomicU32,
    /// The name that was used last is at the end.
    names: Mutex<Vec<Name>>,
}

static TABLES: [Table; TABLES_MAX] =
    [const { Table { owner: AtomicU32::new(0), names: Mutex::new(Vec::new()) } }; TABLES_MAX];

/// Returns the entry for `HOST:PORT`, which `new` makes if there is none.
pub(crate) fn entry(text: &str, new: impl FnOnce() -> Name) -> Name {
    let Some(table) = own() else { return new() };
    let mut names = table.names.lock().unwrap_or_else(PoisonError::into_inner);
    let known = names.iter().rposition(|name| name.text() == text);
    let name = known.map_or_else(new, |index| names.remove(index));
    if names.len() == NAMES_MAX {
        names.remove(0);
    }
    names.push(name.clone());
    name
}

fn own() -> Option<&'static Table> {
    let pid = std::process::id();
    loop {
        let claimed = TABLES.iter().take_while(|it| it.owner.load(Ordering::SeqCst) != 0).count();
        // Only the last one counts: an earlier ancestor may have ended, and had the same id.
        let last = TABLES[..claimed].last();
        if last.is_some_and(|table| table.owner.load(Ordering::SeqCst) == pid) {
            return last;
        }
        // Only another thread of this process can be faster, and it writes the same.
        TABLES.get(claimed)?.owner.store(pid, Ordering::SeqCst);
    }
}
