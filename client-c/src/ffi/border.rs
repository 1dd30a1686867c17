//! Pointers that come in, and results that go out. The program's pointers are followed here and nowhere else.
//!
//! The contract of every exported function, which no check can replace: a pointer that is not NULL
//! points to what the header says, for as long as the call runs.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::MaybeUninit;
use std::{ptr, slice};

use leasehold::error::ErrorCode;

use super::error::{self, Failure};
use super::panic;
use super::structs::{ErrorReport, LockOptions, TEXT_LEN};

/// The largest `leasehold_options` that any version may have; a larger size is no size.
const OPTIONS_SIZE_MAX: usize = 4096;
/// The size in the first version.
const OPTIONS_SIZE_MIN: usize = 48;

/// Runs a call, fills in its error report, and returns its code.
pub(crate) fn call(error: *mut ErrorReport, run: impl FnOnce() -> Result<(), Failure>) -> c_int {
    let result = panic::caught(run).and_then(|result| result);
    let code = result.as_ref().map_or_else(|failure| failure.code.0, |()| 0).into();
    // SAFETY: the caller's contract, see the module.
    if let Some(error) = unsafe { error.as_mut() } {
        *error = report(result.as_ref().err());
    }
    code
}

fn report(failure: Option<&Failure>) -> ErrorReport {
    let (reserved, mut text) = ([0; 2], [0; TEXT_LEN]);
    let Some(failure) = failure else {
        return ErrorReport { code: 0, applied: 1, holder: 0, retry_ms: -1, reserved, text };
    };
    let len = failure.text.floor_char_boundary(TEXT_LEN - 1);
    text[..len].copy_from_slice(&failure.text.as_bytes()[..len]);
    let Failure { code, holder, retry_ms, .. } = *failure;
    ErrorReport {
        code: code.0.into(),
        applied: failure.applied(),
        holder,
        retry_ms,
        reserved,
        text,
    }
}

/// Where a result goes that is written on success.
pub(crate) struct Out<T>(*mut T);

impl<T> Out<T> {
    /// Refuses NULL.
    pub(crate) fn new(pointer: *mut T, name: &str) -> Result<Self, Failure> {
        if pointer.is_null() { Err(null(name)) } else { Ok(Self(pointer)) }
    }

    /// For a result that the caller need not take.
    pub(crate) fn optional(pointer: *mut T) -> Option<Self> {
        (!pointer.is_null()).then_some(Self(pointer))
    }

    pub(crate) fn write(self, value: T) {
        // SAFETY: it is not NULL, and the caller's contract says the rest, see the module.
        unsafe { self.0.write(value) }
    }

    /// Writes to an array, for which the caller has stated at least this length.
    pub(crate) fn write_all(self, values: &[T])
    where
        T: Copy,
    {
        // SAFETY: as above; the values are this library's, so the two do not overlap.
        unsafe { self.0.copy_from_nonoverlapping(values.as_ptr(), values.len()) }
    }
}

/// A text that ends with a byte 0.
pub(crate) fn text<'a>(pointer: *const c_char, name: &str) -> Result<&'a [u8], Failure> {
    if pointer.is_null() {
        return Err(null(name));
    }
    // SAFETY: it is not NULL, and the caller's contract says the rest, see the module.
    Ok(unsafe { CStr::from_ptr(pointer) }.to_bytes())
}

/// Like `text`, but it must be UTF-8.
pub(crate) fn utf8<'a>(pointer: *const c_char, name: &str) -> Result<&'a str, Failure> {
    str::from_utf8(text(pointer, name)?)
        .map_err(|_| Failure::new(error::BAD_ARGUMENT, format!("{name} is not UTF-8")))
}

/// Some bytes; NULL is allowed if there are none. A length above the limit is refused unread.
pub(crate) fn bytes<'a>(
    pointer: *const c_void,
    len: usize,
    name: &str,
    limit: (usize, ErrorCode),
) -> Result<&'a [u8], Failure> {
    items(pointer.cast(), len, name, limit)
}

/// Like `bytes`, for any array.
pub(crate) fn items<'a, T>(
    pointer: *const T,
    len: usize,
    name: &str,
    (len_max, too_long): (usize, ErrorCode),
) -> Result<&'a [T], Failure> {
    if len > len_max {
        let unit = if size_of::<T>() == 1 { "bytes" } else { "items" };
        let text = format!("{name} has {len} {unit}; at most {len_max} are allowed");
        return Err(Failure::new(too_long, text));
    }
    match (pointer.is_null(), len) {
        (_, 0) => Ok(&[]),
        (true, _) => Err(null(name)),
        // SAFETY: it is not NULL, and the caller's contract says the rest, see the module.
        (false, _) => Ok(unsafe { slice::from_raw_parts(pointer, len) }),
    }
}

/// The options of a caller who may have been built with another version: what an older one does not
/// know is 0, and what only a newer one knows must be.
pub(crate) fn options(pointer: *const LockOptions) -> Result<LockOptions, Failure> {
    let mut known = MaybeUninit::<LockOptions>::zeroed();
    if !pointer.is_null() {
        // SAFETY: the size is the first field of every version; the rest is the caller's contract.
        let size = unsafe { pointer.cast::<u32>().read() } as usize;
        if !(OPTIONS_SIZE_MIN..=OPTIONS_SIZE_MAX).contains(&size) {
            let text = format!("options.size is {size}; use leasehold_default_options()");
            return Err(Failure::new(error::BAD_ARGUMENT, text));
        }
        let shared = size.min(size_of::<LockOptions>());
        let given = pointer.cast::<u8>();
        // SAFETY: the caller has said that it has `size` bytes; `shared` is no more than either
        // has.
        let newer = unsafe {
            ptr::copy_nonoverlapping(given, known.as_mut_ptr().cast(), shared);
            slice::from_raw_parts(given.add(shared), size - shared)
        };
        if newer.iter().any(|byte| *byte != 0) {
            let text = "the options have one that this version of the library does not know";
            return Err(Failure::new(error::BAD_ARGUMENT, text));
        }
    }
    // SAFETY: all fields are numbers and pointers, for which zeros and what C wrote are valid.
    Ok(unsafe { known.assume_init() })
}

pub(crate) fn null(name: &str) -> Failure {
    Failure::new(error::BAD_ARGUMENT, format!("{name} is NULL"))
}
