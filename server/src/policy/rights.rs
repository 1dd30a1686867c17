//! Remembers the rights that editions have taken away, so that an older file cannot return them unasked.
//!
//! A file need not say how old it is. But an older one lists a right just as an earlier edition did, so
//! the hash of that entry recognises it.

use std::collections::BTreeSet;
use std::fmt;

use sha2::{Digest as _, Sha256};

use crate::access::{Identity, Pattern, Permissions, Right};

/// One entry in the section of an identity.
#[derive(Clone, Copy)]
enum Entry<'a> {
    Admin,
    Keys(Right, &'a Pattern),
}

impl<'a> Entry<'a> {
    fn all_of(identity: &'a Identity) -> impl Iterator<Item = Self> {
        let keys = identity.grants.iter().map(|(right, pattern)| Self::Keys(*right, pattern));
        keys.chain(identity.admin.then_some(Self::Admin))
    }

    /// Policies store it, so its text must never change.
    fn hash(self, identity: &Identity) -> [u8; 32] {
        Sha256::digest(format!("right\0{}\0{self}", identity.name)).into()
    }

    fn is_granted_to(self, identity: &Identity) -> bool {
        match self {
            Self::Admin => identity.admin,
            Self::Keys(right, pattern) => identity.may_all(right, pattern),
        }
    }
}

impl fmt::Display for Entry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admin => f.write_str("admin"),
            Self::Keys(right, pattern) => write!(f, "{} {pattern}", right.name()),
        }
    }
}

/// Returns the hashes of the entries that `next` drops.
pub fn dropped(former: &Permissions, next: &Permissions) -> BTreeSet<[u8; 32]> {
    let mut withdrawn = BTreeSet::new();
    compare(former, next, &mut withdrawn);
    withdrawn
}

/// Adds the entries that `next` drops to `withdrawn`, and takes out those that it has. Returns the
/// rights that come back.
///
/// A removed identity needs no record here, because it returns only with a later `certificates-since`.
pub(super) fn compare(
    former: &Permissions,
    next: &Permissions,
    withdrawn: &mut BTreeSet<[u8; 32]>,
) -> Vec<String> {
    let mut returning = Vec::new();
    for identity in next.identities() {
        let before = former.named(&identity.name);
        withdrawn
            .extend(before.into_iter().flat_map(Entry::all_of).map(|entry| entry.hash(identity)));
        for entry in Entry::all_of(identity) {
            let was_listed = withdrawn.remove(&entry.hash(identity));
            if was_listed && !before.is_some_and(|before| entry.is_granted_to(before)) {
                returning.push(format!("{}: {entry}", identity.name));
            }
        }
    }
    returning
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::parse;

    #[test]
    fn only_a_right_that_an_earlier_edition_had_and_the_present_one_lacks_comes_back() {
        for (name, editions, expected) in [
            ("the same file", &["lock = ['a']", "lock = ['a']", "lock = ['a']"][..], ""),
            ("a new right", &["lock = ['a']", "", "lock = ['b']"], ""),
            (
                "a wider right is narrowed again",
                &["lock = ['a/*']", "lock = ['*']", "lock = ['a/*']"],
                "",
            ),
            (
                "a lock right becomes read again",
                &["read = ['a']", "lock = ['a']", "read = ['a']"],
                "",
            ),
            (
                "it was granted again before",
                &["admin = true", "", "admin = true", "admin = true"],
                "",
            ),
            ("the last file", &["force = ['a']", "lock = ['a']", "force = ['a']"], "ci: force a"),
            (
                "a narrowed right",
                &["lock = ['a*']", "lock = ['a']", "lock = ['a*']"],
                "ci: lock a*",
            ),
            ("an early file", &["lock = ['a']", "lock = ['*']", "", "lock = ['a']"], "ci: lock a"),
            ("an administrator", &["admin = true", "", "admin = true"], "ci: admin"),
        ] {
            let editions: Vec<_> =
                editions.iter().map(|it| parse(&format!("[ci]\n{it}")).unwrap()).collect();
            let (mut withdrawn, mut returning) = (BTreeSet::new(), Vec::new());
            for pair in editions.windows(2) {
                returning = compare(&pair[0], &pair[1], &mut withdrawn);
            }
            assert_eq!(returning.concat(), expected, "{name}");
        }
    }
}
