//! Conversion of a finished round into the rows of its commit.

use std::sync::Arc;

use vatra_protocol::{Head, KeyId, LogId, codec};
use vatra_replica::LogRow;
use vatra_seal::ContentKey;
use vatra_store::{MetaKey, Snapshot};

use super::record_state::RecordState;
use super::round::Round;
use super::{CHUNK_DOCUMENT_BYTES_MAX, ProjectedChunk, Projector};
use crate::Result;
use crate::expiry;
use crate::incarnations::{self, IncarnationInfo};
use crate::near_limit;
use crate::newer;
use crate::pending;
use crate::rows::{DELETION_PROGRESS, ERASURE_LEDGER, IncarnationRow, STATE};
use crate::strays::{LOCAL_PINS, fork_row};
use crate::views::{EditedRecord, FLAG_EDITED, FLAG_PENDING};

/// Number of entries by which a log must grow before its row is rewritten.
///
/// At startup, the true height is recovered from the entries. Most commits therefore write one table fewer.
const LOG_ROW_INTERVAL: u64 = 256;

impl Projector {
    /// Adds the record, index, log and meta rows to the round's commit.
    pub(super) fn finish(&self, mut round: Round<'_>) -> Result<ProjectedChunk> {
        self.add_record_rows(&mut round)?;
        self.add_index_rows(&mut round.out);

        let out = &mut round.out;
        out.usage = crate::usage::account(&round.snapshot, &self.views.origins, &mut out.commit)?;
        out.state.digest = round.digest.0;

        if out.next_entry < round.batch.entries.len() {
            add_new_log_rows(&mut round)?;
        } else {
            self.add_log_rows(&mut round)?;
        }
        self.add_meta_rows(&mut round)?;

        // A record that is already expired when emitted needs no later notice, so persist the watermark.
        let out = &mut round.out;
        let mut updates = out.list_updates.iter();
        if updates.any(|(_, _, summary)| summary.is_expired) {
            expiry::save_watermark(&mut out.commit, round.watermark);
        }

        self.views.origins.mask(&mut out.commit);
        Ok(round.out)
    }

    /// Adds the ID row, the document and the rows of the pending changes of each record that the round touched.
    fn add_record_rows(&self, round: &mut Round<'_>) -> Result<()> {
        let mut document_bytes = 0;
        for (record, mut state) in std::mem::take(&mut round.records) {
            state.render(round);
            let has_pending = state.is_changed && state.has_pending_after_commit(round, record)?;
            let key = self.document_key(round, &state);

            let commit = &mut round.out.commit;
            for (key, row) in std::mem::take(&mut state.pending_updates) {
                commit.index.push((key, row.map(|_| Vec::new())));
            }

            match state.is_newer {
                Some(true) => newer::insert(commit, newer::record_key(record)),
                // A new record has no row, which saves a read for most alerts.
                Some(false) if state.fresh.is_none() => {
                    newer::remove(&round.snapshot, commit, newer::record_key(record));
                }
                Some(false) | None => {}
            }

            if state.is_edited {
                state.id.flags[0] |= FLAG_EDITED;
                let edited = EditedRecord {
                    digest_item: state.digest_item,
                    record: state.record.expect("edited record should be loaded"),
                    saved: state.saved,
                };
                near_limit::update(&round.snapshot, commit, &edited.record);

                let bytes_max = CHUNK_DOCUMENT_BYTES_MAX - document_bytes;
                document_bytes += self.views.save_edited(
                    &round.snapshot,
                    commit,
                    edited,
                    key.as_deref(),
                    bytes_max,
                )?;
            }

            if state.is_changed {
                state.id.flags[0] &= !FLAG_PENDING;
                if has_pending {
                    state.id.flags[0] |= FLAG_PENDING;
                }
                commit.ids.push((record, state.id));
            }
        }

        Ok(())
    }

    /// Adds the index rows of the suppressed changes and of the backlog.
    fn add_index_rows(&self, out: &mut ProjectedChunk) {
        for change in &out.suppressed {
            if let Some((key, row)) = self.suppressions.row(change) {
                out.commit.index.push((key, Some(row)));
            }
        }

        for ((record, dependency), is_pending) in &out.backlog {
            let key = pending::backlog_key(*record, *dependency);
            out.commit.index.push((key, is_pending.then(Vec::new)));
        }
    }

    /// Adds the log and fork rows of the batch. They belong to its last chunk.
    fn add_log_rows(&self, round: &mut Round<'_>) -> Result<()> {
        let out = &mut round.out;
        for (log, row) in &round.batch.logs {
            // A later charter can make a gap of a cutoff valid, so the stored head must not skip one.
            let mut row = row.clone();
            let first_gap = self
                .views
                .origins
                .end_of(log)
                .and_then(|end| end.gaps().next());
            if first_gap.is_some_and(|gap| row.head.height > gap.from) {
                row.head = Head::EMPTY;
            }

            let written = match self.heights.get(log) {
                Some(height) => Some(*height),
                None => written_height(&round.snapshot, *log)?,
            };

            match written {
                Some(height) if row.head.height < height.saturating_add(LOG_ROW_INTERVAL) => {
                    out.heights.push((*log, height));
                }
                _ => {
                    out.commit.logs.push((*log, codec::encode(&row)));
                    out.heights.push((*log, row.head.height));
                }
            }
        }

        let forks = round.batch.forks.iter().map(fork_row);
        out.commit.index.extend(forks);
        Ok(())
    }

    /// Adds the charter, the erasure state, the incarnation and the projector's own state.
    fn add_meta_rows(&self, round: &mut Round<'_>) -> Result<()> {
        let out = &mut round.out;
        let commit = &mut out.commit;

        // Write the charter with the first chunk, because the entries were validated against it.
        if let Some(charter) = &round.batch.charter {
            commit.meta.push((MetaKey::CHARTER, charter.clone()));

            let pins = codec::encode(&round.batch.local_pins);
            commit.meta.push((LOCAL_PINS, pins));
        }
        if let Some(ledger) = &out.erasure_ledger {
            commit.meta.push((ERASURE_LEDGER, ledger.encode()));
        }
        if let Some(progress) = &out.deletion_progress {
            commit.meta.push((DELETION_PROGRESS, progress.encode()));
        }

        if let Some((number, opened, reason)) = round.batch.incarnation {
            let row = IncarnationRow {
                number,
                opened,
                boot: self.incarnation.boot,
            };
            commit
                .meta
                .push((MetaKey::INCARNATION, codec::encode(&row)));

            let info = IncarnationInfo {
                number,
                opened,
                reason: Some(incarnations::describe_reason(reason).to_owned()),
            };
            let earlier = incarnations::read(&self.views.reader)?;
            incarnations::append(commit, earlier, info);
        }

        commit.meta.push((STATE, codec::encode(&out.state)));
        Ok(())
    }

    /// Returns the content key with which to encrypt the document of a sealed record.
    ///
    /// That is the key of its stored segments if possible, because another one requires rewriting them all. Otherwise,
    /// it is the key of its latest change.
    fn document_key(&self, round: &Round<'_>, state: &RecordState) -> Option<Arc<ContentKey>> {
        let record = state.record.as_ref()?;
        record.audience()?;

        if let Some(saved) = &state.saved
            && let Some(key) = saved.key.and_then(|id| self.current_key(id))
            && record.extends(&saved.record)
        {
            return Some(key);
        }

        let fresh = &round.out.commit.stream;
        let latest = match fresh.binary_search_by_key(&state.id.latest, |row| row.position) {
            Ok(index) => fresh[index],
            Err(_) => round.snapshot.stream_row(state.id.latest).ok()??,
        };
        self.current_key(latest.key?)
    }

    /// Returns a content key, unless a replaced sealing key can unwrap it. It must then not protect newer changes.
    fn current_key(&self, id: KeyId) -> Option<Arc<ContentKey>> {
        let key = self.views.origins.keys.get(id)?;
        self.unsealing.is_current(&key).then_some(key)
    }
}

/// Adds an empty row for each log of the batch that has no row yet.
///
/// Log heights are written with the last chunk. Until then, the entries look like entries beyond a gap, which can only
/// be found if their log has a row.
fn add_new_log_rows(round: &mut Round<'_>) -> Result<()> {
    for (log, row) in &round.batch.logs {
        if round.snapshot.log_row(*log)?.is_none() {
            let row = LogRow {
                descriptor: row.descriptor.clone(),
                head: Head::EMPTY,
            };
            round.out.commit.logs.push((*log, codec::encode(&row)));
        }
    }
    Ok(())
}

/// Returns the height recorded in the stored row of `log`, if it has one.
fn written_height(snapshot: &Snapshot, log: LogId) -> Result<Option<u64>> {
    let Some(row) = snapshot.log_row(log)? else {
        return Ok(None);
    };
    let row: LogRow = codec::decode(&row, "a log row")?;
    Ok(Some(row.head.height))
}
