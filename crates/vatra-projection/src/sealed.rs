//! What a reader derives from sealed entries is sealed on its disk too, under keys that follow from the log key. The store
//! holds no key: after a start the logs are opened again by the member's sealing key.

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

/// Bit of a summary's first byte that no summary has: the other bits are masked.
const MASKED: u8 = 0x80;
/// First byte of a sealed document row; the log whose key seals it follows.
const SEALED_DOCUMENT: u8 = 2;

/// The key of the index row that has this member's wrap of a log.
pub(crate) fn wrap_key(log: LogId) -> Vec<u8> {
    [&b"wrap/"[..], &log.0].concat()
}

/// Whether a row is of a sealed record and was not unmasked.
#[must_use]
pub fn is_masked(row: &StreamRow) -> bool {
    row.summary[0] & MASKED != 0
}

/// A document row as the disk has it.
pub(crate) fn seal_document(log: &SealedLog, row: &[u8]) -> Vec<u8> {
    [&[SEALED_DOCUMENT][..], &log.id().0, &log.seal_row(row)].concat()
}

impl Origins {
    /// Opens the logs that were read here before, as far as these keys do. Gives those that were closed until now.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn reopen(&self, snapshot: &Snapshot, keys: &SealingKeys) -> Result<Vec<LogId>> {
        let mut opened = Vec::new();
        for (log, origin) in self.sealed().into_iter().filter(|(_, origin)| origin.is_closed()) {
            let saved = match snapshot.index(&wrap_key(log)) {
                // It is made anew with the whole store.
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

    /// The members of an audience that cannot open what is stored under one of these names.
    pub fn members_without_key<'l>(
        &self,
        stored: impl IntoIterator<Item = &'l LogId>,
        charter: &Charter,
    ) -> Vec<MemberCode> {
        let keys = stored.into_iter().filter_map(|log| self.key_of(log));
        keys.flat_map(|key| key.readers().without_key(charter)).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Masks the summaries of sealed records in a commit. Every commit with stream rows goes through here.
    pub fn mask(&self, commit: &mut Commit) {
        let is_sealed =
            |row: &&mut StreamRow| Summary::from_bytes(&row.summary).is_some_and(|summary| summary.is_sealed);
        for row in commit.stream.iter_mut().filter(is_sealed) {
            match self.key_of(&row.log) {
                Some(key) => toggle_mask(&key, row),
                // Only damage loses a key that was just used; the row then says nothing.
                None => (row.summary, row.before) = ([MASKED; SUMMARY_BYTES], None),
            }
        }
    }

    /// A stored row with its summaries readable, unless this node lacks the key.
    #[must_use]
    pub fn unmasked(&self, mut row: StreamRow) -> StreamRow {
        if is_masked(&row)
            && let Some(key) = self.key_of(&row.log)
        {
            toggle_mask(&key, &mut row);
        }
        row
    }

    /// A stored document row in clear; `None` if this node lacks the key.
    ///
    /// # Errors
    /// The row is damaged.
    pub fn open_document<'r>(&self, row: &'r [u8]) -> Result<Option<Cow<'r, [u8]>>> {
        let Some(([SEALED_DOCUMENT, log @ ..], sealed)) = row.split_first_chunk::<17>() else {
            return Ok(Some(row.into()));
        };
        self.key_of(&LogId(*log))
            .map(|key| key.open_row(sealed).map(Cow::from).context("failed to decrypt a document row"))
            .transpose()
    }
}

/// Masks or unmasks. A store that was put back uses a position again, so the time is part of the pad's name.
fn toggle_mask(key: &SealedLog, row: &mut StreamRow) {
    let nonce = [row.position.0.to_le_bytes(), row.received.0.to_le_bytes()].concat();
    for (field, summary) in (0_u8..).zip([&mut row.summary].into_iter().chain(&mut row.before)) {
        let mut mask = key.mask(&[&nonce[..], &[field]].concat());
        mask[0] |= MASKED;
        summary.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
    }
}
