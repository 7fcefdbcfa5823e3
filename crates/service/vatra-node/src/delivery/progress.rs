//! The only writer of saved progress in the site's state.
//!
//! A task gets a [`ProgressWriter`] for its own [`kind`] of consumer, so it cannot replace its state with that of another
//! kind. Operators' commands change the progress together with the generation, through [`Connectors::update`].

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::Arc;

use parking_lot::Mutex;
use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_core::StreamPoint;
use vatra_protocol::WallMs;
use vatra_runtime::clock::wall;
use vatra_sinks::{PagerReport, Report};
use vatra_site::{
    CURSOR_BYTES_MAX, REPORT_BYTES_MAX, SUBSCRIPTIONS_MAX, StreamPosition, Subscription, Version,
};
use vatra_stream::{Cursor, Parked, PositionSet, SavedProgress, Start};

use super::bookmark::{Bookmark, Handover, SharedHistory, State};
use super::checkpoints::{SiblingStores, settle};
use super::connectors::{Connectors, successor};
use super::passed::PassedPoint;
use super::portable_cursors::PortableCursors;
use super::visits::frontier;
use crate::context::Context;
use crate::read::Catalog;
use crate::sink_trust::Kind;

/// Number of generations by which a release puts this node ahead. A sibling that is cut off too adds one whenever a consumer
/// moves to it, and must not win.
const RELEASE_LEAD: u64 = 1_000;
/// Maximum size of the report of a pager, in bytes. One message of the site's log must hold 16 of them with their settings.
const PAGER_REPORT_BYTES_MAX: usize = 24 * 1024;

/// The kinds of consumer that save progress in the site's state. An audit sink has a local file instead.
pub(crate) mod kind {
    pub(crate) enum Subscriber {}
    pub(crate) enum RecordSink {}
    pub(crate) enum Pager {}
    pub(crate) enum Source {}
}

/// The saved progress of all named subscriptions, sinks and sources, as this node's store interprets it.
pub(crate) struct ProgressStore {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    connectors: Arc<Connectors>,
    /// Its lock also keeps concurrent acknowledgements from overwriting each other.
    cursors: Mutex<PortableCursors>,
}

/// Saves the progress of one generation of a consumer of the [`kind`] `K`. A write for a past generation has no effect.
pub(crate) struct ProgressWriter<K> {
    store: Arc<ProgressStore>,
    name: String,
    generation: u64,
    kind: PhantomData<K>,
}

/// What a record sink has done so far.
pub(super) struct SinkProgress {
    pub(super) report: Report,
    /// The positions that are done, or `None` if the latest stream has completed none.
    pub(super) done: Option<PositionSet>,
    /// See [`Observation::stores`](super::checkpoints::Observation::stores).
    pub(super) stores: Option<SiblingStores>,
    /// The new progress beyond the parked records, if there is any.
    pub(super) passed: Option<PassedPoint>,
}

impl ProgressStore {
    pub(super) fn new(
        context: &Arc<Context>,
        catalog: &Arc<Catalog>,
        connectors: &Arc<Connectors>,
    ) -> ProgressStore {
        ProgressStore {
            context: context.clone(),
            catalog: catalog.clone(),
            connectors: connectors.clone(),
            cursors: Mutex::default(),
        }
    }

    pub(crate) fn writer<K>(self: &Arc<Self>, name: &str, generation: u64) -> ProgressWriter<K> {
        ProgressWriter {
            store: self.clone(),
            name: name.to_owned(),
            generation,
            kind: PhantomData,
        }
    }

    /// Returns whether `place` was recorded in this store. Does not read from disk.
    pub(super) fn is_local(&self, place: &StreamPosition) -> bool {
        let saved = place.cursor.parse::<SavedProgress>();
        saved.is_ok_and(|saved| saved.cursor.store == self.context.store_id)
    }

    /// Returns the progress in `place`, if it refers to the history that this store has.
    pub(super) fn usable_progress(&self, place: &StreamPosition) -> Option<SavedProgress> {
        let saved: SavedProgress = place.cursor.parse().ok()?;
        self.catalog.check_cursor(&saved.cursor).ok()?;
        Some(saved)
    }

    /// Returns the point at which a subscription resumes on this node. If neither of its cursors is usable, the stream
    /// reports the loss and starts again.
    pub(super) fn start_at(&self, subscription: &Subscription) -> Start {
        let place = &subscription.place;
        match Bookmark::of(subscription).start_beyond_portable() {
            Some(start) if self.usable_progress(place).is_none() => start,
            _ => place
                .cursor
                .parse()
                .map_or_else(Start::InvalidCursor, Start::Saved),
        }
    }

    /// Returns the local cursor of a subscriber that comes from a sibling with the `portable` one, if it has been here
    /// before. Removes that visit from `handover`.
    pub(super) async fn resume_visit(
        &self,
        portable: &str,
        handover: &mut Handover,
    ) -> Option<String> {
        // A sibling may not know of the quarantine, and may send what this node has retracted.
        if self.has_quarantine() {
            handover.visits.clear();
        }

        let (earlier, floor) = handover.visits.take(self.context.store_id)?;
        self.catalog.check_cursor(&earlier.cursor).ok()?;

        let everything = PositionSet::up_to(self.context.last_position());
        let elsewhere = frontier(portable, handover.expired_to)?;
        let mut done = self.catalog.covered(everything, elsewhere).await.ok()?;
        done.merge(&self.catalog.covered(earlier.done, floor).await.ok()?);

        let bytes_max = CURSOR_BYTES_MAX.saturating_sub(portable.len());
        Some(self.progress_of(done).encode(bytes_max))
    }

    fn has_quarantine(&self) -> bool {
        let site = self.context.site();
        site.read(|state| !state.quarantined().is_empty())
    }

    /// Returns the progress of a consumer that has completed the positions `done` of this store.
    fn progress_of(&self, done: PositionSet) -> SavedProgress {
        let cursor = self.catalog.cursor(done.prefix_end());
        SavedProgress { cursor, done }
    }

    /// Makes the site continue each sink and subscription from this node's progress once its nodes meet.
    ///
    /// The siblings may never learn of a quarantine that has begun and ended here. They would then not send what this node
    /// has retracted and not yet restored.
    pub(crate) fn overrule_siblings(&self) {
        let site = self.context.site();
        for (name, known) in site.read(|state| state.subscriptions.clone()) {
            let inspection = self.connectors.inspect(&name, &known);
            if known.paused.is_some() {
                continue;
            }

            // Any change by an operator has a later generation, and still wins.
            let based_on = known.version.generation;
            let version = Version::after(based_on.saturating_add(RELEASE_LEAD), WallMs(0));
            let mut new = successor(Some(&known), version, &known.place);

            match (inspection.kind, inspection.trusted()) {
                (Kind::RecordSink, Some(opened)) if inspection.hold.is_none() => {
                    let authority = self.connectors.authority();
                    authority.authenticate(&name, &mut new, opened);
                }
                // A client that follows a sibling has received no retractions from this node.
                (Kind::Subscription, _) if self.is_local(&known.place) => {}
                _ => continue,
            }

            site.put_locally(&name, based_on, Box::new(new));
        }
    }
}

impl ProgressWriter<kind::Subscriber> {
    /// Adds the positions `done` of this store to the progress, while the stream ends at `end`.
    ///
    /// `cursor` is that of the acknowledged item. `hidden_by` has the fingerprints of the conditions that only the
    /// acknowledging connection has.
    pub(super) fn acknowledge(
        &self,
        cursor: Cursor,
        done: PositionSet,
        end: StreamPoint,
        hidden_by: &BTreeSet<u64>,
    ) -> Result<(), ServiceError> {
        self.advance(Some(done), end, |known, _, bookmark| {
            bookmark.set_state(State::Subscriber);
            bookmark.handover.is_acknowledged = true;
            if let Some(copy_cursor) = &mut bookmark.handover.copy_cursor {
                *copy_cursor = Cursor::bare(cursor.store, cursor.position).to_string();
            }
            bookmark.record_hidden(hidden_by, &Bookmark::of(known));
        })
    }

    /// Returns to the events that were hidden from earlier connections, if one with `conditions` may need them.
    pub(super) fn return_to_hidden(&self, conditions: &BTreeSet<u64>) -> Result<(), ServiceError> {
        let mut cursors = self.store.cursors.lock();
        let mut subscription = self.store.connectors.find(&self.name)?;

        let mut bookmark = Bookmark::of(&subscription);
        if bookmark.return_to_hidden(conditions) {
            cursors.forget(&self.name);
            bookmark.save_in(&mut subscription);
            self.record_move(&subscription);
        }
        Ok(())
    }

    /// Replaces the progress with that of `moved`, whose consumer has come from another node, and tells the siblings.
    pub(super) fn record_move(&self, moved: &Subscription) {
        self.write(moved.place.clone(), moved.report.clone());
        self.share();
    }
}

impl ProgressWriter<kind::RecordSink> {
    /// Returns the point at which a run begins that has `found` the sink in this state.
    pub(super) fn start_at(&self, found: &Subscription) -> Start {
        self.store.start_at(found)
    }

    /// Returns the point at which a run continues after it has completed the positions `done`.
    pub(super) fn start_after(&self, done: PositionSet) -> Start {
        Start::Saved(self.store.progress_of(done))
    }

    /// Returns the point that a run has reached apart from its `parked` records, as far as the siblings' `stores` have it.
    ///
    /// `points` belongs to the run, and the stream ends at `end`.
    pub(super) fn pass(
        &self,
        points: &mut PortableCursors,
        parked: Option<Parked>,
        stores: Option<&SiblingStores>,
        end: &StreamPoint,
    ) -> Option<PassedPoint> {
        let (Some(parked), Some(stores)) = (parked, stores) else {
            points.forget(&self.name);
            return None;
        };
        if self.store.has_quarantine() {
            points.cap(&self.name, end);
        }

        let mut point = points.advance(&self.name, parked.others_done_to, end.clone())?;
        for stored in stores {
            point.limit_to(stored);
        }

        let parked = parked.records;
        Some(PassedPoint { point, parked })
    }

    /// Saves `progress` and the keys in `history`, while the stream ends at `end`.
    pub(super) fn save(
        &self,
        progress: SinkProgress,
        end: StreamPoint,
        history: &SharedHistory,
    ) -> Result<(), ServiceError> {
        let SinkProgress {
            report,
            done,
            stores,
            passed,
        } = progress;

        self.advance(done, end.clone(), |known, portable, new| {
            if portable.is_some() && stores.is_some() {
                new.handover.settled_expired_to = new.handover.expired_to;
                new.handover.passed.take_if(|_| report.parked.is_none());
            }
            if self.store.has_quarantine() {
                new.handover.passed = new.handover.passed.take().and_then(|it| it.cap(&end));
            }

            history.learn_from(known);
            let known = Bookmark::of(known);
            let settle = |bytes_max| settle(&known, portable, stores.as_ref(), end, bytes_max);
            let passed = passed.as_ref();
            new.set_sink_state(report, self.generation, settle, passed, &history.messages);
        })
    }

    /// Returns to the progress of `earlier`, a state that this run has found or saved.
    pub(super) fn restore(&self, earlier: &Subscription) {
        self.write(earlier.place.clone(), earlier.report.clone());
    }
}

impl ProgressWriter<kind::Pager> {
    /// Returns the report that the site has, which may be a sibling's.
    pub(super) fn saved(&self) -> PagerReport {
        Bookmark::of(&self.known()).pager_report()
    }

    /// Saves `report` unless the site has it, and waits for the disk.
    pub(super) async fn save(&self, report: PagerReport) {
        // The site may have the report of a sibling that has paged during a split.
        let report = self.encode(report);
        if report != self.known().report {
            self.write_durably(place_without_cursor(), report).await;
        }
    }

    /// Records `report` and sends it to the siblings, without waiting for them or for the disk.
    pub(super) fn announce(&self, report: PagerReport) {
        self.write(place_without_cursor(), self.encode(report));
        self.share();
    }

    /// Records why the pager cannot start. Its pages stay, and so does the time of its last progress.
    pub(super) fn save_failure(&self, reason: &str) {
        let known = self.known();
        let mut report = Bookmark::of(&known).pager_report();
        report.record_failure(reason);

        let report = self.encode(report);
        if report != known.report {
            self.write(known.place, report);
        }
    }

    /// Encodes `report` for the room that the progress of the other consumers leaves in the site's state.
    fn encode(&self, report: PagerReport) -> String {
        let used: usize = self.store.context.site().read(|state| {
            let others = state.subscriptions.iter().filter(|it| *it.0 != self.name);
            let bytes = |it: &Subscription| {
                let portable = it.place.portable.as_ref().map_or(0, String::len);
                it.report.len() + it.place.cursor.len() + portable
            };
            others.map(|(_, it)| bytes(it)).sum()
        });

        // A pager has no cursors, so their room is always its own.
        let share = REPORT_BYTES_MAX + CURSOR_BYTES_MAX;
        let room = (SUBSCRIPTIONS_MAX * share).saturating_sub(used);
        report.encode(room.clamp(share, PAGER_REPORT_BYTES_MAX))
    }

    fn known(&self) -> Subscription {
        self.store.connectors.find(&self.name).unwrap_or_default()
    }
}

impl ProgressWriter<kind::Source> {
    /// Saves the cursor and the encoded report, and waits for the disk.
    pub(crate) async fn save(&self, cursor: &vatra_sources::Cursor, report: String) {
        let place = StreamPosition {
            portable: Some(serde_json::json!(cursor).to_string()),
            ..place_without_cursor()
        };
        self.write_durably(place, report).await;
    }
}

impl<K> ProgressWriter<K> {
    /// Sends the saved progress to the linked siblings now, ahead of the group's log.
    pub(super) fn share(&self) {
        self.store.context.site().share_progress(&self.name);
    }

    /// Adds the positions `done` of this store to the saved progress, while the stream ends at `end`.
    ///
    /// `set_state` completes the new bookmark. It also receives the consumer as it was, and its new portable cursor if
    /// there is one.
    fn advance(
        &self,
        done: Option<PositionSet>,
        mut end: StreamPoint,
        set_state: impl FnOnce(&Subscription, Option<&str>, &mut Bookmark),
    ) -> Result<(), ServiceError> {
        let store = &self.store;
        let name = &self.name;
        let mut cursors = store.cursors.lock();
        let known = store.connectors.find(name)?;
        let mut bookmark = Bookmark::of(&known);

        let mut portable = None;
        if let Some(mut done) = done {
            let place = &mut bookmark.place;
            match store.usable_progress(place) {
                Some(saved) => done.merge(&saved.done),
                None => cursors.forget(name),
            }

            // The consumer loses what a quarantine withholds. A sibling that is away until the release has no restorations,
            // so no cursor may cover those entries any more, even in the middle of a backlog.
            if store.has_quarantine() {
                cursors.cap(name, &end);
                bookmark.handover.visits.clear();
                let capped = place.portable.as_deref().and_then(|it| end.cap(it));
                place.portable = capped.or(place.portable.take());
            }

            end.carry_over(place.portable.as_deref());
            if let Some(reached) = cursors.advance(name, done.prefix_end(), end) {
                portable = reached.portable();
                bookmark.handover.expired_to = Some(reached.expired_to);
            }
            place.portable = portable.clone().or(place.portable.take());

            // The two cursors share their space in the site's state.
            let portable_bytes = place.portable.as_ref().map_or(0, String::len);
            let bytes_max = CURSOR_BYTES_MAX.saturating_sub(portable_bytes);
            place.cursor = store.progress_of(done).encode(bytes_max);
            place.at = wall();
        }

        set_state(&known, portable.as_deref(), &mut bookmark);
        let report = bookmark.encode_report(self.generation);
        if self.write(bookmark.place, report) {
            return Ok(());
        }

        let detail = format!("subscription {name} has changed since this event was delivered");
        Err(ServiceError::new(ServiceErrorKind::Conflict, detail)
            .with_remedy("reconnect to the subscription"))
    }

    /// Replaces the saved progress. Returns `false` if the consumer has left this generation.
    fn write(&self, place: StreamPosition, report: String) -> bool {
        let site = self.store.context.site();
        site.acknowledge(&self.name, self.generation, place, report)
    }

    async fn write_durably(&self, place: StreamPosition, report: String) {
        let site = self.store.context.site();
        site.advance(&self.name, self.generation, place, report)
            .await;
        tracing::debug!("saved progress");
    }
}

fn place_without_cursor() -> StreamPosition {
    StreamPosition {
        at: wall(),
        ..StreamPosition::default()
    }
}
