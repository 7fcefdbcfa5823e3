//! Application of the site's quarantine rules, and selection of the entries that a new rule keeps
//! (docs/design/trust.md).
//!
//! The site decides which origins are in quarantine, and the projection withholds their entries.

use std::collections::{BTreeMap, BTreeSet};

use vatra_projection::views::{Views, event_type};
use vatra_protocol::erasure::Pruned;
use vatra_protocol::limits::CHANGE_SEEN_MAX;
use vatra_protocol::quarantine::{KeptEntries, QuarantineRules, QuarantinedOrigin};
use vatra_protocol::{LogId, Position, SeqRange, WallMs};
use vatra_record::ends;
use vatra_replica::{Batch, LogRow};
use vatra_schema::view::View;
use vatra_schema::{Change, SectionId};
use vatra_store::{PAGE_ROWS_MAX, ReadError};

use crate::pruning::Pruning;
use crate::{CoreError, NodeCore, cutoff};

impl NodeCore {
    /// Replaces the quarantine rules. They apply to every entry that is stored from now on, and to the stored ones in the
    /// background. A rule that includes this node is ignored.
    pub fn set_quarantine(&mut self, rules: QuarantineRules) {
        self.backlog.site_rules = rules;
        self.stage_quarantine(&[]);
        let _retried_later = self.save_quarantine();
    }

    /// Extends the rules to the keys that `batch` reveals, so that not even the first entry of a later key takes effect.
    pub(crate) fn follow_later_keys(&mut self, batch: &Batch) {
        if self.backlog.site_rules.is_empty() {
            return;
        }

        let origins = &self.views().origins;
        let has_new_log = batch.logs.iter().any(|(log, _)| origins.get(log).is_none());
        if has_new_log || batch.charter.is_some() {
            self.stage_quarantine(&batch.logs);
        }
    }

    /// Derives the rules that this node applies from those of the site. `arriving` are logs that may not be stored yet.
    fn stage_quarantine(&mut self, arriving: &[(LogId, LogRow)]) {
        let origins = &self.views().origins;
        let trust = self.replica.trust();
        let mut rules = origins.extend_to_later_keys(&self.backlog.site_rules, trust, arriving);

        rules
            .0
            .retain(|origin, _| !origin.includes(self.me.member, self.me.key));
        self.backlog.quarantine = Some(rules);
    }

    /// Returns whether some records do not reflect the quarantine rules or the charter's cutoffs yet.
    #[must_use]
    pub fn is_retracting(&self) -> bool {
        self.backlog.quarantine.is_some() || self.projector.is_retracting()
    }

    /// Returns the entries of `origin` that this node has stored. A quarantine that starts now keeps them.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn stored_entries(&self, origin: QuarantinedOrigin) -> Result<KeptEntries, CoreError> {
        let views = self.views();
        let mut kept = Vec::new();
        for log in views.origins.logs_of(origin) {
            let stored = cutoff::stored_ranges(
                &views.reader,
                log,
                self.replica.head(&log),
                &Pruned::default(),
            )?;
            for range in stored.ranges() {
                kept.push((
                    log,
                    SeqRange::new(range.first.0, range.last.0.saturating_add(1)),
                ));
            }
        }
        Ok(KeptEntries::from_iter(kept))
    }

    /// Orders an ending among `changes` after every edit of the quarantined co-writers of `view`.
    ///
    /// Otherwise an edit that this site withholds would dispute the ending at all other members.
    pub(crate) fn overrule_withheld_edits(&self, view: &View, changes: &mut [Change]) {
        let View::Alert(alert) = view else { return };

        for change in changes {
            if let Change::Edit(edit) = change
                && edit.section == SectionId::Core
                && alert.writers.len() > 1
                && ends(&edit.ops)
            {
                let mut seen = BTreeMap::from_iter(edit.seen.actors.drain(..));
                for actor in self.views().origins.quarantined_actors(&alert.writers) {
                    if seen.len() < CHANGE_SEEN_MAX {
                        // The maximum depth also covers the edits that this node has not received.
                        seen.insert(actor, u32::MAX);
                    }
                }
                edit.seen.actors.extend(seen);
            }
        }
    }

    /// Stores the rules if they have changed, and starts to apply them.
    pub(crate) fn save_quarantine(&mut self) -> Result<(), CoreError> {
        let Some(rules) = self.backlog.quarantine.clone() else {
            return Ok(());
        };

        if let Some(change) = self.projector.change_quarantine(rules)? {
            self.commit_rows(&change.commit)?;
            self.projector.after_quarantine_change(change);
            // A scan in progress would not know that it lacks the withheld edits.
            self.backlog.pruning = Pruning::default();

            // The records are about to change without a new entry, which peers would report as divergence.
            self.replica.withdraw_digest();
            self.backlog.recovery.is_digest_current = false;
        }

        self.backlog.quarantine = None;
        Ok(())
    }

    /// Returns whether any origin is in quarantine, in which case this node's records may differ from those of its peers.
    pub(crate) fn has_quarantine(&self) -> bool {
        self.views()
            .origins
            .quarantine()
            .is_some_and(|rules| !rules.0.is_empty())
    }
}

/// Returns the height of each log of `origin` before the first entry that first took effect on this node at `since` or later.
///
/// The local time of arrival decides, because a hostile origin chooses its own timestamps. Scans the whole stream.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn heights_at(
    views: &Views,
    origin: QuarantinedOrigin,
    since: WallMs,
) -> Result<BTreeMap<LogId, u64>, ReadError> {
    let snapshot = views.reader.snapshot()?;
    let logs = BTreeSet::from_iter(views.origins.logs_of(origin));
    let mut seen = BTreeSet::new();
    let mut earlier: BTreeMap<LogId, u64> = BTreeMap::new();
    let mut later: BTreeMap<LogId, u64> = BTreeMap::new();

    let mut after = Some(Position(0));
    while let Some(position) = after {
        let page = snapshot.stream_after(position, PAGE_ROWS_MAX)?;
        after = page.last.filter(|_| page.has_more);

        for row in &page.rows {
            if row.is_notice() || event_type(row.kind).is_some_and(|kind| kind.is_retraction()) {
                continue;
            }

            // A release repeats the events of the entries that it restores.
            if !logs.contains(&row.log) || !seen.insert((row.log, row.seq)) {
                continue;
            }

            if row.received < since {
                let height = earlier.entry(row.log).or_default();
                *height = row.seq.0.saturating_add(1).max(*height);
            } else {
                let first = later.entry(row.log).or_insert(u64::MAX);
                *first = row.seq.0.min(*first);
            }
        }
    }

    // Entries can take effect out of order, and the height must not include one that took effect too late.
    for (log, height) in &mut earlier {
        *height = later.get(log).copied().unwrap_or(u64::MAX).min(*height);
    }
    Ok(earlier)
}
