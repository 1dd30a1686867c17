//! The texts that released programs look for.

use leasehold_protocol::texts;

#[test]
fn they_are_those_of_the_releases() {
    let present = [
        texts::REQUESTS_PER_SECOND,
        texts::ON_ONE_CONNECTION,
        texts::OF_THE_POLICY,
        texts::UNCHANGED,
        texts::PERMISSIONS_IGNORED,
        texts::RISK,
        texts::SLOW_FAILOVER,
    ];
    let released: Vec<_> = include_str!("texts.txt").lines().collect();
    assert_eq!(present.map(|text| format!("{text:?}")), released[..]);
}
