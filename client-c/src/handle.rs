//! Handles: which numbers stand for which objects.
//!
//! A handle has its kind in the top 4 bits, then a generation of 40 bits that is used once, and a
//! slot of 20 bits. So an old, invented or mixed-up handle finds another number in its slot, or
//! none. Reading never waits (`slot`); a reader keeps what it found alive while it uses it.

use std::cell::Cell;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use crate::call::Call;
use crate::client::Client;
use crate::error::{self, Failure};
use crate::group::Group;
use crate::lock::Lock;
use crate::session::Session;
use crate::watch::Watch;
use crate::{fork, panic};

const SLOT_BITS: u32 = 20;
const GENERATION_BITS: u32 = 40;
/// Slots are allocated in chunks, each twice as long as the one before, and never freed.
const FIRST_CHUNK_LEN: usize = 64;
const CHUNKS_MAX: usize = 14;
/// The most handles of a process: 1,048,512.
const SLOTS_MAX: usize = FIRST_CHUNK_LEN * ((1 << CHUNKS_MAX) - 1);

const _: () = assert!(SLOTS_MAX <= 1 << SLOT_BITS, "a slot's number fits into its bits");

/// A handle as C sees it: a struct of one number.
#[repr(C)]
#[derive(Debug)]
pub(crate) struct Handle<T> {
    id: u64,
    kind: PhantomData<fn() -> T>,
}

impl<T> Clone for Handle<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Handle<T> {}

impl<T> Handle<T> {
    pub(crate) const fn of(id: u64) -> Self {
        Self { id, kind: PhantomData }
    }
}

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

/// A type of object.
pub(crate) trait Kind: Sized {
    /// The handle's top bits; never 0.
    const TAG: u64;
    const NAME: &'static str;
    fn wrap(this: Arc<Self>) -> Object;
    fn find(object: &Object) -> Option<&Arc<Self>>;
}

macro_rules! kinds {
    ($($kind:ident = $tag:literal, $name:literal;)*) => {$(
        impl Kind for $kind {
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

struct Entry {
    /// See `fork::depth`.
    process: u32,
    object: Object,
}

type Slot = crate::slot::Slot<Entry>;

static CHUNKS: [OnceLock<Box<[Slot]>>; CHUNKS_MAX] = [const { OnceLock::new() }; CHUNKS_MAX];
static FREE: Mutex<Free> =
    Mutex::new(Free { next: 0, released: Vec::new(), generation: 0, process: None });

/// Which slots are free. Its lock is held by everybody who fills a slot.
struct Free {
    /// The first slot that was never used.
    next: usize,
    released: Vec<usize>,
    generation: u64,
    /// The `fork::depth` at which the last handle was made.
    process: Option<u32>,
}

thread_local! {
    /// Has no destructor, so that a thread can also fork while it ends.
    static FROZEN: Cell<Option<ManuallyDrop<MutexGuard<'static, Free>>>> = const { Cell::new(None) };
}

fn free() -> MutexGuard<'static, Free> {
    FREE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Keeps the table as it is until this thread calls `thaw`.
pub(crate) fn freeze() {
    FROZEN.set(Some(ManuallyDrop::new(free())));
}

/// See `freeze`.
pub(crate) fn thaw() {
    drop(FROZEN.take().map(ManuallyDrop::into_inner));
}

fn slot(index: usize) -> Option<&'static Slot> {
    let chunk = (index / FIRST_CHUNK_LEN + 1).ilog2() as usize;
    let first = FIRST_CHUNK_LEN * ((1 << chunk) - 1);
    CHUNKS.get(chunk)?.get()?.get(index - first)
}

const fn index_of(id: u64) -> usize {
    (id & ((1 << SLOT_BITS) - 1)) as usize
}

fn slot_of(id: u64) -> Option<&'static Slot> {
    slot(index_of(id))
}

impl Free {
    /// A free slot, and a generation that no handle had.
    fn take(&mut self) -> Result<(usize, u64), Failure> {
        // At a fork, a late reader may have been in a free slot. In the child, it would never leave.
        if self.process.is_some_and(|process| process != fork::depth()) {
            self.released.clear();
        }
        let index = match self.released.pop() {
            Some(index) => index,
            None if self.next < SLOTS_MAX => {
                let index = self.next;
                self.next += 1;
                let chunk = (index / FIRST_CHUNK_LEN + 1).ilog2() as usize;
                let len = FIRST_CHUNK_LEN << chunk;
                CHUNKS[chunk].get_or_init(|| (0..len).map(|_| Slot::empty()).collect());
                index
            }
            None => return Err(Failure::of(error::HANDLES_FULL)),
        };
        // Starts at a number that other processes do not start at, so that their handles are no
        // handles here.
        if self.process.replace(fork::depth()) != Some(fork::depth()) {
            self.generation = self.generation.max(u64::from(std::process::id()) << 18);
        }
        self.generation = (self.generation + 1) & ((1 << GENERATION_BITS) - 1);
        Ok((index, self.generation))
    }
}

/// Makes an object, which learns its own id, and its handle.
pub(crate) fn insert<T: Kind>(make: impl FnOnce(u64) -> T) -> Result<Arc<T>, Failure> {
    let mut free = free();
    let (index, generation) = free.take()?;
    let id = T::TAG << (GENERATION_BITS + SLOT_BITS) | generation << SLOT_BITS | index as u64;
    let object = Arc::new(make(id));
    let entry = Entry { process: fork::depth(), object: T::wrap(Arc::clone(&object)) };
    slot(index).expect("just allocated").fill(id, entry);
    Ok(object)
}

/// Calls `read` with the object of a handle, if there is one. Never waits.
pub(crate) fn peek<T: Kind, R>(handle: Handle<T>, read: impl FnOnce(&T) -> R) -> Option<R> {
    slot_of(handle.id)?.peek(handle.id, |entry| {
        (entry.process == fork::depth()).then_some(())?;
        T::find(&entry.object).map(|object| read(object))
    })?
}

/// The object of a handle, whatever its client's state is.
pub(crate) fn find<T: Kind>(handle: Handle<T>) -> Result<Arc<T>, Failure> {
    let entry = slot_of(handle.id).and_then(|slot| slot.get(handle.id));
    let found = entry.as_deref().and_then(|entry| Some((entry, T::find(&entry.object)?)));
    let Some((entry, object)) = found else { return Err(bad(handle)) };
    if entry.process != fork::depth() {
        return Err(Failure::of(error::FORKED));
    }
    panic::serve(entry.object.client().id);
    Ok(Arc::clone(object))
}

/// Takes an object out of the table. Only one caller gets it.
pub(crate) fn remove<T: Kind>(handle: Handle<T>) -> Result<Arc<T>, Failure> {
    let object = find(handle)?;
    if clear(handle.id) { Ok(object) } else { Err(bad(handle)) }
}

/// Frees the slot of a handle. Returns false if another thread has done that.
fn clear(id: u64) -> bool {
    let is_first = slot_of(id).and_then(|slot| slot.clear(id)).is_some();
    if is_first {
        free().released.push(index_of(id));
    }
    is_first
}

/// Everything that belongs to a client.
pub(crate) fn all_of(client: &Client) -> Vec<Object> {
    objects_of(client, |_, _| true)
}

/// Takes the chosen objects of a client out of the table.
pub(crate) fn remove_all_of(client: &Client, is_chosen: impl Fn(&Object) -> bool) -> Vec<Object> {
    objects_of(client, |id, object| is_chosen(object) && clear(id))
}

/// Returns the objects of a client that `take` accepts. Finds all that were inserted before.
fn objects_of(client: &Client, take: impl Fn(u64, &Object) -> bool) -> Vec<Object> {
    let used = free().next;
    let object = |index| {
        let id = slot(index)?.id();
        let entry = slot(index)?.get(id).filter(|entry| entry.object.client().id == client.id)?;
        take(id, &entry.object).then(|| entry.object.clone())
    };
    (0..used).filter_map(object).collect()
}

fn bad<T: Kind>(handle: Handle<T>) -> Failure {
    let (id, name) = (handle.id, T::NAME);
    let text = match id >> (GENERATION_BITS + SLOT_BITS) {
        tag if tag == T::TAG => format!("the {name} {id:#x} was closed, released, or never made"),
        _ => format!("{id:#x} is no handle of a {name}"),
    };
    Failure::new(error::BAD_HANDLE, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_a_documented_end() {
        let last = SLOTS_MAX - 1;
        let mut free = Free { next: last, released: Vec::new(), generation: 0, process: None };
        assert_eq!(free.take().expect("one is left").0, last);
        assert!(slot(last).is_some() && slot(SLOTS_MAX).is_none());
        assert_eq!(free.take().expect_err("none is left").code, error::HANDLES_FULL);
        free.released.push(7);
        assert_eq!(free.take().expect("one was released").0, 7);
    }
}
