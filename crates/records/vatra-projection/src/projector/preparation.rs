//! The parallel stage of projection: all work on a window of entries that does not depend on the store
//! (docs/design/storage.md).
//!
//! Preparation compresses each entry, and decodes, renders and hashes each create. It is speculative: the sequential
//! stage uses a prepared create only if its record turns out to be new, and otherwise decodes the change again.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use vatra_protocol::fork::stray_log;
use vatra_protocol::{CheckedEntry, RecordId};
use vatra_record::view_of_create;
use vatra_schema::Change;
use vatra_schema::change::record_id;
use vatra_schema::view::{Summary, View};

use super::round::Round;
use super::{CHUNK_BYTES, Projector, inject_faults};
use crate::Result;
use crate::crash_marker::CrashMarker;
use crate::entry_codec::pack_entry;
use crate::error::Context;
use crate::expiry::{self, Expiry};
use crate::follow_up::FollowUp;
use crate::views::DecodedEntry;
use crate::views::tombstones::is_active_import;

/// Number of changes, and their size in bytes, after which a window accepts no further entries.
const WINDOW_CHANGES: usize = 1024;
const WINDOW_BYTES: usize = 2 << 20;

/// An entry with the results of the parallel stage.
pub(super) struct PreparedEntry {
    pub(super) decoded: Arc<DecodedEntry>,
    /// The entry's row in the store.
    pub(super) packed: Vec<u8>,
    /// The creates that could be prepared, in order.
    pub(super) creates: Vec<PreparedCreate>,
}

/// The effect that a create has if its record is new.
pub(super) struct PreparedCreate {
    /// The index of the change in its entry.
    pub(super) index: u16,
    pub(super) record: RecordId,
    pub(super) facts: ViewFacts,
    pub(super) view: RenderedView,
    pub(super) follow_up: Option<FollowUp>,
    /// Whether a tombstone could end the record.
    pub(super) is_active_import: bool,
}

/// What the stream rows and indexes need from a view after each change.
pub(super) struct ViewFacts {
    pub(super) summary: Summary,
    pub(super) expiry: Option<Expiry>,
    /// The alert that the record is a part of, if any.
    pub(super) part_of: Option<RecordId>,
    pub(super) needs_recount: bool,
    pub(super) is_newer: bool,
}

impl ViewFacts {
    /// Summarises `view`, as expired if its expiry is at or below `watermark`.
    pub(super) fn of(view: &View, watermark: Expiry) -> ViewFacts {
        let part_of = match view {
            View::Part(part) => Some(part.alert),
            View::Alert(_) | View::Contact(_) => None,
        };

        ViewFacts {
            summary: expiry::summary(view, watermark),
            expiry: Expiry::of(view),
            part_of,
            needs_recount: view.as_alert().is_some_and(|alert| alert.needs_recount),
            is_newer: view.is_newer_than_node(),
        }
    }
}

/// What the events and the digest need from a view, once per chunk.
pub(super) struct RenderedView {
    pub(super) json: Arc<[u8]>,
    pub(super) digest_item: [u8; 32],
}

impl RenderedView {
    pub(super) fn of(view: &View, summary: &Summary) -> RenderedView {
        let bytes = view.canonical_bytes();
        RenderedView {
            digest_item: view.digest_item_of(&bytes),
            json: expiry::with_expired_flag(bytes, summary),
        }
    }
}

impl Round<'_> {
    /// Returns whether `create` takes effect as prepared: its record is new and has no tombstone. Read errors count as
    /// `false`, and are reported when the change is applied without preparation.
    pub(super) fn is_unaffected(&self, create: &PreparedCreate) -> bool {
        let record = create.record;
        let owner = create.facts.summary.owner;
        let has_no_tombstone = || {
            !self.tombstones.contains_key(&(record, owner))
                && self
                    .views
                    .tombstones(&self.snapshot, record, owner)
                    .is_ok_and(|stored| stored.is_empty())
        };
        !self.records.contains_key(&record)
            && matches!(self.snapshot.id(record), Ok(None))
            && (!create.is_active_import || has_no_tombstone())
    }
}

impl Projector {
    /// Prepares a window at the start of `entries`. The result is empty only if `entries` is.
    pub(super) fn prepare(
        &mut self,
        round: &Round<'_>,
        entries: &[Arc<CheckedEntry>],
    ) -> Result<Vec<PreparedEntry>> {
        let mut window = Vec::new();
        let mut changes = 0;
        let mut bytes = 0;
        for checked in entries {
            if changes >= WINDOW_CHANGES || bytes >= WINDOW_BYTES {
                break;
            }

            let header = checked.header();
            let hash = checked.hash();
            changes += usize::from(header.change_count);
            bytes += header.changes_len as usize;

            let origin = self
                .views
                .origins
                .get(&header.log)
                .context("accepted entry belongs to a log without a descriptor")?;
            let stored = if round.batch.strays.contains(&hash) {
                stray_log(header.log, hash)
            } else {
                header.log
            };
            let decoded = Arc::new(DecodedEntry {
                entry: checked.entry().clone(),
                hash,
                stored,
                origin,
            });
            let indexes = self.preparable_changes(round, &decoded);
            window.push((checked, decoded, indexes));
        }

        // A crash in this stage counts against the entry, or makes the next process decode entries sequentially.
        let first = window.iter().find(|(_, _, indexes)| !indexes.is_empty());
        if let Some((_, first, _)) = first.filter(|_| !round.batch.is_just_signed) {
            self.crash_marker.begin(first.hash);
            self.crash_marker.begin_group(window.len());
        }

        let workers = self.workers.for_changes(changes);
        let marker = &*self.crash_marker;
        let watermark = round.watermark;
        let rendered_bytes = AtomicUsize::new(0);
        let prepare = |decoded: &DecodedEntry, index| {
            // A small sealed change may decompress to a large view, so the size of the window does not bound memory.
            if rendered_bytes.load(Ordering::Relaxed) >= CHUNK_BYTES {
                return None;
            }
            // After a panic, the sequential stage repeats the work and suppresses the change.
            let create = catch_unwind(AssertUnwindSafe(|| {
                prepare_create(marker, decoded, index, watermark)
            }))
            .ok()??;
            rendered_bytes.fetch_add(create.view.json.len(), Ordering::Relaxed);
            Some(create)
        };

        let prepared = workers.map(window, |(checked, decoded, indexes)| {
            let creates = workers.map(indexes, |index| prepare(&decoded, index));
            PreparedEntry {
                creates: creates.into_iter().flatten().collect(),
                packed: pack_entry(checked.entry(), checked.compressed_changes()),
                decoded,
            }
        });
        Ok(prepared)
    }

    /// Returns the indexes of the changes that are worth decoding and may be decoded.
    fn preparable_changes(&self, round: &Round<'_>, decoded: &DecodedEntry) -> Vec<u16> {
        let header = &decoded.entry.header;
        if !self.crash_marker.may_decode_in_parallel()
            || self.skip_reason(round, decoded).is_some()
            || self.views.is_excluded(decoded)
            || (decoded.is_sealed() && decoded.key().is_none())
            // The charter may change the views of a member that has left.
            || self.views.origins.charter_if_left(decoded.origin.member).is_some()
        {
            return Vec::new();
        }

        let is_skipped = |index| round.skipped.contains(&(decoded.stored, header.seq, index));
        (0..header.change_count)
            .filter(|index| !round.is_hidden(decoded, *index) && !is_skipped(*index))
            .collect()
    }
}

/// Prepares change `index` of `decoded`. Returns `None` unless it is a valid create that needs no CRDT document.
fn prepare_create(
    marker: &dyn CrashMarker,
    decoded: &DecodedEntry,
    index: u16,
    watermark: Expiry,
) -> Option<PreparedCreate> {
    let change = decoded.change(index).ok()?;
    let Change::Create(create) = &change else {
        return None;
    };
    if create.is_republished() {
        return None;
    }

    inject_faults(marker, &change);
    let record = record_id(decoded.origin.member, create);
    let authored = decoded.authored(index, &change);
    let view = view_of_create(record, authored)?;
    let facts = ViewFacts::of(&view, watermark);
    Some(PreparedCreate {
        index,
        record,
        view: RenderedView::of(&view, &facts.summary),
        facts,
        follow_up: FollowUp::of(record, &change),
        is_active_import: is_active_import(&view),
    })
}
