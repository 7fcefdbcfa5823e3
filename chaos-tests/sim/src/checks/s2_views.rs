//! S2: nodes with the same entries have the same views. Under a quarantine, a node has the views of the entries that it
//! keeps, with the labels and endings of all entries.

use std::collections::BTreeMap;

use vatra_core::NodeCore;
use vatra_schema::view::View;

use crate::checks::stored::{StoredSet, running, stored_set};
use crate::node::Node;
use crate::world::World;

/// Compares each core's digest with its oracle, and the oracles of nodes that store the same entries with each other.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    if !world.setup.views {
        return violations;
    }

    let mut digests: BTreeMap<StoredSet, (usize, [u8; 32])> = BTreeMap::new();
    for (index, node) in running(world) {
        let stored = stored_set(node.disk.durable());
        let digest = node.oracle.digest().0;

        // The core is comparable with the oracle only if it has no sync in progress, no corrupt rows and no backlog.
        if let Some(core) = &node.core
            && node.outputs.is_none()
            && node.disk.unreadable.is_empty()
            && !node.disk.has_corrupt_index
            && core.is_caught_up()
            && node.applies_quarantine()
            && !matches_oracle(node, core)
        {
            violations.push(format!(
                "the views of node {index} do not match its stored entries (S2)"
            ));
        }

        match digests.get(&stored) {
            Some((other, theirs)) if *theirs != digest => {
                violations.push(format!(
                    "nodes {other} and {index} store the same entries but have different views (S2)"
                ));
            }
            Some(_) => {}
            None => drop(digests.insert(stored, (index, digest))),
        }
    }

    violations
}

fn matches_oracle(node: &Node, core: &NodeCore) -> bool {
    let Some(kept) = node.kept_oracle() else {
        return core.state().digest == node.oracle.digest().0;
    };

    let views = core.views();
    let snapshot = views
        .reader
        .snapshot()
        .expect("an in-memory store is readable");
    node.oracle.ids().iter().all(|id| {
        let record = views.record(&snapshot, *id).expect("the store is intact");
        match (
            record.and_then(|record| record.view()),
            kept.view(id),
            node.oracle.view(id),
        ) {
            (Some(actual), Some(kept), Some(full)) => is_restricted_view(actual, &kept, &full),
            (actual, kept, _) => actual.is_none() && kept.is_none(),
        }
    })
}

/// Returns whether `actual` has the content of `kept`, at least the label of `full`, and the ending of its only writer.
pub(super) fn is_restricted_view(mut actual: View, kept: &View, full: &View) -> bool {
    let summary = actual.summary();
    let must_end = full
        .as_alert()
        .is_some_and(|alert| alert.writers.len() == 1 && alert.status.is_terminal());
    let has_ended = summary.status.is_terminal();

    match (&mut actual, kept) {
        (View::Alert(actual), View::Alert(kept)) => {
            actual.tlp = kept.tlp;
            if has_ended {
                actual.status = kept.status;
                actual.cancel_disputed = kept.cancel_disputed;
            }
        }
        (View::Contact(actual), View::Contact(kept)) => {
            actual.tlp = kept.tlp;
            if has_ended {
                actual.status = kept.status;
            }
        }
        _ => {}
    }

    actual == *kept && summary.tlp >= full.summary().tlp && (has_ended || !must_end)
}
