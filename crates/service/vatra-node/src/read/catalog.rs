//! The owner of the node's read path, which creates readers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use vatra_api_types::ServiceError;
use vatra_core::{StreamPoint, laxer_versions_of};
use vatra_protocol::{Audience, LogId, Position, RecordId, WallMs};
use vatra_runtime::audit::{Disclosure, Reads, is_restricted};
use vatra_runtime::caller::Caller;
use vatra_runtime::errors::read_store;
use vatra_runtime::threads::driver::{DriverHandle, UnscopedRecords};
use vatra_schema::enums::Tlp;
use vatra_schema::view::{Summary, View};
use vatra_store::{PAGE_ROWS_MAX, StreamRow};
use vatra_stream::{EventProvider, Frontier, Hub, HubConfig, HubStats, Origin, PositionSet};

use super::audience_totals::Contributions;
use super::blocklist_index::BlocklistIndex;
use super::budget_watch::BudgetWatch;
use super::event_provider::NodeEvents;
use super::imported_alerts::ImportIndex;
use super::reader::RecordReader;
use super::request::Request;
use super::visible_records::VisibleRecords;
use crate::cap_sender;
use crate::context::Context;

/// The records of this node. Only `read` can reach them through its fields.
pub(crate) struct Catalog {
    pub(super) context: Arc<Context>,
    pub(super) unscoped: Arc<UnscopedRecords>,
    pub(super) hub: Hub,
    /// The hub's source of events.
    events: Arc<NodeEvents>,
    pub(crate) blocklists: Arc<BlocklistIndex>,
    pub(crate) budgets: Arc<BudgetWatch>,
    pub(super) imports: ImportIndex,
    pub(super) contributions: Mutex<Contributions>,
}

impl Catalog {
    /// Starts the event hub on the current Tokio runtime.
    pub(crate) fn start(
        context: Arc<Context>,
        driver: &DriverHandle,
        unscoped: UnscopedRecords,
    ) -> Catalog {
        let node_sender = context.cap_node_sender.clone();
        cap_sender::save(&context.config().dir, node_sender, &unscoped.served);

        let unscoped = Arc::new(unscoped);
        let events = Arc::new(NodeEvents::new(&context, driver, &unscoped));
        let origin = Origin {
            member: context.member,
            node: context.key,
        };
        let limits = HubConfig {
            subscribers_max: context.config().limits.subscribers,
            ..context.config().hub
        };
        let hub = Hub::start(events.clone(), origin, limits);
        let blocklists = Arc::new(BlocklistIndex::new(context.clone(), unscoped.clone()));

        Catalog {
            budgets: Arc::new(BudgetWatch::new(blocklists.clone())),
            blocklists,
            context,
            unscoped,
            hub,
            events,
            imports: ImportIndex::default(),
            contributions: Mutex::default(),
        }
    }

    /// Returns a reader of the records that `caller` may see.
    pub(crate) fn reader(self: &Arc<Self>, caller: &Caller) -> RecordReader {
        RecordReader {
            catalog: self.clone(),
            caller: caller.clone(),
            request: Request::default(),
        }
    }

    /// Returns a reader that is cleared for every label, for decisions that must consider all of the member's records.
    /// What it reads must not be returned to a client.
    pub(crate) fn fully_cleared_reader(self: &Arc<Self>) -> RecordReader {
        self.reader(&Caller::unrestricted("node"))
    }

    /// Records a correction of the clock that no commit or read has revealed yet.
    pub(crate) fn observe_clock(&self) {
        let node = Caller::unrestricted("node");
        let records = VisibleRecords::new(&self.unscoped, &node);

        // Taking the lock applies the correction. No record is read.
        drop(records.current_listing());
    }

    /// Returns the summary of a record regardless of clearance, to authorise a write or audit a refusal.
    pub(crate) fn unchecked_summary(&self, record: RecordId) -> Option<Summary> {
        self.unscoped
            .listing
            .read()
            .get(record)
            .map(|row| row.summary)
    }

    /// Returns whether this member has left a tombstone for `record`, regardless of clearance.
    pub(crate) async fn has_own_tombstone(
        self: &Arc<Self>,
        record: RecordId,
    ) -> Result<bool, ServiceError> {
        let member = self.context.member;
        self.fully_cleared_reader()
            .read_unaudited(move |records| {
                let snapshot = records.snapshot()?;
                let tombstones = records.views.tombstones(&snapshot, record, member)?;
                Ok(!tombstones.is_empty())
            })
            .await
    }

    /// Returns whether a record once had a less restrictive label, regardless of clearance.
    pub(crate) fn unchecked_was_raised(&self, record: RecordId) -> bool {
        let listing = self.unscoped.listing.read();
        listing
            .get(record)
            .is_some_and(|row| row.lowest_tlp < row.summary.tlp)
    }

    /// Returns the time of arrival of each wanted record of an exercise that was created after `cursor`, regardless of clearance, and
    /// advances `cursor`. Does not read from the disk.
    pub(crate) fn unchecked_arrivals(
        &self,
        cursor: &mut Position,
        is_wanted: impl Fn(&Summary) -> bool,
    ) -> Vec<(RecordId, WallMs)> {
        let mut arrivals = Vec::new();
        for row in self.unscoped.listing.read().oldest_first(Some(*cursor)) {
            *cursor = row.created;
            if !row.summary.is_exercise {
                continue;
            }

            // The row describes the latest change, so prefer the creation event while it is cached.
            let cached = self.unscoped.recent.after(Position(row.created.0 - 1), 1);
            let creation = cached.iter().flatten().next();
            let summary = creation.and_then(|event| event.summary);
            if is_wanted(&summary.unwrap_or(row.summary)) {
                let at = creation.map_or(row.latest_at, |event| event.received_at);
                arrivals.push((row.record, at));
            }
        }

        arrivals
    }

    /// Returns the label and the audience of a record regardless of clearance, to authorise and audit a
    /// readdress.
    pub(crate) async fn unchecked_addressing(
        &self,
        record: RecordId,
    ) -> Result<Option<(Tlp, Option<Audience>)>, ServiceError> {
        let views = self.unscoped.views.clone();

        read_store(move || {
            let view = views.view(&views.reader.snapshot()?, record)?;
            Ok(view.map(|view| (view.summary().tlp, view.audience().cloned())))
        })
        .await
    }

    /// Returns the originals and copies of `alert` that have a lower label, which whoever sees `alert` also sees.
    pub(crate) async fn unchecked_laxer_versions(
        &self,
        alert: RecordId,
    ) -> Result<Vec<RecordId>, ServiceError> {
        let views = self.unscoped.views.clone();

        read_store(move || {
            let snapshot = views.reader.snapshot()?;
            let Some(View::Alert(alert)) = views.view(&snapshot, alert)? else {
                return Ok(Vec::new());
            };

            let versions = laxer_versions_of(&views, &snapshot, &alert)?;
            Ok(versions.iter().map(|version| version.id).collect())
        })
        .await
    }

    /// Returns why the search index is unusable, if it is.
    pub(crate) fn search_problem(&self) -> Option<String> {
        self.unscoped.search.problem()
    }

    pub(crate) fn view_load_count(&self) -> u64 {
        self.unscoped.views.load_count()
    }

    pub(crate) fn stream_stats(&self) -> HubStats {
        self.hub.stats()
    }

    pub(crate) fn subscribers_max(&self) -> usize {
        self.hub.subscribers_max()
    }

    pub(crate) fn set_subscribers_max(&self, max: usize) {
        self.hub.set_subscribers_max(max);
    }

    /// Ends all event streams.
    pub(crate) fn close_streams(&self) {
        self.hub.close();
    }

    /// Returns the point of the stream just before the events that were stored at `since` or later.
    pub(crate) async fn point_before(&self, since: WallMs) -> Result<StreamPoint, ServiceError> {
        let end = self.context.stream_point().await?;
        let is_later = move |row: &StreamRow| row.received >= since;
        self.rewind(end, is_later).await
    }

    /// Moves `point` back to the last event for which `is_later` returns `false`.
    pub(crate) async fn rewind(
        &self,
        point: StreamPoint,
        is_later: impl Fn(&StreamRow) -> bool + Send + 'static,
    ) -> Result<StreamPoint, ServiceError> {
        let store = self.unscoped.views.reader.clone();

        read_store(move || {
            let snapshot = store.snapshot()?;
            let mut point = point.clone();

            loop {
                let end = Position(point.position.0 + 1);
                let rows = snapshot.stream_before(Some(end), PAGE_ROWS_MAX)?.rows;
                if !rows.first().is_some_and(&is_later) {
                    return Ok(point);
                }

                for row in rows.iter().take_while(|row| is_later(row)) {
                    point.position = Position(row.position.0 - 1);

                    // A notice refers to an old entry, and the later entries of that log must not be repeated.
                    if !row.is_notice()
                        && let Some(height) = point.heights.get_mut(&row.log)
                    {
                        *height = row.seq.0.min(*height);
                    }
                }
            }
        })
        .await
    }

    /// Returns those of `positions` that a subscriber with `frontier` does not need. This reads the whole stream's rows.
    pub(crate) async fn covered(
        &self,
        positions: PositionSet,
        frontier: Frontier,
    ) -> Result<PositionSet, ServiceError> {
        let events = self.events.clone();
        let end = self.context.last_position();

        read_store(move || {
            let mut needed = PositionSet::default();
            for (first, last) in events.undelivered_ranges(&frontier, end)? {
                needed.insert(first..=last);
            }

            let mut covered = PositionSet::default();
            for position in (1..=end.0).map(Position) {
                if positions.contains(position) && !needed.contains(position) {
                    covered.insert(position..=position);
                }
            }
            Ok(covered)
        })
        .await
    }

    /// Audits the export of every restricted record, in a snapshot of the store.
    pub(crate) fn audit_snapshot(&self, caller: &Caller) {
        self.audit_export(caller, "writeSnapshot", &self.restricted_records());
    }

    /// Audits the export of the restricted records that have a change within the `ranges` of sequence numbers.
    pub(crate) async fn audit_bundle(
        self: &Arc<Self>,
        caller: &Caller,
        ranges: BTreeMap<LogId, Range<u64>>,
    ) -> Result<(), ServiceError> {
        let catalog = self.clone();
        let records = read_store(move || catalog.restricted_records_in(&ranges)).await?;

        self.audit_export(caller, "exportBundle", &records);
        Ok(())
    }

    fn audit_export(&self, caller: &Caller, action: &'static str, records: &[RecordId]) {
        self.context.audit().record_reads(Reads {
            caller,
            disclosure: Disclosure::Export,
            action,
            records,
        });
    }

    fn restricted_records(&self) -> Vec<RecordId> {
        let listing = self.unscoped.listing.read();
        listing
            .all()
            .filter(|row| is_restricted(row.summary.tlp))
            .map(|row| row.record)
            .collect()
    }

    fn restricted_records_in(
        &self,
        ranges: &BTreeMap<LogId, Range<u64>>,
    ) -> anyhow::Result<Vec<RecordId>> {
        let mut remaining = BTreeSet::from_iter(self.restricted_records());
        let snapshot = self.unscoped.views.reader.snapshot()?;
        let mut records = Vec::new();
        let mut after = Position(0);

        while !remaining.is_empty() {
            let rows = snapshot.stream_after(after, PAGE_ROWS_MAX)?.rows;
            let Some(last) = rows.last() else { break };
            after = last.position;

            for row in &rows {
                let is_exported = ranges
                    .get(&row.log)
                    .is_some_and(|range| range.contains(&row.seq.0));
                if is_exported && remaining.remove(&row.record) {
                    records.push(row.record);
                }
            }
        }

        Ok(records)
    }
}
