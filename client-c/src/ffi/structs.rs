//! The structs and types of `include/leasehold.h`.

use std::ffi::{c_char, c_void};

use leasehold_protocol::limits::PERMITS_MAX;

pub(crate) const TEXT_LEN: usize = 216;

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

/// `leasehold_key_handler`; `None` is NULL.
pub(crate) type KeyHandler = Option<extern "C" fn(*const KeyReport, *mut c_void)>;

/// `leasehold_handler`; `None` is NULL.
pub(crate) type Handler = Option<extern "C" fn(*const EventReport, *mut c_void)>;

/// An array of texts.
pub(crate) type Texts = *const *const c_char;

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
                release_requests own_ttl_ms min_hold_ms progress_timeout_ms independent roll_calls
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
