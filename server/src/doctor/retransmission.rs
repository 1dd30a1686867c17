//! Checks that a lost packet is sent again soon enough for fast failover.

use std::fs;
use std::os::fd::AsFd as _;

use rustix::net::{AddressFamily, SocketType, socket};

use super::{Check, Finding};
use crate::config::Config;
use crate::raft::Timings;

const TCP: Check = Check("tcp");
/// A renewal of the shortest lease has 146 ms, of which an election takes up to half.
const TIMEOUT_US_MAX: u32 = 50_000;

pub(super) fn check(config: &Config) -> Option<Finding> {
    if u128::from(config.cluster.election_max_ms) > Timings::FAST.election_max.as_millis() {
        return None;
    }
    let trial = socket(AddressFamily::INET, SocketType::STREAM, None).ok()?;
    let sysctl = fs::read_to_string("/proc/sys/net/ipv4/tcp_rto_min_us").unwrap_or_default();
    Some(judge(leasehold_dial::can_shorten_retransmission_timeout(trial.as_fd()), &sysctl))
}

fn judge(has_socket_option: bool, sysctl: &str) -> Finding {
    let is_quick_anyway = sysctl.trim().parse().is_ok_and(|time_us: u32| time_us <= TIMEOUT_US_MAX);
    if has_socket_option || is_quick_anyway {
        return TCP.ok("lost packets are sent again soon enough for fast failover");
    }
    TCP.warning(
        "this kernel sends a lost packet again only after 200 ms, unless its route says otherwise; \
         one such packet during a failover can cost every lock with a TTL of 250 ms",
        "use Linux 6.15 or later, or give the routes between the nodes `rto_min 5ms` with `ip route`",
    )
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn only_a_kernel_without_any_short_timeout_gets_a_warning() {
        assert_eq!(judge(true, "200000\n").level, Level::Ok);
        assert_eq!(judge(false, "5000\n").level, Level::Ok);
        assert_eq!(judge(false, "200000\n").level, Level::Warning);
        assert_eq!(judge(false, "").level, Level::Warning);
    }
}
