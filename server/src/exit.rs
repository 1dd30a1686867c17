//! The exit codes: one table for code and documents.

use std::process::ExitCode;

macro_rules! exits {
    ($($(#[$doc:meta])* $variant:ident = $code:literal, $name:literal, $meaning:literal;)*) => {
        /// Why the process ended. Codes are distinct and never reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Exit { $(#[doc = $meaning] $variant = $code,)* }

        impl Exit {
            /// All codes in ascending order.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Returns the code's name, as the documents give it.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns the meaning as one sentence for operators.
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$variant => $meaning,)* }
            }
        }
    };
}

exits! {
    Ok = 0, "ok", "The node handed over its shards and stopped on request.";
    Usage = 2, "usage", "The command line or the configuration is wrong, or too few open files are allowed; standard error names every problem.";
    PortInUse = 3, "port_in_use", "An address to listen on cannot be bound.";
    DataDirInUse = 4, "data_dir_in_use", "Another process uses the data directory; the message gives its pid.";
    DataDirForeign = 5, "data_dir_foreign", "The data directory belongs to another cluster, node, core count or shard count; the message gives both values.";
    DataDirUnusable = 6, "data_dir_unusable", "The data directory cannot be read or written, or one of its files is damaged or missing.";
    IoUring = 7, "io_uring_unavailable", "`io` is `uring`, and the kernel refuses `io_uring`; the message gives the remedy.";
    StorageFailed = 8, "storage_failed", "A write or sync failed; the node stopped immediately instead of retrying.";
    Watchdog = 9, "watchdog", "An executor made no progress for `watchdog-ms`.";
    Clock = 10, "clock", "The wall clock is behind this build's date and no `token-floor` was given.";
    Internal = 11, "internal", "The server had an internal error.";
    ForcedStop = 12, "forced_stop", "A second signal interrupted the graceful shutdown.";
    ChildFailed = 13, "child_failed", "`leaseholdd dev`: a node of the local cluster could not start.";
    NodeRemoved = 14, "node_removed", "The node was removed from its cluster; its data directory cannot be used again.";
    BackupUnusable = 15, "backup_unusable", "The backup cannot be read or written, or is damaged; the message gives the details.";
    ChecksFailed = 16, "checks_failed", "`leaseholdd doctor`: at least one check has failed.";
    ThreadLimit = 17, "thread_limit", "A thread cannot be started; the message names the limits to raise.";
    NotApplied = 18, "not_applied", "The cluster has not confirmed a change of its access policy. Nothing was changed, unless the message says that the outcome is unknown or that an edition is applied.";
}

impl Exit {
    /// Returns the number that the parent process receives.
    pub const fn code(self) -> u8 {
        self as u8
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_distinct_ascending_and_leave_the_shells_alone() {
        assert!(Exit::ALL.windows(2).all(|pair| pair[0].code() < pair[1].code()));
        assert!(Exit::ALL.iter().all(|exit| exit.code() != 1 && exit.code() < 64));
    }
}
