//! S6: session guarantees. Reads at one node are monotonic across restarts, and a writer reads its own writes.

use std::collections::BTreeMap;

use vatra_protocol::RecordId;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::View;

use crate::disk::Image;
use crate::oracle::ViewOracle;

/// The alerts that a node showed when it last stopped.
#[derive(Debug, Default)]
pub struct Session {
    records: BTreeMap<RecordId, AlertState>,
    /// Number of entries past the end of a revoked log, and of erased or pruned changes. If either changes, records may
    /// have been removed legitimately.
    removed: (usize, usize),
}

#[derive(Clone, Copy, Debug)]
struct AlertState {
    changes: usize,
    cancelled: bool,
}

fn alert_state(views: &ViewOracle, id: &RecordId) -> Option<AlertState> {
    let view = views.view(id)?;
    let View::Alert(alert) = &*view else {
        return None;
    };

    let cancelled = alert.status == AlertStatus::Cancelled && !alert.cancel_disputed;
    Some(AlertState {
        changes: views.change_count(id),
        cancelled,
    })
}

fn removed(disk: &Image) -> (usize, usize) {
    (disk.past_end().count(), disk.hidden_changes().len())
}

impl Session {
    /// Takes a snapshot of the visible alerts.
    pub fn remember(&mut self, views: &ViewOracle, disk: &Image) {
        self.removed = removed(disk);
        self.records = views
            .ids()
            .iter()
            .filter_map(|id| Some((*id, alert_state(views, id)?)))
            .collect();
    }

    /// Compares `views` with the snapshot, and reports alerts that disappeared, lost changes or are no longer
    /// cancelled.
    #[must_use]
    pub fn compare(&mut self, node: usize, views: &ViewOracle, disk: &Image) -> Vec<String> {
        let mut violations = Vec::new();
        let is_comparable = self.removed == removed(disk);
        let records = std::mem::take(&mut self.records);
        for (id, before) in records.into_iter().filter(|_| is_comparable) {
            let Some(now) = alert_state(views, &id) else {
                violations.push(format!(
                    "node {node} no longer shows {id} after a restart (S6)"
                ));
                continue;
            };

            if now.changes < before.changes {
                violations.push(format!(
                    "node {node} shows {id} with {} of {} changes after a restart (S6)",
                    now.changes, before.changes
                ));
            }

            if before.cancelled && !now.cancelled {
                violations.push(format!(
                    "node {node} shows the cancelled {id} as active after a restart (S7)"
                ));
            }
        }

        violations
    }
}
