//! S8: a subscriber learns of every visible change stored after its cursor, in position order, across any restarts.
//! One that filters and deduplicates ends with exactly the matching records.

mod listing;
mod mirror;
mod prefilter;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_core::NodeCore;
use vatra_projection::views::Views;
use vatra_protocol::{ChangeId, Position, RecordId};
use vatra_schema::RecordKind;
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::view::Summary;
use vatra_store::{Snapshot, StreamRow};
use vatra_stream::{EncodedEvent, StoreId, StoredEvent};

use self::mirror::Mirror;
use crate::checks::stored::idle;
use crate::world::World;

/// Maximum number of events per read from the store.
const PAGE: usize = 1_024;

/// A simulated subscriber of one node, with its saved cursor.
#[derive(Debug, Default)]
pub struct Subscriber {
    store: Option<StoreId>,
    cursor: Position,
    received: BTreeSet<ChangeId>,
    /// The changes that a replay coalesced into an unreadable event. The next event of their record delivers them.
    awaiting_repair: BTreeMap<RecordId, Vec<ChangeId>>,
    /// The alerts that were active according to their latest event.
    active: BTreeMap<RecordId, Summary>,
    /// Consumers that filter and deduplicate the same events.
    mirrors: Vec<Mirror>,
    /// Number of events received out of position order.
    out_of_order: u64,
    /// Number of times that the cursor was reset because the store no longer recognised it.
    pub resets: u64,
}

impl Subscriber {
    /// Receives events that the node emitted, and advances the cursor.
    pub fn receive(&mut self, events: &[StoredEvent]) {
        if self.mirrors.is_empty() {
            self.mirrors = Mirror::all();
        }

        let store = self.store.unwrap_or(StoreId(Default::default()));
        for event in events {
            let encoded = Arc::new(EncodedEvent::new(event, store));
            for mirror in &mut self.mirrors {
                mirror.receive(event.record, encoded.clone());
            }

            self.out_of_order += u64::from(event.position <= self.cursor);
            self.cursor = event.position;
            self.received.insert(event.change);
            if let Some(coalesced) = self.awaiting_repair.remove(&event.record) {
                self.received.extend(coalesced);
            }

            if let Some(summary) = event.summary.filter(is_active) {
                self.active.insert(event.record, summary);
            } else {
                self.active.remove(&event.record);
            }
        }
    }

    /// Returns the label in the latest event of `record`, if it is an active alert.
    #[must_use]
    pub fn label(&self, record: &RecordId) -> Option<Tlp> {
        self.active.get(record).map(|summary| summary.tlp)
    }

    /// Returns the alerts that were active according to their latest event, including sealed ones.
    #[must_use]
    pub fn active(&self) -> &BTreeMap<RecordId, Summary> {
        &self.active
    }

    /// Resumes from the saved cursor after the node has started. Starts again from the beginning if the store was
    /// replaced and no longer recognises the cursor.
    ///
    /// # Panics
    ///
    /// Panics if the store cannot be read.
    pub fn resume(&mut self, store: Option<StoreId>, core: &NodeCore) {
        let end = core
            .views()
            .reader
            .last_position()
            .expect("an in-memory store is readable");
        if self.store.is_some() && (self.store != store || self.cursor > end) {
            self.mirrors.iter_mut().for_each(Mirror::reset);
            *self = Subscriber {
                mirrors: std::mem::take(&mut self.mirrors),
                resets: self.resets + 1,
                ..Subscriber::default()
            };
        }

        self.store = store;
        let start = self.cursor;
        let mut latest = BTreeMap::new();
        loop {
            let (events, end) = core
                .views()
                .events(self.cursor, PAGE)
                .expect("an in-memory store is readable");
            self.receive(&events);
            latest.extend(events.iter().map(|event| (event.record, event.position)));
            if end <= self.cursor && events.is_empty() {
                break;
            }
            self.cursor = end;
        }

        self.add_coalesced(core, start, &latest);
        self.mirrors.iter_mut().for_each(Mirror::on_caught_up);
    }

    /// Counts a change after `start` as received if a later event of its record was. `latest` has the position of each
    /// record's last replayed event.
    ///
    /// If the later event is unreadable, the change counts only once the node has emitted the record again.
    fn add_coalesced(
        &mut self,
        core: &NodeCore,
        start: Position,
        latest: &BTreeMap<RecordId, Position>,
    ) {
        let views = core.views();
        let snapshot = views
            .reader
            .snapshot()
            .expect("an in-memory store is readable");

        let mut after = Some(start);
        while let Some(Ok(page)) = after.map(|position| snapshot.stream_after(position, PAGE)) {
            after = page.last.filter(|_| page.has_more);
            for row in &page.rows {
                let Ok(entry) = views.entry(&snapshot, row.log, row.seq) else {
                    continue;
                };
                let Ok(event) = entry.event(row, None, Arc::default()) else {
                    continue;
                };

                if latest.get(&row.record) > Some(&row.position) {
                    self.received.insert(event.change);
                } else if precedes_unreadable_event(views, &snapshot, row) {
                    let coalesced = self.awaiting_repair.entry(row.record).or_default();
                    coalesced.push(event.change);
                }
            }
        }
    }

    /// Moves the cursor to the end of the stream without reading the events in between (an injected bug).
    pub fn skip(&mut self, store: Option<StoreId>, core: &NodeCore) {
        self.store = store;
        self.cursor = core
            .views()
            .reader
            .last_position()
            .expect("an in-memory store is readable");
    }
}

/// Returns whether the record of `row` has a later event as its last one, and the entry of that event is unreadable.
fn precedes_unreadable_event(views: &Views, snapshot: &Snapshot, row: &StreamRow) -> bool {
    let Ok(Some(id)) = snapshot.id(row.record) else {
        return false;
    };
    let Ok(Some(last)) = snapshot.stream_row(id.latest) else {
        return false;
    };

    last.position > row.position && views.entry(snapshot, last.log, last.seq).is_err()
}

fn is_active(summary: &Summary) -> bool {
    summary.record_kind == RecordKind::Alert
        && summary.status == AlertStatus::Active
        && !summary.is_expired
}

/// Reports events that a subscriber missed or received out of order.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, (node, subscriber)) in world
        .nodes
        .iter()
        .zip(&world.monitor.subscribers)
        .enumerate()
    {
        if subscriber.out_of_order > 0 {
            violations.push(format!(
                "a subscriber of node {index} received {} events out of order (S8)",
                subscriber.out_of_order
            ));
        }

        // Events that depend on a corrupt row are emitted only after its repair.
        let is_intact = node.disk.unreadable.is_empty() && !node.disk.has_corrupt_index;
        let is_idle = node.outputs.is_none() && is_intact && node.applies_quarantine();
        if !world.setup.views
            || !node
                .core
                .as_ref()
                .is_some_and(|core| is_idle && core.is_caught_up())
        {
            continue;
        }

        for mirror in &subscriber.mirrors {
            if let Some(difference) = mirror.difference(&subscriber.active) {
                violations.push(format!("on node {index}, {difference} (S8)"));
            }
        }

        let kept = node.kept_oracle();
        let missed = kept
            .as_ref()
            .unwrap_or(&node.oracle)
            .changes_with_events()
            .filter(|change| !subscriber.received.contains(change))
            .count();
        if missed > 0 {
            violations.push(format!(
                "a subscriber of node {index} missed {missed} visible changes (S8)"
            ));
        }
    }

    for (index, node, core) in idle(world) {
        if !node.disk.durable().has_removals_or_cutoffs() && node.quarantine.is_empty() {
            continue;
        }

        // A node that cannot write applies a new charter to its views at once (S4), but must store an event before it
        // sends it (P2). The events are due as soon as the charter is stored.
        if core.replica().has_staged_charter() {
            continue;
        }

        if world.setup.views
            && node.applies_quarantine()
            && let Some(position) = prefilter::first_lost_event(core.views())
        {
            violations.push(format!(
                "a filtered replay of node {index} skips the event at position {position} (S8)"
            ));
        }

        if node.applies_quarantine()
            && let Some(live) = &node.listing
            && let Some(difference) = listing::change_by_restart(live, core.views())
        {
            violations.push(format!(
                "a restart of node {index} would list {difference} (S8)"
            ));
        }

        let is_gone = |record: &&RecordId| {
            world
                .view(index, **record)
                .is_none_or(|view| !is_active(&view.summary()))
        };
        if let Some(record) = world.monitor.subscribers[index].active.keys().find(is_gone) {
            violations.push(format!(
                "the active alert {record} disappeared from node {index} without an event (S8)"
            ));
        }
    }

    violations
}
