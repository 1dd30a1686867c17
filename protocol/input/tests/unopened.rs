//! The note for `leaseholdd open`, and its copies.

use std::fs;

use leasehold_input::unopened::{Found, Note};

#[test]
fn a_copy_counts_for_nothing_but_tells_its_own_original() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [original, copy] = dirs.each_ref().map(|dir| Note::in_directory(dir.path()));
    original.create().unwrap();
    fs::copy(original.path(), copy.path()).unwrap();
    assert_eq!(original.read().unwrap(), Found::Original(None));

    copy.bind("first").unwrap();
    original.bind("second").unwrap();
    assert_eq!(original.read().unwrap(), Found::Original(Some("first".into())));
    // Or the next note could get the same inode, within one tick of the clock.
    let _inode = fs::File::open(original.path()).unwrap();
    copy.spend().unwrap();
    assert_eq!((original.read().unwrap(), copy.read().unwrap()), (Found::Nothing, Found::Copy));

    // Another `init` at the same path.
    original.create().unwrap();
    copy.spend().unwrap();
    assert_eq!(original.read().unwrap(), Found::Original(None));
}
