//! S8: a subscriber gets every change that its node shows and stored after its cursor, in the order of their positions,
//! whatever restarts lie between.

use std::collections::BTreeSet;

use vatra_model::{ChangeId, Position};
use vatra_node::core::NodeCore;
use vatra_stream::{StoreId, StoredEvent};

use crate::sim::world::World;

/// Events that one look at the store gives.
const PAGE: usize = 1_024;

/// One subscriber of a node, with its saved cursor.
#[derive(Debug, Default)]
pub struct Subscriber {
    store: Option<StoreId>,
    cursor: Position,
    received: BTreeSet<ChangeId>,
    /// Events that came in another order than that of their positions.
    out_of_order: u64,
    /// Cursors that the store no longer knew, and that were told so.
    pub resets: u64,
}

impl Subscriber {
    /// Events come as its node tells them.
    pub fn receive(&mut self, events: &[StoredEvent]) {
        for event in events {
            self.out_of_order += u64::from(event.position <= self.cursor);
            self.cursor = event.position;
            self.received.insert(event.change);
        }
    }

    /// Its node has started, and it reads on from its cursor. A store that was replaced no longer knows the cursor and says
    /// so.
    ///
    /// # Panics
    /// If the store cannot be read.
    pub fn resume(&mut self, store: Option<StoreId>, core: &NodeCore) {
        let end = core.views().reader.last_position().expect("an in-memory store is readable");
        if self.store.is_some() && (self.store != store || self.cursor > end) {
            *self = Subscriber { resets: self.resets + 1, ..Subscriber::default() };
        }
        self.store = store;
        loop {
            let (events, end) = core.views().events(self.cursor, PAGE).expect("an in-memory store is readable");
            self.receive(&events);
            if end <= self.cursor && events.is_empty() {
                return;
            }
            self.cursor = end;
        }
    }

    /// A mistake to be caught: what lies between the cursor and the end is left out.
    pub fn skip(&mut self, store: Option<StoreId>, core: &NodeCore) {
        self.store = store;
        self.cursor = core.views().reader.last_position().expect("an in-memory store is readable");
    }
}

/// What subscribers did not get, or got in another order than it was stored in.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, (node, subscriber)) in world.nodes.iter().zip(&world.monitor.subscribers).enumerate() {
        if subscriber.out_of_order > 0 {
            violations.push(format!(
                "a subscriber of node {index} received {} events out of order (S8)",
                subscriber.out_of_order
            ));
        }
        // What waits for a repair is told after it.
        let is_intact = node.disk.unreadable.is_empty() && !node.disk.has_corrupt_index;
        let is_idle = node.outputs.is_none() && is_intact;
        if !world.setup.views || !node.core.as_ref().is_some_and(|core| is_idle && core.is_caught_up()) {
            continue;
        }
        let missed = node.oracle.changes_with_events().filter(|change| !subscriber.received.contains(change)).count();
        if missed > 0 {
            violations.push(format!("a subscriber of node {index} missed {missed} visible changes (S8)"));
        }
    }
    violations
}
