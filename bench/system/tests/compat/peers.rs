//! The numbers with which nodes tell each other what they understand.

use leasehold_protocol::peer;
use leasehold_protocol::peer::envelope::{self, Capabilities};

use crate::listing::Listing;

#[test]
fn the_envelope_keeps_its_numbers_and_nodes_keep_their_capabilities() {
    let mut listing = Listing::default();
    listing.add("envelope", format!("kind {}", peer::ENVELOPE));
    for (name, subkind) in [
        ("capabilities", envelope::CAPABILITIES),
        ("deadlines", envelope::DEADLINES),
        ("snapshot place", envelope::SNAPSHOT_PLACE),
        ("canvass", envelope::CANVASS),
        ("roll call", envelope::ROLL_CALL),
    ] {
        listing.add("envelope", format!("subkind {subkind}: {name}"));
    }
    for (name, capability) in [
        ("policy", Capabilities::POLICY),
        ("deadlines", Capabilities::DEADLINES),
        ("snapshot place", Capabilities::SNAPSHOT_PLACE),
        ("canvass", Capabilities::CANVASS),
        ("forget", Capabilities::FORGET),
        ("level 2", Capabilities::LEVEL_2),
        ("level 3", Capabilities::LEVEL_3),
    ] {
        assert!(Capabilities::CURRENT.contains(capability), "{name}");
        let mut body = Vec::new();
        envelope::wrap(envelope::CAPABILITIES, &capability, &mut body);
        listing.add("body that announces one capability", format!("{name}: {body:?}"));
    }
    listing.check("peers");
}
