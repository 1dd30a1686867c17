//! Values to which the protocol gives a meaning, in fields whose layout does not show that.

use leasehold_protocol::reply::{FAST_FAILOVER, RESTORED};
use leasehold_protocol::request::{CAUSE_INTERRUPTED, CAUSE_RAN_OUT, CauseRequest};

use crate::listing::Listing;
use crate::rejoin::hex;

#[test]
fn special_values_keep_their_meaning() {
    let mut listing = Listing::default();
    listing.add("feature in a node's hello", format!("restored: {RESTORED}"));
    listing.add("feature in a node's hello", format!("fast failover: {FAST_FAILOVER}"));
    listing.add("cause of a holder without a renewal", CAUSE_RAN_OUT);
    listing.add("cause of a holder with unfinished work", CAUSE_INTERRUPTED);
    listing.add("token that asks about a capacity", hex(&CauseRequest::OF_CAPACITY));
    listing.check("special-values");
}
