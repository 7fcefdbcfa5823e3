//! Attachment content, stored in fixed-size chunks as [parts](crate::part) of its alert (docs/design/merging.md).
//!
//! The core of an alert lists each file that a writer has uploaded, from which the ids of the parts are derived. That list only
//! grows, so that erasure and pruning also find the content of a removed attachment.

use hex::FromHex as _;
use vatra_protocol::ids::{MemberCode, RecordId};

use crate::change::{Create, Initiator, Op, RecordKind, Value};
use crate::part::{PartName, part_id};
use crate::view::AlertView;

/// Name of the set in which an alert lists its files.
pub const FILES: &str = "files";
/// Name of the field in which a part holds its chunk, in base64.
pub const CONTENT: &str = "content";
/// Maximum size of a file in bytes.
pub const FILE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Size of every chunk but the last, in bytes. Its base64 encoding fits in one sealed change.
pub const CHUNK_BYTES: usize = 45 * 1024;
/// Maximum number of files that one member uploads to an alert, including those that it has removed.
pub const FILES_MAX: usize = 32;
/// Maximum number of files per member in a view. The nodes of a member can exceed [`FILES_MAX`] with concurrent uploads.
pub const FILES_LISTED_MAX: usize = 4 * FILES_MAX;

/// A file that a member has uploaded to an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredFile {
    /// Member that created the file's parts.
    pub owner: MemberCode,
    /// SHA-256 hash of the content.
    pub sha256: [u8; 32],
    /// Size of the content in bytes, from 1 to [`FILE_BYTES_MAX`].
    pub size: usize,
}

impl StoredFile {
    /// Returns the file's key in the set [`FILES`].
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}:{}:{}", self.owner, hex::encode(self.sha256), self.size)
    }

    /// Parses a key. Returns `None` unless it is in canonical form and the size is within bounds.
    #[must_use]
    pub fn from_key(key: &str) -> Option<StoredFile> {
        let (owner, rest) = key.split_once(':')?;
        let (sha256, size) = rest.split_once(':')?;
        let file = StoredFile {
            owner: owner.parse().ok()?,
            sha256: <[u8; 32]>::from_hex(sha256).ok()?,
            size: size.parse().ok()?,
        };
        ((1..=FILE_BYTES_MAX).contains(&file.size) && file.key() == key).then_some(file)
    }

    /// Returns the record ids of the file's parts, in the order of their chunks.
    pub fn part_ids(self, alert: &AlertView) -> impl Iterator<Item = RecordId> {
        self.part_names(alert.id)
            .map(move |name| part_id(name, &alert.writers, self.owner, alert.audience.clone()))
    }

    /// Returns the creates of the file's parts, given its `chunks` in base64.
    pub fn part_creates(
        self,
        alert: &AlertView,
        chunks: Vec<String>,
    ) -> impl Iterator<Item = Create> {
        self.part_names(alert.id)
            .zip(chunks)
            .map(|(name, chunk)| Create {
                kind: RecordKind::Part,
                writers: alert.writers.clone(),
                id_seed: name.id_seed(),
                ops: vec![Op::Set {
                    field: CONTENT.to_owned(),
                    value: Value::Text(chunk),
                }],
                initiator: Initiator::Person,
                audience: alert.audience.clone(),
            })
    }

    fn part_names(self, alert: RecordId) -> impl Iterator<Item = PartName> {
        let numbers = (1..=u16::MAX).take(self.size.div_ceil(CHUNK_BYTES));
        numbers.map(move |number| PartName {
            alert,
            file: Some(self.sha256),
            number,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn key_round_trips_and_parts_cover_the_file(sha256: [u8; 32], size in 1..=FILE_BYTES_MAX) {
            let file = StoredFile {
                owner: "UA".parse().unwrap(),
                sha256,
                size,
            };
            prop_assert_eq!(StoredFile::from_key(&file.key()), Some(file));

            let last = file.part_names(RecordId([1; 16])).last().unwrap();
            prop_assert_eq!(PartName::from_id_seed(&last.id_seed()), Some(last));
            prop_assert!(usize::from(last.number) * CHUNK_BYTES - size < CHUNK_BYTES);
        }
    }

    #[test]
    fn empty_oversized_and_noncanonical_keys_are_rejected() {
        let hash = "ab".repeat(32);
        for key in [
            format!("UA:{hash}:0"),
            format!("UA:{hash}:16777217"),
            format!("UA:{hash}:07"),
            "UA:ab:7".to_owned(),
        ] {
            assert_eq!(StoredFile::from_key(&key), None, "{key}");
        }
    }
}
