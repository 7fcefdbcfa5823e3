//! S8: a subscriber receives every visible change stored after its cursor, in position order, across any restarts.
//! An active alert never ends or disappears without an event.

use std::collections::BTreeSet;

use vatra_core::NodeCore;
use vatra_model::schema::enums::AlertStatus;
use vatra_model::view::Summary;
use vatra_model::{ChangeId, Position, RecordId, RecordKind};
use vatra_stream::{StoreId, StoredEvent};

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
    /// The alerts that were active according to their latest event.
    active: BTreeSet<RecordId>,
    /// Number of events received out of position order.
    out_of_order: u64,
    /// Number of times that the cursor was reset because the store no longer recognised it.
    pub resets: u64,
}

impl Subscriber {
    /// Receives events that the node emitted, and advances the cursor.
    pub fn receive(&mut self, events: &[StoredEvent]) {
        for event in events {
            self.out_of_order += u64::from(event.position <= self.cursor);
            self.cursor = event.position;
            self.received.insert(event.change);
            if event.summary.as_ref().is_some_and(is_active) {
                self.active.insert(event.record);
            } else {
                self.active.remove(&event.record);
            }
        }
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
            *self = Subscriber {
                resets: self.resets + 1,
                ..Subscriber::default()
            };
        }

        self.store = store;
        loop {
            let (events, end) = core
                .views()
                .events(self.cursor, PAGE)
                .expect("an in-memory store is readable");
            self.receive(&events);
            if end <= self.cursor && events.is_empty() {
                return;
            }
            self.cursor = end;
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

    for (index, ..) in idle(world).filter(|(_, node, _)| {
        node.disk.durable().has_removals_or_cutoffs() || !node.quarantine.is_empty()
    }) {
        let is_gone = |record: &&RecordId| {
            world
                .view(index, **record)
                .is_none_or(|view| !is_active(&view.summary()))
        };
        if let Some(record) = world.monitor.subscribers[index].active.iter().find(is_gone) {
            violations.push(format!(
                "the active alert {record} disappeared from node {index} without an event (S8)"
            ));
        }
    }

    violations
}
