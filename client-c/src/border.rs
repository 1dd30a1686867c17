//! The border to C: the structs of the header, pointers that come in, results that go out. All
//! pointers are followed here and nowhere else.
//!
//! The contract of every exported function, which no check can replace: a pointer that is not NULL
//! points to what the header says, for as long as the call runs.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::MaybeUninit;
use std::{ptr, slice};

use leasehold::error::ErrorCode;
use leasehold_protocol::limits::PERMITS_MAX;

use crate::answer::Laid;
use crate::error::{self, Failure};
use crate::key_reports::KeyReports;
use crate::panic;

const TEXT_LEN: usize = 216;

/// `leasehold_error`.
#[repr(C)]
#[derive(Debug)]
pub(crate) struct ErrorReport {
    pub(crate) code: i32,
    pub(crate) applied: i32,
    pub(crate) holder: u64,
    pub(crate) retry_ms: i64,
    pub(crate) reserved: [u64; 2],
    pub(crate) text: [u8; TEXT_LEN],
}

/// `leasehold_options`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockOptions {
    pub(crate) size: u32,
    pub(crate) shared: u32,
    pub(crate) permits: u32,
    pub(crate) limit: u32,
    pub(crate) lock_delay_ms: i64,
    pub(crate) value: *const c_void,
    pub(crate) value_len: usize,
    pub(crate) user: *mut c_void,
    pub(crate) patient: u64,
    pub(crate) reentrant: u32,
    pub(crate) release_requests: u32,
    pub(crate) own_ttl_ms: i64,
    pub(crate) min_hold_ms: i64,
    pub(crate) progress_timeout_ms: i64,
    pub(crate) independent: u32,
    pub(crate) roll_calls: u32,
}

/// `leasehold_want`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Want {
    pub(crate) key: *const c_char,
    pub(crate) shared: u32,
    pub(crate) permits: u32,
    pub(crate) limit: u32,
    pub(crate) reserved: u32,
}

/// `leasehold_grant`.
#[repr(C)]
#[derive(Debug)]
pub(crate) struct GrantReport {
    pub(crate) token: u64,
    pub(crate) floor: u64,
    pub(crate) slots_len: usize,
    pub(crate) slots: [u16; PERMITS_MAX as usize],
}

/// `leasehold_acquisition`.
#[repr(C)]
#[derive(Debug)]
pub(crate) struct AcquisitionReport {
    pub(crate) took_ns: i64,
    pub(crate) queued_ns: i64,
    pub(crate) sends: u64,
    pub(crate) node: u64,
    pub(crate) reserved: [u64; 4],
}

/// `leasehold_metrics`.
#[repr(C)]
#[derive(Debug)]
pub(crate) struct MetricsReport {
    pub(crate) waiting: u64,
    pub(crate) grants: u64,
    pub(crate) renewals: u64,
    pub(crate) at_risk: u64,
    pub(crate) lost: u64,
    pub(crate) connects: u64,
    pub(crate) disconnects: u64,
    pub(crate) renewal_count: u64,
    pub(crate) renewal_sum_ns: i64,
    pub(crate) renewal_last_ns: i64,
    pub(crate) renewal_max_ns: i64,
    pub(crate) reserved: [u64; 13],
}

/// `leasehold_claim`.
#[repr(C)]
#[derive(Debug)]
pub(crate) struct ClaimReport {
    pub(crate) token: u64,
    pub(crate) label: *const c_char,
    pub(crate) label_len: usize,
    pub(crate) value: *const c_char,
    pub(crate) value_len: usize,
    pub(crate) since_unix_ms: i64,
    pub(crate) remaining_ms: i64,
    pub(crate) shared: u32,
    pub(crate) permits: u32,
    pub(crate) reserved: [u64; 2],
}

/// `leasehold_key`.
#[repr(C)]
#[derive(Debug)]
pub(crate) struct KeyReport {
    pub(crate) key: *const c_char,
    pub(crate) key_len: usize,
    pub(crate) holders: *const ClaimReport,
    pub(crate) holders_len: usize,
    pub(crate) waiters: *const ClaimReport,
    pub(crate) waiters_len: usize,
    pub(crate) holders_total: u32,
    pub(crate) waiters_total: u32,
    pub(crate) limit: u32,
    pub(crate) delays: u32,
    pub(crate) age_ms: i64,
    pub(crate) last_token: u64,
    pub(crate) last_code: i32,
    pub(crate) shard: u32,
}

/// `leasehold_answer`.
#[repr(C)]
#[derive(Debug)]
pub(crate) struct AnswerReport {
    pub(crate) keys: *const KeyReport,
    pub(crate) keys_len: usize,
    pub(crate) key_size: usize,
    pub(crate) claims: *const ClaimReport,
    pub(crate) claims_len: usize,
    pub(crate) texts: *const c_char,
    pub(crate) texts_len: usize,
    pub(crate) locks: *const u64,
    pub(crate) locks_len: usize,
    pub(crate) grant: *const GrantReport,
    pub(crate) more: u32,
    pub(crate) ahead: u32,
    pub(crate) waiters: u32,
    pub(crate) reserved: u32,
}

/// A report, and the owner of what it points to.
pub(crate) struct Lent<T> {
    report: AnswerReport,
    _owner: T,
}

// SAFETY: the pointers in the report and in a `Laid` lead only into that `Laid`'s own heap memory, which never
// changes. Its other fields are `Send`.
unsafe impl Send for Lent<Laid> {}

// SAFETY: its pointers are null, or lead into its own heap memory.
unsafe impl Send for KeyReports {}

impl<T> Lent<T> {
    pub(crate) const fn new(report: AnswerReport, owner: T) -> Self {
        Self { report, _owner: owner }
    }

    pub(crate) const fn report(&self) -> *const AnswerReport {
        &raw const self.report
    }
}

/// `leasehold_key_handler`; `None` is NULL.
pub(crate) type KeyHandler = Option<extern "C" fn(*const KeyReport, *mut c_void)>;

/// An array of texts.
pub(crate) type Texts = *const *const c_char;

/// The largest `leasehold_options` that any version may have; a larger size is no size.
const OPTIONS_SIZE_MAX: usize = 4096;
/// The size in the first version.
const OPTIONS_SIZE_MIN: usize = 48;

/// `leasehold_event`.
#[repr(C)]
#[derive(Debug)]
pub(crate) struct EventReport {
    pub(crate) kind: i32,
    pub(crate) code: i32,
    pub(crate) source: u64,
    pub(crate) token: u64,
    pub(crate) user: *mut c_void,
    pub(crate) key: *const c_char,
    pub(crate) key_len: usize,
    pub(crate) value: *const c_char,
    pub(crate) value_len: usize,
    pub(crate) label: *const c_char,
    pub(crate) label_len: usize,
    pub(crate) cursor: *const c_char,
    pub(crate) cursor_len: usize,
    pub(crate) shard: u32,
    pub(crate) reserved: u32,
    pub(crate) within_ms: i64,
    pub(crate) partition: u64,
}

/// `leasehold_handler`; `None` is NULL.
pub(crate) type Handler = Option<extern "C" fn(*const EventReport, *mut c_void)>;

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

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::mem::offset_of;
    use std::process::{Command, Stdio};

    use super::*;

    macro_rules! same_layout {
        ($($rust:ident = $c:literal { $($field:ident)* })*) => {
            [$(
                format!("_Static_assert(sizeof({}) == {}, \"\");", $c, size_of::<$rust>()),
                $(format!(
                    "_Static_assert(offsetof({}, {}) == {}, \"\");",
                    $c, stringify!($field), offset_of!($rust, $field)
                ),)*
            )*]
        };
    }

    #[test]
    fn the_structs_are_those_of_the_header() {
        let asserts = same_layout! {
            ErrorReport = "leasehold_error" { code applied holder retry_ms reserved text }
            LockOptions = "leasehold_options" {
                size shared permits limit lock_delay_ms value value_len user patient reentrant
                release_requests own_ttl_ms min_hold_ms
            }
            Want = "leasehold_want" { key shared permits limit reserved }
            GrantReport = "leasehold_grant" { token floor slots_len slots }
            AcquisitionReport = "leasehold_acquisition" {
                took_ns queued_ns sends node reserved
            }
            MetricsReport = "leasehold_metrics" {
                waiting grants renewals at_risk lost connects disconnects renewal_count
                renewal_sum_ns renewal_last_ns renewal_max_ns reserved
            }
            ClaimReport = "leasehold_claim" {
                token label label_len value value_len since_unix_ms remaining_ms shared permits reserved
            }
            KeyReport = "leasehold_key" {
                key key_len holders holders_len waiters waiters_len holders_total waiters_total limit
                delays age_ms last_token last_code shard
            }
            AnswerReport = "leasehold_answer" {
                keys keys_len key_size claims claims_len texts texts_len locks locks_len grant more
                ahead waiters reserved
            }
            EventReport = "leasehold_event" {
                kind code source token user key key_len value value_len label label_len cursor
                cursor_len shard reserved within_ms partition
            }
        };
        let mut gcc = Command::new("gcc");
        gcc.args(["-x", "c", "-fsyntax-only", "-I", "include", "-"]).stdin(Stdio::piped());
        let mut gcc = gcc.spawn().expect("gcc is installed");
        let mut source = gcc.stdin.take().expect("piped");
        writeln!(source, "#include <leasehold.h>\n{}", asserts.join("\n")).expect("it reads");
        drop(source);
        assert!(gcc.wait().expect("it ends").success());
    }
}
