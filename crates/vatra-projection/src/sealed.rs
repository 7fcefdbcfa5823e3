//! Encryption at rest for data derived from sealed entries.
//!
//! Documents and stream summaries of sealed records are encrypted with keys derived from the log key. The store
//! contains no plaintext key: after a restart, the log keys are unwrapped again with the member's sealing key.

use std::borrow::Cow;
use std::collections::BTreeSet;

use vatra_model::charter::Charter;
use vatra_model::fork::stray_log;
use vatra_model::limits::STRAYS_MAX;
use vatra_model::view::{SUMMARY_BYTES, Summary};
use vatra_model::{LogId, MemberCode};
use vatra_seal::{SealedLog, SealingKeys};
use vatra_store::{Commit, PageLimits, ReadError, Snapshot, StreamRow};

use crate::error::{Context, Result};
use crate::origins::Origins;

/// Flag in a summary's first byte that marks the remaining bits as masked. A plaintext summary never sets it.
const MASKED: u8 = 0x80;
/// First byte of a sealed document row. The ID of the log whose key encrypts the row follows.
const SEALED_DOCUMENT: u8 = 2;

/// Returns the index key of this member's wrapped key for `log`.
pub(crate) fn wrap_key(log: LogId) -> Vec<u8> {
    [&b"wrap/"[..], &log.0].concat()
}

/// Returns whether `row` belongs to a sealed record and is still masked.
#[must_use]
pub fn is_masked(row: &StreamRow) -> bool {
    row.summary[0] & MASKED != 0
}

/// Encrypts a document row for storage.
pub(crate) fn seal_document(log: &SealedLog, row: &[u8]) -> Vec<u8> {
    [&[SEALED_DOCUMENT][..], &log.id().0, &log.seal_row(row)].concat()
}

impl Origins {
    /// Unwraps the stored keys of sealed logs with `keys`. Returns the logs that were closed and are now open.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn reopen(&self, snapshot: &Snapshot, keys: &SealingKeys) -> Result<Vec<LogId>> {
        let mut opened = Vec::new();
        for (log, origin) in self.sealed().into_iter().filter(|(_, origin)| origin.is_closed()) {
            let saved = match snapshot.index(&wrap_key(log)) {
                // A corrupt wrapped key is only restored by rebuilding the store.
                Err(ReadError::Corrupt(_)) => None,
                saved => saved?,
            };
            let Some(key) = saved.and_then(|saved| SealedLog::load(keys, origin.descriptor.realm, log, &saved)) else {
                continue;
            };
            for stray in snapshot.strays(log, PageLimits::rows(STRAYS_MAX))?.rows {
                self.add_sealed_stray(stray_log(log, stray.hash), log);
            }
            origin.set_key(key);
            opened.push(log);
        }
        Ok(opened)
    }

    /// Returns the audience members that cannot decrypt the entries under at least one of the storage IDs in `stored`.
    pub fn members_without_key<'l>(
        &self,
        stored: impl IntoIterator<Item = &'l LogId>,
        charter: &Charter,
    ) -> Vec<MemberCode> {
        let keys = stored.into_iter().filter_map(|log| self.key_of(log));
        keys.flat_map(|key| key.readers().without_key(charter)).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Masks the summaries of sealed records in `commit`. Must be called on every commit that has stream rows.
    pub fn mask(&self, commit: &mut Commit) {
        let is_sealed =
            |row: &&mut StreamRow| Summary::from_bytes(&row.summary).is_some_and(|summary| summary.is_sealed);
        for row in commit.stream.iter_mut().filter(is_sealed) {
            match self.key_of(&row.log) {
                Some(key) => toggle_mask(&key, row),
                // A key that was just used can only be missing because of corruption. Blank the summary rather than
                // leak it.
                None => (row.summary, row.before) = ([MASKED; SUMMARY_BYTES], None),
            }
        }
    }

    /// Returns `row` with its summaries unmasked, or unchanged if this node does not have the key.
    #[must_use]
    pub fn unmasked(&self, mut row: StreamRow) -> StreamRow {
        if is_masked(&row)
            && let Some(key) = self.key_of(&row.log)
        {
            toggle_mask(&key, &mut row);
        }
        row
    }

    /// Returns the plaintext of a stored document row, or `None` if this node does not have the key.
    ///
    /// # Errors
    /// Fails if the row is corrupt.
    pub fn open_document<'r>(&self, row: &'r [u8]) -> Result<Option<Cow<'r, [u8]>>> {
        let Some(([SEALED_DOCUMENT, log @ ..], sealed)) = row.split_first_chunk::<17>() else {
            return Ok(Some(row.into()));
        };
        self.key_of(&LogId(*log))
            .map(|key| key.open_row(sealed).map(Cow::from).context("failed to decrypt a document row"))
            .transpose()
    }
}

/// Masks or unmasks the summaries of `row` by XOR with a keystream.
///
/// A restored store reuses positions, so the keystream also depends on the receive time.
fn toggle_mask(key: &SealedLog, row: &mut StreamRow) {
    let nonce = [row.position.0.to_le_bytes(), row.received.0.to_le_bytes()].concat();
    for (field, summary) in (0_u8..).zip([&mut row.summary].into_iter().chain(&mut row.before)) {
        let mut mask = key.mask(&[&nonce[..], &[field]].concat());
        mask[0] |= MASKED;
        summary.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
    }
}
