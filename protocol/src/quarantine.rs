//! Why a new cluster grants nothing yet, as one number: the `quarantine_ms` of records, states and statuses.
//!
//! A *closed* cluster waits for an operator, and only then for the leases of its predecessor. The two highest
//! bits say so, and make the number larger than any real wait. So opening a cluster only shortens its quarantine.

/// Set while the cluster is closed.
const CLOSED: u32 = 1 << 31;
/// Set in addition for `Closure::Successor`.
const SUCCESSOR: u32 = 1 << 30;

/// Why a cluster waits for an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closure {
    /// It began on empty disks, so it cannot tell a first start from the loss of all data.
    Empty,
    /// It replaces a known cluster, but may lack that cluster's last revocations.
    Successor,
}

/// See the module. The default is no quarantine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quarantine {
    /// Why the wait has not begun, if the cluster is closed.
    pub closure: Option<Closure>,
    /// How long the leases of an earlier cluster may last, in milliseconds.
    pub wait_ms: u32,
}

impl Quarantine {
    /// Reads a `quarantine_ms`.
    pub const fn decode(number: u32) -> Self {
        if number & CLOSED == 0 {
            return Self { closure: None, wait_ms: number };
        }
        let closure = if number & SUCCESSOR == 0 { Closure::Empty } else { Closure::Successor };
        Self { closure: Some(closure), wait_ms: number & !(CLOSED | SUCCESSOR) }
    }

    /// Returns the `quarantine_ms`. No lease lasts anywhere near the twelve days that fit below the two bits.
    pub fn encode(self) -> u32 {
        let flags = match self.closure {
            None => 0,
            Some(Closure::Empty) => CLOSED,
            Some(Closure::Successor) => CLOSED | SUCCESSOR,
        };
        flags | self.wait_ms.min(SUCCESSOR - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_are_stored_and_an_open_cluster_has_the_lowest() {
        for (closure, wait_ms, number) in [
            (None, 0, 0),
            (None, 600_600, 600_600),
            (Some(Closure::Empty), 0, 0x8000_0000),
            (Some(Closure::Empty), 5_005, 0x8000_138d),
            (Some(Closure::Successor), 5_005, 0xc000_138d),
        ] {
            let quarantine = Quarantine { closure, wait_ms };
            assert_eq!((quarantine.encode(), Quarantine::decode(number)), (number, quarantine));
        }
        let endless = Quarantine { closure: None, wait_ms: u32::MAX };
        assert_eq!(Quarantine::decode(endless.encode()).closure, None);
    }
}
