//! The state of one simulated machine: its clock, and whether its tasks may run.

use std::rc::Rc;
use std::time::Duration;

use super::task::TaskId;
use leasehold_env::channels::Notify;

/// Identifies a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DomainId(pub(super) u32);

impl DomainId {
    /// The world's own domain, which has true time and is never killed. The main future runs here.
    pub const ROOT: Self = Self(0);
}

/// Unit of a clock's rate error: one part in this many.
const PARTS: i128 = 1_000_000;

/// A clock that starts at any value and runs slightly fast or slow.
#[derive(Clone, Copy, Debug)]
pub(super) struct SkewedClock {
    base_true_ns: u64,
    base_local_ns: u64,
    rate_ppm: i128,
}

impl SkewedClock {
    pub(super) fn new(true_ns: u64, local_ns: u64, rate_ppm: i32) -> Self {
        let rate_ppm = i128::from(rate_ppm);
        assert!(rate_ppm > -PARTS, "a clock never stands still");
        Self { base_true_ns: true_ns, base_local_ns: local_ns, rate_ppm }
    }

    /// Returns the clock's reading at true time `true_ns`.
    pub(super) fn local(&self, true_ns: u64) -> u64 {
        let passed = i128::from(true_ns) - i128::from(self.base_true_ns);
        let shown = i128::from(self.base_local_ns) + passed * (PARTS + self.rate_ppm) / PARTS;
        u64::try_from(shown).expect("a simulated clock is never before its start")
    }

    /// Returns the earliest true time at which the clock shows at least `local_ns`.
    pub(super) fn true_at(&self, local_ns: u64) -> u64 {
        let ahead = i128::from(local_ns) - i128::from(self.base_local_ns);
        let rate = PARTS + self.rate_ppm;
        let passed = (ahead * PARTS).div_euclid(rate);
        let exact = (ahead * PARTS).rem_euclid(rate) == 0;
        let shown = i128::from(self.base_true_ns) + passed + i128::from(!exact);
        u64::try_from(shown.max(0)).unwrap_or(u64::MAX)
    }

    /// Returns the same clock with another rate from now on.
    pub(super) fn at_rate(&self, true_ns: u64, rate_ppm: i32) -> Self {
        Self::new(true_ns, self.local(true_ns), rate_ppm)
    }
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Domain {
    pub(super) alive: bool,
    clock: SkewedClock,
    /// The clock's reading while it is frozen, and the true time at which that ends.
    frozen: Option<(u64, u64)>,
    /// Offset of the wall clock, in milliseconds.
    pub(super) wall_offset_ms: i64,
    /// The domain's tasks do not run before this true time.
    pub(super) stunned_until_ns: u64,
    /// Tasks that became ready while the domain was paused.
    pub(super) held_back: Vec<TaskId>,
    /// Number of further polls after which the domain is killed.
    pub(super) fuse: Option<u64>,
    /// Notifies that the domain was killed.
    pub(super) killed: Rc<Notify>,
}

impl Domain {
    pub(super) fn new(clock: SkewedClock) -> Self {
        Self {
            alive: true,
            clock,
            frozen: None,
            wall_offset_ms: 0,
            stunned_until_ns: 0,
            held_back: Vec::new(),
            fuse: None,
            killed: Rc::new(Notify::new()),
        }
    }

    /// Counts one poll. Returns true if the domain must be killed before it.
    pub(super) fn burn(&mut self) -> bool {
        match &mut self.fuse {
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
            None => false,
        }
    }

    /// Returns the reading of the domain's clock.
    pub(super) fn local(&self, true_ns: u64) -> u64 {
        match self.frozen {
            Some((local_ns, until_ns)) if true_ns < until_ns => local_ns,
            _ => self.running_clock(u64::MAX).local(true_ns),
        }
    }

    /// Returns the reading of the domain's clock `duration` from now.
    pub(super) fn local_after(&self, true_ns: u64, duration: Duration) -> u64 {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.local(true_ns).saturating_add(nanos)
    }

    /// Returns the earliest true time at which the clock shows at least `local_ns`, if nothing
    /// changes.
    pub(super) fn true_at(&self, local_ns: u64) -> u64 {
        self.running_clock(u64::MAX).true_at(local_ns)
    }

    /// Returns the clock as it runs after the freeze, which ends at `true_ns` at the latest.
    fn running_clock(&self, true_ns: u64) -> SkewedClock {
        match self.frozen {
            Some((base_local_ns, until_ns)) => {
                SkewedClock { base_true_ns: until_ns.min(true_ns), base_local_ns, ..self.clock }
            }
            None => self.clock,
        }
    }

    /// Freezes the clock until `until_ns`.
    pub(super) fn freeze(&mut self, true_ns: u64, until_ns: u64) {
        let before_ns = self.frozen.map_or(0, |(_, before_ns)| before_ns);
        self.frozen = Some((self.local(true_ns), until_ns.max(before_ns)));
    }

    /// Ends the freeze.
    pub(super) fn thaw(&mut self, true_ns: u64) {
        self.clock = self.running_clock(true_ns);
        self.frozen = None;
    }

    /// Changes the clock's rate from now on, and ends a freeze.
    pub(super) fn set_rate(&mut self, true_ns: u64, rate_ppm: i32) {
        self.thaw(true_ns);
        self.clock = self.clock.at_rate(true_ns, rate_ppm);
    }

    /// Moves the clock forward by `by_ns`.
    pub(super) fn jump(&mut self, true_ns: u64, by_ns: u64) {
        self.thaw(true_ns);
        self.clock.base_local_ns += by_ns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_never_early_on_its_own_clock() {
        for rate_ppm in [-500, -7, 0, 3, 500, 250_000] {
            let clock = SkewedClock::new(1_000_003, 77_000_000_019, rate_ppm);
            for local in (77_000_000_019..).step_by(999_983).take(1_000) {
                let true_ns = clock.true_at(local);
                assert!(clock.local(true_ns) >= local, "rate {rate_ppm}, local {local}");
                assert!(true_ns == 1_000_003 || clock.local(true_ns - 1) < local);
            }
        }
    }

    #[test]
    fn a_change_of_rate_does_not_step_the_clock() {
        let clock = SkewedClock::new(0, 5_000, 400);
        let changed = clock.at_rate(1_000_000_000, -400);
        assert_eq!(clock.local(1_000_000_000), changed.local(1_000_000_000));
        assert_eq!(changed.local(2_000_000_000) - changed.local(1_000_000_000), 999_600_000);
    }
}
