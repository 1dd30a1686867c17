//! Keeps revocations in the text of a permissions file. They only grow, so that any two copies can be
//! joined, whichever is newer.
//!
//! A node's certificates are revoked by date, in a line that earlier releases take for a comment. A node that
//! is down cannot be asked for its certificate, and no directory knows them all. A certificate that names no
//! node must be revoked by its serial number.

use std::fmt::Write as _;

use super::edit;
use crate::access::{self, Permissions, Revoked, SINCE_LINE, WITHDRAWN_LINE, WITHDRAWN_RIGHT_LINE};
use crate::cli::{cert, hex};

pub(super) fn parse(text: &str) -> Result<Permissions, String> {
    access::parse(&edit::line_feeds(text)).map_err(|problems| problems.join("; "))
}

/// Returns the edited text with the revocations of the `old` one, and with a line for each access token
/// that the edit has taken away.
pub(super) fn after_edit(edited: &str, old: &str) -> Result<String, String> {
    let (before, after) = (parse(old)?, parse(edited)?);
    let mut revoked = before.revoked().clone();
    let is_gone = |hash: &[u8; 32]| after.identity(&access::Credential::Token(*hash)).is_none();
    revoked.tokens.extend(before.tokens().map(|(hash, _)| hash).filter(is_gone));
    join(edited, &revoked)
}

/// Returns permissions that also revoke `further`. They are unchanged if they do so already.
pub(super) fn join(text: &str, further: &Revoked) -> Result<String, String> {
    let own = parse(text)?;
    edit::lines(text, |text| {
        let mut lines = String::new();
        for (name, time) in &further.since {
            if own.revoked().since.get(name) < Some(time) {
                let _ = writeln!(lines, "{SINCE_LINE}{name} {}", cert::time_text(*time));
            }
        }
        for hash in further.tokens.difference(&own.revoked().tokens) {
            let _ = writeln!(lines, "{WITHDRAWN_LINE}{}", hex(hash));
        }
        for hash in further.rights.difference(&own.revoked().rights) {
            let _ = writeln!(lines, "{WITHDRAWN_RIGHT_LINE}{}", hex(hash));
        }
        let gap = if lines.is_empty() || text.ends_with('\n') { "" } else { "\n" };
        Ok(format!("{text}{gap}{lines}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_permissions_keep_their_rights_and_revoke_what_either_revokes() {
        let (leaked, kept) = ("a".repeat(64), "b".repeat(64));
        let old = format!("[ci]\nlock = ['ci/*']\ntoken-sha256 = ['{leaked}', '{kept}']");
        let edited = format!(
            "[ci]\ntoken-sha256 = '{kept}'\ncertificates-since = 2026-01-31T12:00:00Z\n\
             #!certificates-since node/3 2026-02-01T00:00:00Z\n"
        );
        let newer = parse(&after_edit(&edited, &old).unwrap()).unwrap();

        let text = join(&old, newer.revoked()).unwrap();
        let joined = parse(&text).unwrap();
        assert_eq!(joined.tokens().map(|(hash, _)| hex(&hash)).collect::<Vec<_>>(), [kept]);
        assert_eq!(joined.revoked().since, newer.revoked().since);
        assert!(joined.named("ci").unwrap().may_lock_something());
        assert_eq!(join(&text, newer.revoked()).unwrap(), text);
    }

    #[test]
    fn a_time_without_seconds_is_the_start_of_its_minute() {
        let file = parse("[ci]\ncertificates-since = 1970-01-01T02:01+01:00\n").unwrap();
        assert_eq!(file.revoked().since.values().collect::<Vec<_>>(), [&3_660]);
    }
}
