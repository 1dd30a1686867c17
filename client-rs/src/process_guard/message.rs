//! What a client sends to its guard. The two may be of different releases, so these bytes never
//! change: another layout gets another `MAGIC`.
//!
//! A message stands by itself: `MAGIC`, the six fields of a `Destination` with a 32-bit length each,
//! and reports to its end. A report is the shard (32 bits), the lease (64 bits), and either 1 and the
//! secret, or 0. Numbers are little-endian.

use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use leasehold_protocol::ids::{ClusterId, LeaseId, Secret, ShardId};

use crate::config::Config;
use crate::core::LeaseReport;
use crate::error::Error;

const MAGIC: &[u8] = b"leasehold-guard-1";

/// Maximum number of reports in a message.
pub(super) const REPORTS_MAX: usize = 512;
/// Enough for that many, beside the longest list of endpoints and the longest paths.
pub(super) const LEN_MAX: usize = 64 * 1024;

/// How to reach a cluster as a certain client: the cluster's name or id, its endpoints, the paths of
/// CA, certificate and key, and the access token. What is not used is empty. Without a certificate, the
/// place of the key may have the token's file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination([Vec<u8>; 6]);

impl Destination {
    pub(super) fn of(config: &Config) -> Self {
        // The guard may have another working directory.
        let path = |path: Option<&PathBuf>| {
            let absolute = path.and_then(|path| std::path::absolute(path).ok());
            absolute.unwrap_or_default().into_os_string().into_vec()
        };
        let certificate = config.tls.certificate.as_ref();
        Self([
            config.cluster.clone().unwrap_or_default().into_bytes(),
            config.endpoints.join(",").into_bytes(),
            path(config.tls.ca.as_ref()),
            path(certificate.map(|(cert, _)| cert)),
            path(certificate.map(|(_, key)| key).or(config.credential_files.token.as_ref())),
            config.credentials.token.clone(),
        ])
    }

    pub(super) fn config(&self) -> Result<Config, Error> {
        let [cluster, endpoints, ca, cert, key, token] = &self.0;
        let path = |bytes: &[u8]| (!bytes.is_empty()).then(|| OsStr::from_bytes(bytes).into());
        let config = Config::new(&String::from_utf8_lossy(endpoints))?;
        let mut config = config.cluster(String::from_utf8_lossy(cluster));
        (config.tls.ca, config.tls.certificate) = (path(ca), path(cert).zip(path(key)));
        config.credentials.token.clone_from(token);
        config.credential_files.token = path(key).filter(|_| cert.is_empty());
        Ok(config)
    }
}

/// Returns a message. `cluster` is named if the client was not configured with one.
pub(super) fn encode(to: &Destination, cluster: ClusterId, reports: &[LeaseReport]) -> Vec<u8> {
    let (mut message, [name, others @ ..]) = (MAGIC.to_vec(), &to.0);
    let id = cluster.to_string().into_bytes();
    for field in std::iter::once(if name.is_empty() { &id } else { name }).chain(others) {
        message.extend((field.len() as u32).to_le_bytes());
        message.extend(field);
    }
    for report in reports {
        message.extend(report.shard.0.to_le_bytes());
        message.extend(report.lease.0.to_le_bytes());
        message.push(report.secret.is_some().into());
        message.extend(report.secret.iter().flat_map(|secret| secret.0));
    }
    message
}

/// Returns `None` for anything but a message.
pub(super) fn decode(message: &[u8]) -> Option<(Destination, Vec<LeaseReport>)> {
    let rest = &mut message.strip_prefix(MAGIC)?;
    let mut fields: [Vec<u8>; 6] = Default::default();
    for field in &mut fields {
        let len = u32::from_le_bytes(take(rest)?);
        *field = rest.split_off(..len as usize)?.to_vec();
    }
    let mut reports = Vec::new();
    while !rest.is_empty() {
        let shard = ShardId(u32::from_le_bytes(take(rest)?));
        let lease = LeaseId(u64::from_le_bytes(take(rest)?));
        let secret = if take(rest)? == [0] { None } else { Some(Secret(take(rest)?)) };
        reports.push(LeaseReport { shard, lease, secret });
    }
    Some((Destination(fields), reports))
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guard_follows_the_file_of_the_token() {
        let mut config = Config::new("a:1").expect("valid");
        config.credential_files.token = Some("/token".into());
        let guards = Destination::of(&config).config().expect("valid");
        assert_eq!(
            (guards.credential_files.token, guards.tls.certificate),
            (Some("/token".into()), None)
        );
    }

    #[test]
    fn a_message_has_fixed_bytes_and_none_of_its_parts_is_another() {
        let config = Config::new("a:1?cluster=c").expect("valid");
        let ended = LeaseReport { shard: ShardId(2), lease: LeaseId(3), secret: None };
        let reports = [ended, LeaseReport { secret: Some(Secret([7; 16])), ..ended }];
        let message = encode(&Destination::of(&config), ClusterId([1; 16]), &reports);
        let (head, lease) =
            (b"leasehold-guard-1\x01\0\0\0c\x03\0\0\0a:1", b"\x02\0\0\0\x03\0\0\0\0\0\0\0");
        assert_eq!(message, [&head[..], &[0; 16], lease, &[0], lease, &[1], &[7; 16]].concat());
        let (destination, decoded) = decode(&message).expect("it is one");
        assert_eq!(decoded, reports);
        assert_eq!(destination.config().expect("valid").cluster.as_deref(), Some("c"));
        for len in 0..message.len() {
            assert!(decode(&message[..len]).is_none_or(|(_, part)| reports.starts_with(&part)));
        }
    }
}
