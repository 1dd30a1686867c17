//! The periodic backups of one cluster in a folder that may have other files, too.
//!
//! Their names are `CLUSTER-20261223T225400Z-1f3a9c2e.backup`: the cluster's name, the time in UTC,
//! and the first digits of the cluster's id. So a cluster never removes the backups of another one,
//! not even of a lost one that it replaces under the same name.

use chrono::{DateTime, NaiveDateTime, Utc};
use leasehold_protocol::ids::ClusterId;

use super::folder::Folder;
use super::place::Place;
use super::{Contents, Error, Source, create};

/// Format of a time in a name.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// Length of a time in a name.
const TIME_LEN: usize = "20261223T225400Z".len();
/// Number of digits of the cluster's id in a name.
const ID_LEN: usize = 8;

/// The periodic backups of one cluster.
#[derive(Debug)]
pub struct Series {
    folder: Folder,
    /// Part of a name before its time.
    before: String,
    /// Part of a name after its time.
    after: String,
}

/// A file or an object whose name is one of the series.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    unix_ms: u64,
    name: String,
    /// False for what remains of a backup that was interrupted.
    is_complete: bool,
}

impl Series {
    /// Returns the series of a cluster in `folder`.
    pub fn new(folder: Folder, cluster_name: &str, cluster: ClusterId) -> Self {
        let id = &cluster.to_string()[..ID_LEN];
        Self { folder, before: format!("{cluster_name}-"), after: format!("-{id}.backup") }
    }

    /// Returns when the newest backup was made, in Unix milliseconds. Ignores those of after
    /// `until_ms`: a clock was wrong.
    pub async fn newest(&self, until_ms: u64) -> Result<Option<u64>, Error> {
        let entries = self.list(until_ms).await?;
        Ok(entries.iter().rfind(|entry| entry.is_complete).map(|entry| entry.unix_ms))
    }

    /// Makes a backup that is named by the present time.
    pub async fn add(&self, source: &impl Source, now_ms: u64) -> Result<(Place, Contents), Error> {
        let place = self.folder.place(&self.name(now_ms));
        let contents = create(source, &place, now_ms, std::future::pending()).await?;
        Ok((place, contents))
    }

    /// Removes all but the newest `keep` backups, and what remains of interrupted ones of that time.
    /// Those of after `until_ms` neither count nor are removed.
    pub async fn prune(&self, keep: usize, until_ms: u64) -> Result<(), Error> {
        let mut result = Ok(());
        // One that cannot be removed keeps none of the others.
        for entry in outdated(&self.list(until_ms).await?, keep) {
            result = result.and(self.folder.remove(&entry.name).await);
        }
        result
    }

    /// Returns the entries up to a time, ascending.
    async fn list(&self, until_ms: u64) -> Result<Vec<Entry>, Error> {
        let names = self.folder.list(&self.before).await?;
        let entries = names.into_iter().filter_map(|name| self.entry(name));
        let mut entries: Vec<_> = entries.filter(|entry| entry.unix_ms <= until_ms).collect();
        entries.sort();
        Ok(entries)
    }

    fn name(&self, unix_ms: u64) -> String {
        let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
        let time = time.unwrap_or(DateTime::<Utc>::MAX_UTC).format(TIME_FORMAT);
        format!("{}{time}{}", self.before, self.after)
    }

    /// Returns the entry with this name; `None` if it is not of this series.
    fn entry(&self, name: String) -> Option<Entry> {
        let time = name.strip_prefix(&self.before)?.get(..TIME_LEN)?;
        let time = NaiveDateTime::parse_from_str(time, TIME_FORMAT).ok()?;
        let unix_ms = u64::try_from(time.and_utc().timestamp_millis()).ok()?;
        let rest = name.strip_prefix(&self.name(unix_ms))?;
        let is_draft = rest.strip_prefix('.').and_then(|rest| rest.strip_suffix(".new")).is_some();
        (rest.is_empty() || is_draft).then_some(Entry { unix_ms, is_complete: !is_draft, name })
    }
}

/// Returns the entries that are older than the newest `keep` backups.
fn outdated(entries: &[Entry], keep: usize) -> &[Entry] {
    let complete = entries.iter().enumerate().filter(|(_, entry)| entry.is_complete);
    let oldest_kept = complete.map(|(index, _)| index).rev().nth(keep.saturating_sub(1));
    &entries[..oldest_kept.unwrap_or(0)]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-23 22:54:00 UTC.
    const NOW_MS: u64 = 1_798_066_440_000;

    fn series(dir: &std::path::Path, name: &str, id: u8) -> Series {
        Series::new(Folder::Directory(dir.to_owned()), name, ClusterId([id; 16]))
    }

    #[test]
    fn a_name_says_which_cluster_and_when() {
        let series = series("/b".as_ref(), "prod", 0x1f);
        let name = "prod-20261223T225400Z-1f1f1f1f.backup";
        assert_eq!(series.name(NOW_MS + 999), name);
        let entry = series.entry(name.to_owned()).expect("it is one");
        assert_eq!((entry.unix_ms, entry.is_complete), (NOW_MS, true));
        let draft = series.entry(format!("{name}.77.new")).expect("it is one");
        assert_eq!((draft.unix_ms, draft.is_complete), (NOW_MS, false));
        for other in [
            "prod-20261223T225400Z-2f1f1f1f.backup",
            "prod-x-20261223T225400Z-1f1f1f1f.backup",
            "prod-20261223T225400Z-1f1f1f1f.backup.old",
            "prod-20261323T225400Z-1f1f1f1f.backup",
            "prod-20261223T2254+0Z-1f1f1f1f.backup",
            "prod-20261223 225400Z-1f1f1f1f.backup",
            "prod-20261223T22540ö-1f1f1f1f.backup",
            "prod-",
            "monday.backup",
        ] {
            assert_eq!(series.entry(other.to_owned()), None, "{other}");
        }
    }

    #[test]
    fn what_is_no_date_is_refused() {
        let series = series("/b".as_ref(), "prod", 0x1f);
        let entry = |time: &str| series.entry(format!("prod-{time}Z-1f1f1f1f.backup"));
        assert_eq!(entry("20240229T000000").map(|entry| entry.unix_ms), Some(1_709_164_800_000));
        let days =
            ["20230229", "20240230", "20240200", "20240029", "20241329", "19690228", "00000129"];
        let times = ["20240229T240000", "20240229T000060"].map(String::from);
        for bad in days.map(|day| format!("{day}T000000")).iter().chain(&times) {
            assert_eq!(entry(bad), None, "{bad}");
        }
    }

    #[tokio::test]
    async fn only_old_backups_of_the_same_cluster_are_removed() {
        const HOUR: u64 = 3_600_000;
        let dir = tempfile::tempdir().unwrap();
        let (own, former) = (series(dir.path(), "prod", 1), series(dir.path(), "prod", 2));
        assert_eq!(own.newest(NOW_MS).await.unwrap(), None);
        let mut kept: Vec<String> = vec![
            "monday.backup".into(),
            former.name(NOW_MS - 9 * HOUR),
            own.name(NOW_MS - 2 * HOUR),
            own.name(NOW_MS - HOUR),
            format!("{}.5.new", own.name(NOW_MS)),
            // Of a node whose clock was a year ahead.
            own.name(NOW_MS + 8_760 * HOUR),
        ];
        let draft = format!("{}.4.new", own.name(NOW_MS - 3 * HOUR));
        let removed = [own.name(NOW_MS - 4 * HOUR), draft, own.name(NOW_MS - 3 * HOUR)];
        for name in kept.iter().chain(&removed) {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(own.newest(NOW_MS).await.unwrap(), Some(NOW_MS - HOUR));
        own.prune(9, NOW_MS).await.unwrap();
        assert_eq!(own.folder.list("").await.unwrap().len(), kept.len() + removed.len());
        own.prune(2, NOW_MS).await.unwrap();
        let mut left = own.folder.list("").await.unwrap();
        left.sort();
        kept.sort();
        assert_eq!(left, kept);
    }
}
