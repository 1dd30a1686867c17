//! The settings `record-prefixes`, whose keys have a record, and `audit-prefixes`, whose keys also have metrics and a
//! history of their own.

use std::sync::Arc;

use leasehold_protocol::limits::{AUDIT_PREFIXES_MAX, KEY_LEN_MAX};

/// Prefixes of keys, in byte order. None begins with another, so a key has at most one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prefixes(Arc<[String]>);

impl Prefixes {
    /// Parses a list with commas. An item may end with `*`, as a pattern of the permissions does.
    pub fn parse(list: &str) -> Result<Self, String> {
        if list.trim().is_empty() {
            return Ok(Self::default());
        }
        let mut prefixes = list.split(',').map(parse_item).collect::<Result<Vec<_>, _>>()?;
        prefixes.sort_unstable();
        prefixes.dedup();
        if let Some([wide, narrow]) = prefixes.windows(2).find(|it| it[1].starts_with(&it[0])) {
            return Err(format!("\"{wide}*\" covers {narrow:?}; remove one of them"));
        }
        if prefixes.len() > AUDIT_PREFIXES_MAX {
            return Err(format!("{} prefixes are more than {AUDIT_PREFIXES_MAX}", prefixes.len()));
        }
        Ok(Self(prefixes.into()))
    }

    /// Returns the prefixes that cover the keys of both.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut all = [self.all(), other.all()].concat();
        all.sort_unstable();
        all.dedup_by(|narrow, wide| narrow.starts_with(&**wide));
        Self(all.into())
    }

    /// Returns the prefixes. Their places in this list stand for them.
    pub fn all(&self) -> &[String] {
        &self.0
    }

    /// Returns the place of a key's prefix.
    #[inline]
    pub fn of(&self, key: &[u8]) -> Option<usize> {
        let place = self.0.partition_point(|prefix| prefix.as_bytes() <= key).checked_sub(1)?;
        key.starts_with(self.0[place].as_bytes()).then_some(place)
    }
}

fn parse_item(item: &str) -> Result<String, String> {
    let item = item.trim();
    let prefix = item.strip_suffix('*').unwrap_or(item);
    if item.is_empty() {
        Err("an item is empty; write \"*\" if you mean all keys".to_owned())
    } else if prefix.contains('*') {
        Err(format!("{item:?} has a * before its end; an item is the beginning of a key"))
    } else if prefix.len() > KEY_LEN_MAX {
        Err(format!("an item has {} bytes, and no key has more than {KEY_LEN_MAX}", prefix.len()))
    } else {
        Ok(prefix.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_finds_its_prefix() {
        let prefixes = Prefixes::parse("trading/*, a, ü/,trading/").unwrap();
        assert_eq!(prefixes.all(), ["a", "trading/", "ü/"]);
        let keys = ["", "a", "az", "b", "trading", "trading/eu", "trading0", "ü/1"];
        let expected = [None, Some(0), Some(0), None, None, Some(1), None, Some(2)];
        assert_eq!(keys.map(|key| prefixes.of(key.as_bytes())), expected);
        let more = Prefixes::parse("ab,tr,u").unwrap();
        assert_eq!(prefixes.union(&more).all(), ["a", "tr", "u", "ü/"]);
        assert_eq!(Prefixes::parse("*").unwrap().of(b"any"), Some(0));
        assert_eq!(Prefixes::parse(" ").unwrap().of(b"any"), None);
    }

    #[test]
    fn a_list_that_may_choose_other_keys_than_meant_is_refused() {
        let many: Vec<_> = (0..=AUDIT_PREFIXES_MAX).map(|number| format!("{number}/")).collect();
        for (list, cause) in [
            ("a/,", "empty"),
            ("a/*/leader", "before its end"),
            ("a/b,b,a/", "covers \"a/b\""),
            (&"k".repeat(KEY_LEN_MAX + 1), "513 bytes"),
            (&many.join(","), "65 prefixes"),
        ] {
            let error = Prefixes::parse(list).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
