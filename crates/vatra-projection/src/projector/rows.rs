//! Conversion of a finished round into the rows of its commit.

use std::sync::Arc;

use vatra_model::{Head, Position, codec};
use vatra_replica::LogRow;
use vatra_seal::ContentKey;
use vatra_store::MetaKey;

use super::round::Round;
use super::{CHUNK_DOCUMENT_BYTES_MAX, ProjectedChunk, Projector};
use crate::Result;
use crate::expiry;
use crate::incarnations::{self, IncarnationInfo};
use crate::near_limit;
use crate::pending;
use crate::rows::{IncarnationRow, STATE};
use crate::sealed::seal_document;
use crate::strays::fork_row;
use crate::views::{DocumentRow, FLAG_EDITED, FLAG_PENDING};

/// Number of entries by which a log must grow before its row is rewritten.
///
/// At startup, the true height is recovered from the entries. Most commits therefore write one table fewer.
const LOG_ROW_INTERVAL: u64 = 256;

impl Projector {
    /// Adds the record, index, log and meta rows to the round's commit.
    pub(super) fn finish(&self, mut round: Round<'_>) -> Result<ProjectedChunk> {
        let mut document_bytes = 0;
        for (record, mut state) in std::mem::take(&mut round.records) {
            let has_pending = state.is_changed && state.has_pending_after_commit(&round, record)?;
            let is_sealed = state
                .record
                .as_ref()
                .is_some_and(|record| record.audience().is_some());
            let key = is_sealed
                .then(|| self.key_at(&round, state.id.latest))
                .flatten();
            let out = &mut round.out;
            let waiting = std::mem::take(&mut state.pending_updates);
            out.commit.index.extend(
                waiting
                    .into_iter()
                    .map(|(key, row)| (key, row.map(|_| Vec::new()))),
            );

            if state.is_edited {
                state.id.flags[0] |= FLAG_EDITED;
                let loaded = state
                    .record
                    .as_ref()
                    .expect("edited record should be loaded");
                near_limit::update(&round.snapshot, &mut out.commit, loaded);

                let mut row = DocumentRow::encode(state.digest_item, loaded);
                if document_bytes + row.len() > CHUNK_DOCUMENT_BYTES_MAX
                    || (is_sealed && key.is_none())
                {
                    row = DocumentRow::without_record(state.digest_item);
                } else if let Some(key) = &key {
                    row = seal_document(key, &row);
                }

                document_bytes += row.len();
                out.commit.documents.push((record, row));
            }

            if state.is_changed {
                state.id.flags[0] &= !FLAG_PENDING;
                state.id.flags[0] |= if has_pending { FLAG_PENDING } else { 0 };
                out.commit.ids.push((record, state.id));
            }
        }

        let out = &mut round.out;
        let quarantined = out
            .quarantined
            .iter()
            .filter_map(|change| self.quarantine.row(change));
        out.commit
            .index
            .extend(quarantined.map(|(key, row)| (key, Some(row))));

        let backlog = out.backlog.iter();
        let backlog = backlog.map(|((record, dependency), is_pending)| {
            (
                pending::backlog_key(*record, *dependency),
                is_pending.then(Vec::new),
            )
        });
        out.commit.index.extend(backlog);
        out.usage = crate::usage::account(&round.snapshot, &self.views.origins, &mut out.commit)?;
        out.state.digest = round.digest.0;

        if out.next_entry < round.batch.entries.len() {
            // Log heights are written with the last chunk. Until then, the entries look like entries beyond a gap,
            // which can only be found if their log has a row.
            for (log, row) in &round.batch.logs {
                if round.snapshot.log_row(*log)?.is_none() {
                    let row = LogRow {
                        descriptor: row.descriptor.clone(),
                        head: Head::EMPTY,
                    };
                    out.commit.logs.push((*log, codec::encode(&row)));
                }
            }
        } else {
            for (log, row) in &round.batch.logs {
                let written = match self.heights.get(log) {
                    Some(height) => Some(*height),
                    None => round
                        .snapshot
                        .log_row(*log)?
                        .map(|row| written_height(&row))
                        .transpose()?,
                };
                if written
                    .is_none_or(|height| row.head.height >= height.saturating_add(LOG_ROW_INTERVAL))
                {
                    out.commit.logs.push((*log, codec::encode(row)));
                    out.heights.push((*log, row.head.height));
                } else {
                    out.heights.extend(written.map(|height| (*log, height)));
                }
            }

            out.commit
                .index
                .extend(round.batch.forks.iter().map(fork_row));
        }

        // Write the charter with the first chunk, because the entries were validated against it.
        if let Some(charter) = &round.batch.charter {
            out.commit.meta.push((MetaKey::CHARTER, charter.clone()));
        }

        out.commit.meta.extend(
            out.erasure_ledger
                .as_ref()
                .map(|ledger| (crate::rows::ERASURE_LEDGER, ledger.encode())),
        );

        let progress = out.deletion_progress.as_ref();
        out.commit
            .meta
            .extend(progress.map(|progress| (crate::rows::DELETION_PROGRESS, progress.encode())));

        if let Some((incarnation, opened, cause)) = round.batch.incarnation {
            let row = IncarnationRow {
                number: incarnation,
                opened,
                boot: self.incarnation.boot,
            };
            out.commit
                .meta
                .push((MetaKey::INCARNATION, codec::encode(&row)));

            let info = IncarnationInfo {
                number: incarnation,
                opened,
                reason: Some(incarnations::describe_reason(cause).to_owned()),
            };
            incarnations::append(
                &mut out.commit,
                incarnations::read(&self.views.reader)?,
                info,
            );
        }

        out.commit.meta.push((STATE, codec::encode(&out.state)));

        // A record that is already expired when emitted needs no later notice, so persist the watermark.
        if out
            .list_updates
            .iter()
            .any(|(_, _, summary)| summary.is_expired)
        {
            expiry::save_watermark(&mut out.commit, round.watermark);
        }

        self.views.origins.mask(&mut out.commit);
        Ok(round.out)
    }

    /// Returns the content key of the sealed change at `position`.
    ///
    /// Returns `None` if a replaced sealing key can unwrap that key, because the record may contain newer changes.
    fn key_at(&self, round: &Round<'_>, position: Position) -> Option<Arc<ContentKey>> {
        let fresh = &round.out.commit.stream;
        let id = match fresh.binary_search_by_key(&position, |row| row.position) {
            Ok(index) => fresh[index].key,
            Err(_) => round.snapshot.stream_row(position).ok()??.key,
        };
        let key = self.views.origins.keys.get(id?)?;
        let is_current = key
            .readers()
            .keys()
            .all(|public| self.unsealing.current_keys.contains(public));
        is_current.then_some(key)
    }
}

/// Returns the log height recorded in a stored log row.
fn written_height(row: &[u8]) -> Result<u64> {
    Ok(codec::decode::<LogRow>(row, "a log row")?.head.height)
}
