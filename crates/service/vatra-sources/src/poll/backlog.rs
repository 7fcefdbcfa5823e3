//! The messages of a CAP feed that a rate limit has held back, and the new ones that overtake them.
//!
//! A backlog is read oldest first, because the outcome of a chain of messages can depend on their order. A new message goes
//! first if no message of the backlog can belong to its chain: it references nothing, or only messages that went first too.
//! Only its download reveals that, so a message that must wait is kept in memory until its turn.

use std::collections::{BTreeMap, BTreeSet};

use vatra_formats::import::cap::Lineage;
use vatra_protocol::WallMs;

use super::{ATTEMPTS_MAX, BATCH_BYTES_MAX};
use crate::document::Document;
use crate::index::Entry;

/// Age in milliseconds up to which an entry still counts as new when a backlog forms.
const NEW_AGE_MS_MAX: u64 = 3_600_000;

pub(crate) struct Backlog {
    /// Entries with an earlier date belong to the backlog.
    new_from: WallMs,
    /// So do these: the undated ones that were listed when it formed, and the new ones that must wait.
    entries: BTreeSet<u64>,
    /// The downloads of the latter, by their entry and its version.
    held: BTreeMap<(u64, u64), Document>,
    /// The external IDs of the messages that went first, unless one that must wait references them.
    overtakers: BTreeSet<String>,
}

impl Backlog {
    /// Starts a backlog of the entries that are `listed` at `now`.
    pub(super) fn new(listed: &[Entry], now: WallMs) -> Backlog {
        let undated = listed.iter().filter(|entry| entry.time.is_none());
        Backlog {
            new_from: WallMs(now.0.saturating_sub(NEW_AGE_MS_MAX)),
            entries: undated.map(|entry| entry.id).collect(),
            held: BTreeMap::new(),
            overtakers: BTreeSet::new(),
        }
    }

    /// Returns whether `entry` is downloaded before the backlog. One that keeps failing must not use up every poll.
    pub(super) fn yields_to(&self, entry: &Entry, attempts: u32) -> bool {
        attempts < u32::from(ATTEMPTS_MAX)
            && !self.entries.contains(&entry.id)
            && entry.time.is_none_or(|time| time >= self.new_from)
    }

    /// Returns the `document` of a new `entry` if it may be applied now. Otherwise, adds it to the backlog.
    pub(super) fn admit(&mut self, entry: &Entry, document: Document) -> Option<Document> {
        let mut own = BTreeSet::new();
        let mut known = BTreeSet::new();
        for lineage in document.items.iter().filter_map(Lineage::of_imported) {
            // The ID of each further warning in a message has a suffix after a comma.
            let applied = lineage.applied_ids();
            own.extend(applied.filter_map(|id| Some(id.split(',').next()?.to_owned())));
            known.extend(lineage.ids());
        }

        let references = &known - &own;
        if references.is_subset(&self.overtakers) {
            self.overtakers.extend(own);
            return Some(document);
        }

        // Later messages of these chains must not overtake this one.
        self.overtakers.retain(|id| !references.contains(id));
        self.entries.insert(entry.id);

        let held_bytes: usize = self.held.values().map(|it| it.size_bytes).sum();
        if held_bytes < BATCH_BYTES_MAX {
            self.held.insert((entry.id, entry.version), document);
        }
        None
    }

    /// Removes and returns the download of `entry`, if it was kept.
    pub(super) fn take(&mut self, entry: &Entry) -> Option<Document> {
        self.held.remove(&(entry.id, entry.version))
    }
}
