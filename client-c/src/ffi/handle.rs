//! Handles: which numbers stand for which objects.
//!
//! A handle has its kind in the top 4 bits, then a generation of 40 bits that is used once, and a
//! slot of 20 bits. So an old, invented or mixed-up handle finds another number in its slot, or
//! none. Reading never waits (`slot`); a reader keeps what it found alive while it uses it.

use std::any::Any;
use std::cell::Cell;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError};

use super::error::{self, Failure};
use super::slot::Slot;
use super::{fork, panic};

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

/// Whatever a handle can stand for. The layer above has one such type, and its table.
pub(crate) trait Entity: Clone + 'static {
    fn table() -> &'static Table<Self>;
    /// The id of the client that it belongs to.
    fn owner(&self) -> u64;
    fn as_any(&self) -> &dyn Any;
    fn into_any(self) -> Arc<dyn Any + Send + Sync>;
}

/// One kind of object.
pub(crate) trait Kind: Any + Send + Sync {
    type Entity: Entity;
    /// The handle's top bits; never 0.
    const TAG: u64;
    const NAME: &'static str;
    fn wrap(this: Arc<Self>) -> Self::Entity;
}

struct Entry<E> {
    /// See `fork::depth`.
    process: u32,
    owner: u64,
    object: E,
}

type Chunk<E> = Box<[Slot<Entry<E>>]>;

/// The slots of all handles.
pub(crate) struct Table<E> {
    chunks: [OnceLock<Chunk<E>>; CHUNKS_MAX],
}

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

/// Registers the handlers for `fork`, once. Must be called before the first handle is made.
pub(crate) fn prepare_for_fork() {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        // SAFETY: the handlers are functions of this library, which is never unloaded. If there is
        // no memory for them, children are not reported, as without this call.
        unsafe { libc::pthread_atfork(Some(freeze), Some(thaw), Some(thaw_in_child)) };
    });
}

/// Keeps other threads from changing the table while it is copied.
extern "C" fn freeze() {
    FROZEN.set(Some(ManuallyDrop::new(free())));
}

extern "C" fn thaw() {
    drop(FROZEN.take().map(ManuallyDrop::into_inner));
}

extern "C" fn thaw_in_child() {
    fork::count();
    thaw();
}

impl<E> Table<E> {
    pub(crate) const fn new() -> Self {
        Self { chunks: [const { OnceLock::new() }; CHUNKS_MAX] }
    }

    fn slot(&self, index: usize) -> Option<&Slot<Entry<E>>> {
        let chunk = chunk_of(index);
        let first = FIRST_CHUNK_LEN * ((1 << chunk) - 1);
        self.chunks.get(chunk)?.get()?.get(index - first)
    }

    fn allocate(&self, index: usize) -> &Slot<Entry<E>> {
        let chunk = chunk_of(index);
        self.chunks[chunk]
            .get_or_init(|| (0..FIRST_CHUNK_LEN << chunk).map(|_| Slot::empty()).collect());
        self.slot(index).expect("just allocated")
    }

    fn slot_of(&self, id: u64) -> Option<&Slot<Entry<E>>> {
        self.slot(index_of(id))
    }

    /// Frees the slot of a handle. Returns false if another thread has done that.
    fn clear(&self, id: u64) -> bool {
        let is_first = self.slot_of(id).and_then(|slot| slot.clear(id)).is_some();
        if is_first {
            free().released.push(index_of(id));
        }
        is_first
    }
}

const fn chunk_of(index: usize) -> usize {
    (index / FIRST_CHUNK_LEN + 1).ilog2() as usize
}

const fn index_of(id: u64) -> usize {
    (id & ((1 << SLOT_BITS) - 1)) as usize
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
                self.next += 1;
                self.next - 1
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
    let entity = T::wrap(Arc::clone(&object));
    let entry = Entry { process: fork::depth(), owner: entity.owner(), object: entity };
    T::Entity::table().allocate(index).fill(id, entry);
    Ok(object)
}

/// Calls `read` with the object of a handle, if there is one. Never waits.
pub(crate) fn peek<T: Kind, R>(handle: Handle<T>, read: impl FnOnce(&T) -> R) -> Option<R> {
    T::Entity::table().slot_of(handle.id)?.peek(handle.id, |entry| {
        (entry.process == fork::depth()).then_some(())?;
        entry.object.as_any().downcast_ref().map(read)
    })?
}

/// The object of a handle, whatever its client's state is.
pub(crate) fn find<T: Kind>(handle: Handle<T>) -> Result<Arc<T>, Failure> {
    let entry = T::Entity::table().slot_of(handle.id).and_then(|slot| slot.get(handle.id));
    let Some(entry) = entry else { return Err(bad(handle)) };
    let object = entry.object.clone().into_any().downcast().map_err(|_| bad(handle))?;
    if entry.process != fork::depth() {
        return Err(Failure::of(error::FORKED));
    }
    panic::serve(entry.owner);
    Ok(object)
}

/// Takes an object out of the table. Only one caller gets it.
pub(crate) fn remove<T: Kind>(handle: Handle<T>) -> Result<Arc<T>, Failure> {
    let object = find(handle)?;
    if T::Entity::table().clear(handle.id) { Ok(object) } else { Err(bad(handle)) }
}

/// Everything that belongs to a client.
pub(crate) fn all_of<E: Entity>(owner: u64) -> Vec<E> {
    objects_of(owner, |_, _| true)
}

/// Takes the chosen objects of a client out of the table.
pub(crate) fn remove_all_of<E: Entity>(owner: u64, is_chosen: impl Fn(&E) -> bool) -> Vec<E> {
    objects_of(owner, |id, object| is_chosen(object) && E::table().clear(id))
}

/// Returns the objects of a client that `take` accepts. Finds all that were inserted before.
fn objects_of<E: Entity>(owner: u64, take: impl Fn(u64, &E) -> bool) -> Vec<E> {
    let used = free().next;
    let object = |index| {
        let slot = E::table().slot(index)?;
        let id = slot.id();
        let entry = slot.get(id).filter(|entry| entry.owner == owner)?;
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
        let table = Table::<()>::new();
        table.allocate(last);
        assert!(table.slot(SLOTS_MAX).is_none());
        assert_eq!(free.take().expect_err("none is left").code, error::HANDLES_FULL);
        free.released.push(7);
        assert_eq!(free.take().expect("one was released").0, 7);
    }
}
