//! Encryption at rest for data derived from sealed entries.
//!
//! Documents and stream summaries of sealed records are encrypted with keys derived from the content key. The store
//! contains no plaintext key (see [`crate::key_ring`]).

use std::borrow::Cow;
use std::collections::BTreeSet;

use vatra_protocol::charter::Charter;
use vatra_protocol::limits::SUMMARY_BYTES;
use vatra_protocol::{KeyId, MemberCode};
use vatra_schema::view::Summary;
use vatra_seal::ContentKey;
use vatra_store::{Commit, StreamRow};

use crate::error::{Context, Result};
use crate::origins::Origins;

/// Flag in a summary's first byte that marks the remaining bits as masked. A plaintext summary never sets it.
const MASKED: u8 = 0x80;
/// First byte of a sealed document row. The ID of the key that encrypts the row follows.
const SEALED_DOCUMENT: u8 = 2;

/// Returns whether `row` belongs to a sealed record and is still masked.
#[must_use]
pub fn is_masked(row: &StreamRow) -> bool {
    row.summary[0] & MASKED != 0
}

/// Encrypts a document row for storage.
pub(crate) fn seal_document(key: &ContentKey, row: &[u8]) -> Vec<u8> {
    [
        &[SEALED_DOCUMENT][..],
        &key.reference().id.0,
        &key.seal_row(row),
    ]
    .concat()
}

/// Returns the ID of the key that encrypts a stored document row, or `None` if the row is plaintext.
pub(crate) fn document_key(row: &[u8]) -> Option<KeyId> {
    let id = row.strip_prefix(&[SEALED_DOCUMENT])?.first_chunk()?;
    Some(KeyId(*id))
}

impl Origins {
    /// Returns the audience members that cannot unwrap at least one of the content keys `ids`.
    pub fn members_without_key(
        &self,
        ids: impl IntoIterator<Item = KeyId>,
        charter: &Charter,
    ) -> Vec<MemberCode> {
        let keys = BTreeSet::from_iter(ids)
            .into_iter()
            .filter_map(|id| self.keys.get(id));
        keys.flat_map(|key| key.readers().without_key(charter))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    /// Masks the summaries of sealed records in `commit`. Must be called on every commit that has stream rows.
    pub fn mask(&self, commit: &mut Commit) {
        let is_sealed = |row: &&mut StreamRow| {
            Summary::from_bytes(&row.summary).is_some_and(|summary| summary.is_sealed)
        };
        for row in commit.stream.iter_mut().filter(is_sealed) {
            match row.key.and_then(|id| self.keys.get(id)) {
                Some(key) => mask_row(&key, row),
                // A key that was just used can only be missing because of corruption. Blank the summary rather than
                // leak it.
                None => {
                    row.summary = [MASKED; SUMMARY_BYTES];
                    row.before = None;
                }
            }
        }
    }

    /// Returns `row` with its summaries unmasked, or unchanged if this node does not have the key.
    #[must_use]
    pub fn unmasked(&self, mut row: StreamRow) -> StreamRow {
        if is_masked(&row)
            && let Some(key) = row.key.and_then(|id| self.keys.get(id))
        {
            unmask_row(&key, &mut row);
        }
        row
    }

    /// Returns the plaintext of a stored document row, or `None` if this node does not have the key.
    ///
    /// # Errors
    /// Fails if the row is corrupt.
    pub fn open_document<'r>(&self, row: &'r [u8]) -> Result<Option<Cow<'r, [u8]>>> {
        let Some(([SEALED_DOCUMENT, id @ ..], sealed)) = row.split_first_chunk::<17>() else {
            return Ok(Some(row.into()));
        };
        self.keys
            .get(KeyId(*id))
            .map(|key| {
                key.open_row(sealed)
                    .map(Cow::from)
                    .context("failed to decrypt a document row")
            })
            .transpose()
    }
}

/// Masks the summaries of `row` under a synthetic nonce, which is a MAC of them.
///
/// The position and the time of arrival are not unique: a rollback or a rebuild can give both to another summary.
fn mask_row(key: &ContentKey, row: &mut StreamRow) {
    let mut label = [&b"nonce"[..], &place_of(row), &row.summary].concat();
    label.extend(row.before.iter().flatten());

    row.nonce = key.mask(&label).first_chunk().copied();
    toggle_mask(key, row);
}

fn unmask_row(key: &ContentKey, row: &mut StreamRow) {
    toggle_mask(key, row);
    row.nonce = None;
}

/// Encodes the position of `row` and its time of arrival.
fn place_of(row: &StreamRow) -> Vec<u8> {
    [row.position.0.to_le_bytes(), row.received.0.to_le_bytes()].concat()
}

/// Masks or unmasks the summaries of `row` by XOR with a keystream.
fn toggle_mask(key: &ContentKey, row: &mut StreamRow) {
    let mut label = place_of(row);
    label.extend(row.nonce.iter().flatten());

    for (field, summary) in (0_u8..).zip([&mut row.summary].into_iter().chain(&mut row.before)) {
        let mut mask = key.mask(&[&label[..], &[field]].concat());

        // A plaintext summary never has this bit, so the XOR sets it when masking and clears it when unmasking.
        mask[0] |= MASKED;
        for (byte, mask) in summary.iter_mut().zip(mask) {
            *byte ^= mask;
        }
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::{LogId, Position, RecordId, Seq, WallMs};
    use vatra_seal::Readers;

    use super::*;

    #[test]
    fn rollback_does_not_repeat_keystream_for_other_summaries() {
        let audience = vec!["UA".parse().unwrap()].try_into().unwrap();
        let readers = Readers::with_keys(&audience, |_| None);
        let key = ContentKey::derive(&[1; 32], LogId([2; 16]), Seq(1), readers);

        // The rows differ only in their summaries, as if the store and the clock had been rolled back between them.
        let mut keystreams = BTreeSet::new();
        for (summary, before) in [(1, 1), (1, 2), (2, 1)] {
            let plain = StreamRow {
                position: Position(7),
                log: key.log(),
                seq: Seq(2),
                change_index: 0,
                record: RecordId([3; 16]),
                kind: 1,
                summary: [summary; SUMMARY_BYTES],
                received: WallMs(8),
                before: Some([before; SUMMARY_BYTES]),
                key: Some(key.reference().id),
                nonce: None,
            };

            let mut row = plain;
            mask_row(&key, &mut row);
            assert!(is_masked(&row));
            assert!(keystreams.insert(row.summary.map(|byte| byte ^ summary)));
            assert!(keystreams.insert(row.before.unwrap().map(|byte| byte ^ before)));

            unmask_row(&key, &mut row);
            assert_eq!(row, plain);
        }
    }
}
