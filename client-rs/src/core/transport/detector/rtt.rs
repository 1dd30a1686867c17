//! Learns how fast the cluster usually answers, and so when silence becomes suspicious.
//!
//! Keeps a smoothed mean and deviation, as TCP does for its retransmission time-out. Only first
//! answers count, not the time that an acquire then waits in its queue.

use std::time::Duration;

use leasehold_protocol::lease;
use leasehold_protocol::limits::FAST_TTL_MS_MIN;

use crate::clock::BootTime;

/// Bounds of `hedge_delay`. The lower one keeps a scheduling delay from counting as silence; the upper
/// one limits how late a failure is noticed when the cluster is slow.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(25);
const HEDGE_DELAY_MAX: Duration = Duration::from_millis(250);
/// Caps a sample, so that one very slow answer moves the mean by no more than an eighth of this.
const SAMPLE_MAX: Duration = Duration::from_secs(1);
/// Slow answers are forgotten after a period of this length without one. A quiet client gets so few answers
/// that the mean would remember an outage for minutes.
const PERIOD: Duration = Duration::from_secs(2);

/// The estimate.
#[derive(Debug)]
pub(in crate::core::transport) struct RttEstimator {
    mean_ns: u64,
    deviation_ns: u64,
    /// The slowest answer of the present period.
    peak_ns: u64,
    period_ends: BootTime,
    /// The shortest TTL that the client has used.
    ttl: Duration,
    hedge_delay_max: Duration,
    /// Whether the node that greeted the client last has the timers of fast failover.
    pub(in crate::core::transport) is_cluster_fast: bool,
}

impl RttEstimator {
    pub(in crate::core::transport) const fn new() -> Self {
        let guess_ns = Duration::from_millis(12).as_nanos() as u64;
        Self {
            mean_ns: guess_ns,
            deviation_ns: guess_ns,
            peak_ns: 2 * guess_ns,
            period_ends: BootTime(0),
            ttl: Duration::MAX,
            hedge_delay_max: HEDGE_DELAY_MAX,
            is_cluster_fast: false,
        }
    }

    /// Makes all later waits short enough for a lease with this TTL.
    pub(in crate::core::transport) fn allow_for(&mut self, ttl: Duration) {
        self.ttl = self.ttl.min(ttl);
        self.hedge_delay_max = self.scaled(HEDGE_DELAY_MAX).max(HEDGE_DELAY_MIN);
    }

    /// Shortens a wait in proportion to the shortest TTL.
    pub(in crate::core::transport) fn scaled(&self, wait: Duration) -> Duration {
        lease::scaled(wait, self.ttl)
    }

    /// Shortens a wait for news in proportion to the shortest TTL that the cluster allows, because the news
    /// may be of another client's lock.
    pub(in crate::core::transport) fn scaled_for_news(&self, wait: Duration) -> Duration {
        let fast_ttl = Duration::from_millis(FAST_TTL_MS_MIN.into());
        lease::scaled(wait, if self.is_cluster_fast { fast_ttl } else { self.ttl })
    }

    /// Records the latency of an answer.
    pub(in crate::core::transport) fn learn(&mut self, took: Duration, now: BootTime) {
        let took_ns = took.min(SAMPLE_MAX).as_nanos() as u64;
        self.deviation_ns = (self.deviation_ns * 3 + self.mean_ns.abs_diff(took_ns)) / 4;
        self.mean_ns = (self.mean_ns * 7 + took_ns) / 8;
        self.peak_ns = self.peak_ns.max(took_ns);
        if now >= self.period_ends {
            self.mean_ns = self.mean_ns.min(self.peak_ns);
            self.deviation_ns = self.deviation_ns.min(self.peak_ns);
            self.peak_ns = 0;
            self.period_ends = now.after(PERIOD);
        }
    }

    /// How long to wait for an answer before the node is asked whether it can still serve.
    pub(in crate::core::transport) fn hedge_delay(&self) -> Duration {
        Duration::from_nanos(self.mean_ns + self.deviation_ns * 4)
            .clamp(HEDGE_DELAY_MIN, self.hedge_delay_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn hedge_delay_follows_the_answers_within_its_bounds() {
        let mut rtt = RttEstimator::new();
        for _ in 0..100 {
            rtt.learn(ms(1), BootTime(0));
        }
        assert_eq!(rtt.hedge_delay(), HEDGE_DELAY_MIN);
        rtt.learn(ms(100), BootTime(0));
        assert!(rtt.hedge_delay() > ms(100), "{rtt:?}: one slow answer is enough to wait for more");
        for _ in 0..100 {
            rtt.learn(ms(100), BootTime(0));
        }
        assert!(rtt.hedge_delay() >= ms(100) && rtt.hedge_delay() < ms(120), "{rtt:?}");
        rtt.learn(Duration::from_mins(1), BootTime(0));
        assert_eq!(rtt.hedge_delay(), HEDGE_DELAY_MAX);
    }
}
