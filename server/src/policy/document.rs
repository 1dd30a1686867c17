//! A policy as the log, backups and the data directory store it: a format version (1 byte), and the rkyv
//! archive of `Policy`.

use leasehold_protocol::codec;

use crate::identity::Edition;
use crate::tls::RevokedBy;

const VERSION: u8 = 1;

/// One edition of the access policy. The default stands for the time before the first.
#[derive(
    rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Debug, Default, PartialEq, Eq,
)]
pub(super) struct Policy {
    pub(super) edition: u64,
    /// The upload that the edition came from, by which a repeated request is recognised.
    pub(super) upload: u64,
    /// The identity that applied the edition.
    pub(super) author: String,
    /// When the edition was applied, in Unix milliseconds.
    pub(super) applied_ms: u64,
    /// The text of a permissions file.
    pub(super) permissions: String,
    /// The revoked certificates of all editions.
    pub(super) revoked: Vec<RevokedBy>,
    /// The hashes of the access tokens and of the rights that only earlier editions had.
    pub(super) withdrawn: Vec<[u8; 32]>,
    /// The identities that only earlier editions had, each with the earliest `certificates-since`
    /// with which it may return.
    pub(super) removed_identities: Vec<(String, i64)>,
}

impl Policy {
    pub(super) const fn id(&self) -> Edition {
        Edition { number: self.edition, upload: self.upload }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        codec::encode_into(self, &mut bytes);
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        match bytes {
            [VERSION, archive @ ..] => codec::decode(archive).map_err(|error| error.to_string()),
            [version, ..] => Err(format!("it has format {version}; this release reads {VERSION}")),
            [] => Err("it is empty".to_owned()),
        }
    }

    pub(super) fn revoked_certificates(&self) -> usize {
        self.revoked.iter().map(|ca| ca.serials.len()).sum()
    }
}
