//! Local quarantine of an origin: its new changes are stored and applied, but withheld from readers (ADR 0076).
//!
//! The site decides which origins are in quarantine. The core records the stream position at which each rule took
//! effect on this node, and re-emits the withheld events when the origin is released.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use vatra_model::quarantine::{QuarantineRule, QuarantinedOrigin};
use vatra_model::view::Summary;
use vatra_model::{LogId, Position, RecordId, codec};
use vatra_projection::views::{Views, event_type};
use vatra_replica::Now;
use vatra_store::{ReadError, Snapshot, StreamRow};
use vatra_stream::EventType;

use crate::reemit::ReemitBatch;
use crate::{CoreError, NodeCore};

/// Prefix of the index rows that store the applied rules. The rule's origin and generation follow.
const PREFIX: &[u8] = b"withheld/";
/// Maximum number of stored rules that are read at startup.
const STORED_RULES_MAX: usize = 4_096;
/// Maximum number of stream rows that one step of a release examines.
const RELEASE_ROWS_MAX: usize = 512;

/// A quarantine rule as this node applies it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AppliedRule {
    /// The origin whose records are withheld.
    pub origin: QuarantinedOrigin,
    rule: QuarantineRule,
    /// The first stream position that the rule applies to. Readers may already have received earlier ones.
    from: Position,
    /// Once the origin is released: the position up to which events have been re-emitted, and the last one to examine.
    release: Option<(Position, Position)>,
}

impl AppliedRule {
    fn key(&self) -> Vec<u8> {
        [
            PREFIX,
            &codec::encode_serde(&(self.origin, self.rule.generation)),
        ]
        .concat()
    }

    /// Returns whether the origin wrote the change of `row` during the quarantine.
    fn covers(&self, views: &Views, snapshot: &Snapshot, row: &StreamRow) -> bool {
        row.position >= self.from
            && match views.origins.get(&row.log) {
                Some(writer) => {
                    self.origin.includes(writer.member, writer.node)
                        && self
                            .rule
                            .heights
                            .get(&row.log)
                            .is_none_or(|height| row.seq.0 >= *height)
                }
                // A stray is new whatever its sequence number, because the origin can fork its log anywhere.
                None => views.entry(snapshot, row.log, row.seq).is_ok_and(|stray| {
                    self.origin.includes(stray.origin.member, stray.origin.node)
                }),
            }
    }

    /// Returns whether the origin created `record` during the quarantine.
    ///
    /// An erased or pruned record has no rows but its retraction, which names its create. `latest` is the position of
    /// that row, or 0 if it is not known.
    fn withholds_record(
        &self,
        views: &Views,
        snapshot: &Snapshot,
        record: RecordId,
        latest: Position,
    ) -> Result<bool, ReadError> {
        let created = snapshot
            .id(record)?
            .map(|id| id.created)
            .filter(|created| *created > Position(0))
            .unwrap_or(latest);
        Ok(created >= self.from
            && snapshot
                .stream_row(created)?
                .is_some_and(|row| self.covers(views, snapshot, &row)))
    }

    fn withholds_event(
        &self,
        views: &Views,
        snapshot: &Snapshot,
        row: &StreamRow,
    ) -> Result<bool, ReadError> {
        Ok(
            self.withholds_record(views, snapshot, row.record, row.position)?
                || (self.covers(views, snapshot, row)
                    && !restricts_record(&views.origins.unmasked(*row))),
        )
    }
}

/// Returns whether `row` ends its record or raises its label. Readers that have the record must learn of that.
fn restricts_record(row: &StreamRow) -> bool {
    let summaries = row
        .before
        .as_ref()
        .and_then(Summary::from_bytes)
        .zip(Summary::from_bytes(&row.summary));
    event_type(row.kind).is_some_and(EventType::is_retraction)
        || summaries.is_some_and(|(before, after)| {
            after.tlp > before.tlp
                || (after.status.is_terminal() && !before.status.is_terminal())
                || (after.is_expired && !before.is_expired)
        })
}

/// The active rules, shared with the readers of the store.
#[derive(Debug, Default)]
pub struct OriginFilter(RwLock<Arc<[AppliedRule]>>);

impl OriginFilter {
    /// Returns the rules that are in effect.
    pub fn rules(&self) -> Arc<[AppliedRule]> {
        self.0.read().clone()
    }

    /// Returns the index in [`OriginFilter::rules`] of a rule that hides `record`, if a quarantined origin created it.
    ///
    /// `latest` is the position of the record's latest event. It may be 0 if removed records are of no interest.
    pub fn rule_for(
        &self,
        views: &Views,
        snapshot: &Snapshot,
        record: RecordId,
        latest: Position,
    ) -> Result<Option<usize>, ReadError> {
        for (index, rule) in self.rules().iter().enumerate() {
            if rule.withholds_record(views, snapshot, record, latest)? {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Returns whether the event of `row` must not be delivered.
    pub fn withholds(
        &self,
        views: &Views,
        snapshot: &Snapshot,
        row: &StreamRow,
    ) -> Result<bool, ReadError> {
        for rule in self.rules().iter() {
            if rule.withholds_event(views, snapshot, row)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The core's quarantine state.
#[derive(Default)]
pub(crate) struct OriginQuarantine {
    pub(crate) filter: Arc<OriginFilter>,
    /// The rules of released origins whose events have not all been re-emitted.
    releases: Vec<AppliedRule>,
    /// Whether the rules in the store are out of date.
    is_unsaved: bool,
}

impl OriginQuarantine {
    pub(crate) fn has_work(&self) -> bool {
        self.is_unsaved || !self.releases.is_empty()
    }

    /// Lowers the `heights` of a portable cursor so that they cover no withheld entry. A subscriber that moves to
    /// another node then receives those events there, whatever that node knows of the quarantine.
    pub(crate) fn exclude_withheld(&self, views: &Views, heights: &mut BTreeMap<LogId, u64>) {
        for applied in self.filter.rules().iter().chain(&self.releases) {
            for (log, height) in heights.iter_mut() {
                if views
                    .origins
                    .get(log)
                    .is_some_and(|writer| applied.origin.includes(writer.member, writer.node))
                {
                    *height = applied
                        .rule
                        .heights
                        .get(log)
                        .copied()
                        .unwrap_or(0)
                        .min(*height);
                }
            }
        }
    }
}

impl NodeCore {
    /// Returns the filter that tells readers which records and events are withheld.
    pub fn origin_filter(&self) -> &Arc<OriginFilter> {
        &self.backlog.origin_quarantine.filter
    }

    /// Loads the applied rules at startup, and reconciles them with the site's `rules`.
    pub fn restore_quarantined(
        &mut self,
        rules: BTreeMap<QuarantinedOrigin, QuarantineRule>,
    ) -> Result<(), CoreError> {
        let rows = self
            .views()
            .reader
            .snapshot()?
            .index_with_prefix(PREFIX, None, STORED_RULES_MAX)?
            .rows;
        let stored = rows
            .iter()
            .map(|(_, row)| codec::decode_serde::<AppliedRule>(row, "a quarantine rule"));
        let (active, releases): (Vec<_>, Vec<_>) = stored
            .collect::<Result<Vec<_>, _>>()?
            .into_iter()
            .partition(|applied| applied.release.is_none());
        let filter = Arc::new(OriginFilter(RwLock::new(active.into())));
        self.backlog.origin_quarantine = OriginQuarantine {
            filter,
            releases,
            is_unsaved: false,
        };

        // A rule that the store lacks is older than the store, which has been rebuilt or restored.
        self.replace_rules(rules, Position(1));
        Ok(())
    }

    /// Applies the site's `rules` from the next stream position on, even if the store is read-only. Returns whether
    /// they may differ from the previous ones.
    pub fn set_quarantined(
        &mut self,
        mut rules: BTreeMap<QuarantinedOrigin, QuarantineRule>,
    ) -> bool {
        // This node may have delivered more than the node that made the rule. An erasure removes a record's position,
        // so only the heights can then show that its retraction must pass.
        for (log, head) in &self.replica.frontier().0 {
            let Some(writer) = self.views().origins.get(log) else {
                continue;
            };
            for (_, rule) in rules
                .iter_mut()
                .filter(|(origin, _)| origin.includes(writer.member, writer.node))
            {
                let height = rule.heights.entry(*log).or_default();
                *height = head.height.max(*height);
            }
        }

        self.replace_rules(rules, self.disk.next_position());
        self.backlog.origin_quarantine.is_unsaved
    }

    fn replace_rules(
        &mut self,
        mut rules: BTreeMap<QuarantinedOrigin, QuarantineRule>,
        from: Position,
    ) {
        let last = self.last_position();
        let state = &mut self.backlog.origin_quarantine;
        let mut active = Vec::new();
        for applied in state.filter.rules().iter().cloned() {
            // If an origin is still in quarantine, keep its earlier rule, so that nothing is released by accident.
            if rules.remove(&applied.origin).is_some() {
                active.push(applied);
            } else {
                state.releases.push(AppliedRule {
                    release: Some((Position(applied.from.0 - 1), last)),
                    ..applied
                });
                state.is_unsaved = true;
            }
        }

        state.is_unsaved |= !rules.is_empty();
        active.extend(rules.into_iter().map(|(origin, rule)| AppliedRule {
            origin,
            rule,
            from,
            release: None,
        }));
        *state.filter.0.write() = active.into();
    }

    /// Saves the rules if they have changed, or re-emits the next events of a released origin.
    pub(crate) fn continue_release(&mut self, now: Now) -> Result<(), CoreError> {
        let state = &self.backlog.origin_quarantine;
        let mut batch = ReemitBatch::default();
        if state.is_unsaved {
            let row = |applied: &AppliedRule| (applied.key(), Some(codec::encode_serde(applied)));
            batch.commit.index.extend(
                state
                    .releases
                    .iter()
                    .chain(state.filter.rules().iter())
                    .map(row),
            );
            self.commit_reemit_batch(batch)?;
            self.backlog.origin_quarantine.is_unsaved = false;
            return Ok(());
        }

        let Some((released, (mut at, last))) = state
            .releases
            .first()
            .and_then(|rule| Some((rule, rule.release?)))
        else {
            return Ok(());
        };

        let views = self.views();
        let snapshot = self.views().reader.snapshot()?;
        let page = snapshot.stream_after(at, RELEASE_ROWS_MAX)?;
        for row in page.rows.iter().take_while(|row| row.position <= last) {
            if released.withholds_event(views, &snapshot, row)?
                && !state.filter.withholds(views, &snapshot, row)?
                && !views.is_revoked(&snapshot, row).unwrap_or(false)
            {
                // A notice is not a change, so it does not extend the record's history.
                self.reemit_event(now, &snapshot, row.position, StreamRow::NOTICE, &mut batch);
            }

            at = row.position;
            if batch.is_full() {
                break;
            }
        }

        if !batch.is_full() {
            at = page.last.filter(|_| page.has_more).unwrap_or(last);
        }

        let remaining = (at < last).then(|| AppliedRule {
            release: Some((at, last)),
            ..released.clone()
        });

        // Progress without events is not worth a commit: repeating it after a crash has no effect.
        if remaining.is_none() || !batch.commit.stream.is_empty() {
            batch
                .commit
                .index
                .push((released.key(), remaining.as_ref().map(codec::encode_serde)));
            self.commit_reemit_batch(batch)?;
        }

        self.backlog
            .origin_quarantine
            .releases
            .splice(..1, remaining);
        Ok(())
    }
}
