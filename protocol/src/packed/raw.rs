//! Lists and strings as they lie in an archive, with all of this crate's unsafe code.
//!
//! Both types point to their contents by an offset from their own address. Safe code can neither
//! construct, copy nor move them: it gets a reference only into an archive that rkyv has validated, which
//! includes their `verify`. `src/wire.md` has the layouts.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::marker::{PhantomData, PhantomPinned};
use core::ops::Deref;
use core::{ptr, slice};

use rkyv::bytecheck::{CheckBytes, Verify};
use rkyv::munge::munge;
use rkyv::rancor::{Fallible, Source};
use rkyv::rend::unaligned::{i64_ule, u16_ule, u32_ule, u64_ule};
use rkyv::validation::{ArchiveContext, ArchiveContextExt as _};
use rkyv::with::With;
use rkyv::{Deserialize, DeserializeUnsized as _, Place, Portable};

use super::assert_packed;

/// An archived integer.
pub(super) trait Integer {}

impl Integer for u16_ule {}
impl Integer for u32_ule {}
impl Integer for u64_ule {}
impl Integer for i64_ule {}

#[inline]
pub(super) fn write_integer<T: Integer>(value: T, out: Place<T>) {
    // SAFETY: an integer has no padding, so all bytes that are written are initialised.
    unsafe { out.write_unchecked(value) }
}

/// Gives each item the wrapper `W`.
pub(super) const fn wrap_each<T, W>(items: &[T]) -> &[With<T, W>] {
    // SAFETY: `With<T, W>` is a transparent wrapper of `T`, without invariants of its own.
    unsafe { slice::from_raw_parts(items.as_ptr().cast(), items.len()) }
}

/// Returns the bytes of the offset from a field to its contents.
#[inline]
fn offset_between(field: usize, contents: u32) -> [u8; 4] {
    let offset = i64::from(contents).wrapping_sub(field as i64);
    i32::try_from(offset).expect("an archive is below 2 GiB").to_le_bytes()
}

/// Returns where an offset leads. Until it is verified, that may be anywhere.
///
/// Like rkyv's own relative pointers, the result leaves the bounds of `field`, though not those of the
/// archive. Tree Borrows permits that, and Stacked Borrows does not.
#[inline]
const fn follow<F, T>(field: &F, offset: [u8; 4], len: u32) -> *const [T] {
    let first = ptr::from_ref(field).wrapping_byte_offset(i32::from_le_bytes(offset) as isize);
    ptr::slice_from_raw_parts(first.cast(), len as usize)
}

/// An archived `Vec`.
#[derive(Portable, CheckBytes)]
#[bytecheck(crate = rkyv::bytecheck, verify)]
#[repr(C)]
pub struct List<T> {
    offset: [u8; 4],
    len: [u8; 4],
    items: PhantomData<T>,
    pinned: PhantomPinned,
}

impl<T> List<T> {
    #[inline]
    pub(super) fn write_pointer(position: u32, count: usize, out: Place<Self>) {
        assert_packed::<T>();
        munge!(let List { offset, len, .. } = out);
        offset.write(offset_between(out.pos(), position));
        len.write(u32::try_from(count).expect("an archive is below 2 GiB").to_le_bytes());
    }

    #[inline]
    const fn items(&self) -> *const [T] {
        assert_packed::<T>();
        follow(self, self.offset, u32::from_le_bytes(self.len))
    }
}

impl<A: Deserialize<T, D>, T, D: Fallible + ?Sized> Deserialize<Vec<T>, D> for List<A> {
    /// Unlike `collect` or `push`, this copies a list of bytes in bulk.
    fn deserialize(&self, deserializer: &mut D) -> Result<Vec<T>, D::Error> {
        let items: &[A] = self;
        let mut slots = Box::<[T]>::new_uninit_slice(items.len());
        // SAFETY: there is a slot for each item, and after a success rkyv has written all of them.
        unsafe {
            items.deserialize_unsized(deserializer, &raw mut *slots as *mut [T])?;
            Ok(slots.assume_init().into_vec())
        }
    }
}

// SAFETY: this succeeds only if the items are inside the archive and valid, which `deref` relies on.
unsafe impl<T, C> Verify<C> for List<T>
where
    T: CheckBytes<C>,
    C: Fallible<Error: Source> + ArchiveContext + ?Sized,
{
    #[inline]
    fn verify(&self, context: &mut C) -> Result<(), C::Error> {
        let items = self.items();
        // SAFETY: `in_subtree` calls the closure only if all items are inside the archive.
        context.in_subtree(items, |context| unsafe { <[T]>::check_bytes(items, context) })
    }
}

impl<T> Deref for List<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        // SAFETY: `verify` has checked the items, which are borrowed together with this list.
        unsafe { &*self.items() }
    }
}

/// An archived `String`: either its contents, or a marked length and an offset.
#[derive(Portable, CheckBytes)]
#[bytecheck(crate = rkyv::bytecheck, verify)]
#[repr(C)]
pub struct Text {
    halves: [[u8; 4]; 2],
    pinned: PhantomPinned,
}

#[derive(Debug, thiserror::Error)]
#[error("a short text is not inline")]
struct NotInline;

impl Text {
    pub(super) const INLINE_LEN_MAX: usize = 8;
    /// Follows inline contents. UTF-8 never uses this byte.
    const FILLER: u8 = 0xff;
    /// The top two bits of a length's first byte. No UTF-8 begins with them.
    const MARK: u32 = 0b10;
    /// The part of a length that is stored below the mark is its remainder by this number.
    const BELOW_MARK: u32 = 1 << 6;

    #[inline]
    pub(super) fn write_inline(text: &str, out: Place<Self>) {
        let mut filled = [[Self::FILLER; 4]; 2];
        filled.as_flattened_mut()[..text.len()].copy_from_slice(text.as_bytes());
        munge!(let Text { halves, .. } = out);
        halves.write(filled);
    }

    #[inline]
    pub(super) fn write_pointer(position: u32, len: usize, out: Place<Self>) {
        assert!(len < 1 << 30, "the mark takes two bits of a text's length");
        let first_byte = Self::MARK * Self::BELOW_MARK + len as u32 % Self::BELOW_MARK;
        let marked_len = (len as u32 / Self::BELOW_MARK) << 8 | first_byte;
        munge!(let Text { halves, .. } = out);
        halves.write([marked_len.to_le_bytes(), offset_between(out.pos(), position)]);
    }

    #[inline]
    fn is_inline(&self) -> bool {
        u32::from(self.halves[0][0]) / Self::BELOW_MARK != Self::MARK
    }

    #[inline]
    fn contents(&self) -> *const [u8] {
        if self.is_inline() {
            let bytes = self.halves.as_flattened();
            let len = bytes.iter().take_while(|byte| **byte != Self::FILLER).count();
            return &raw const bytes[..len];
        }
        let [marked_len, offset] = self.halves;
        let marked_len = u32::from_le_bytes(marked_len);
        follow(self, offset, (marked_len >> 8) * Self::BELOW_MARK + marked_len % Self::BELOW_MARK)
    }
}

// SAFETY: this succeeds only if the contents are inside the archive and UTF-8, which `deref` relies on.
unsafe impl<C: Fallible<Error: Source> + ArchiveContext + ?Sized> Verify<C> for Text {
    fn verify(&self, context: &mut C) -> Result<(), C::Error> {
        let contents = self.contents();
        // SAFETY: this is called only for contents inside `self`, or after `in_subtree` has found them
        // inside the archive.
        let check = |context: &mut C| unsafe { str::check_bytes(contents as *const str, context) };
        if self.is_inline() {
            check(context)
        } else if contents.len() <= Self::INLINE_LEN_MAX {
            Err(Source::new(NotInline))
        } else {
            context.in_subtree(contents, check)
        }
    }
}

impl Deref for Text {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        // SAFETY: `verify` has checked the contents, which are borrowed together with this text.
        unsafe { str::from_utf8_unchecked(&*self.contents()) }
    }
}
