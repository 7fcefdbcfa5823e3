//! The queues in which alerts wait until nothing about them is open. Each owner has its own, so that its flood cannot
//! displace another's alerts.

use std::collections::{BTreeMap, BTreeSet};

use vatra_projection::listing::ListRow;
use vatra_protocol::{MemberCode, Position};
use vatra_schema::enums::{Severity, Tlp};
use vatra_schema::view::AttentionLevel;

use crate::read::VisibleRecords;

/// What the alerts of one queue have in common. A greater queue is more important.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Queue {
    is_active: bool,
    level: AttentionLevel,
    severity: Severity,
    /// Whether they have responses or conflicts, and so can have items that their owner has not caused alone.
    pub(super) has_activity: bool,
    pub(super) owner: MemberCode,
    tlp: Tlp,
    is_exercise: bool,
}

impl Queue {
    pub(super) fn of(row: &ListRow) -> Queue {
        let summary = &row.summary;
        Queue {
            is_active: !summary.status.is_terminal() && !summary.is_expired,
            level: summary.attention,
            severity: summary.severity,
            has_activity: summary.contents.has_responses
                || summary.has_conflicts
                || summary.cancel_disputed,
            owner: summary.owner,
            tlp: summary.tlp,
            is_exercise: summary.is_exercise,
        }
    }
}

/// What a walk does after it has visited an alert.
pub(super) enum Next {
    Continue,
    /// The alert leaves the queue until it changes.
    Settle,
    /// The rest of the queue is not visited.
    SkipQueue,
}

#[derive(Default)]
pub(super) struct Queues(BTreeMap<Queue, BTreeSet<Position>>);

impl Queues {
    pub(super) fn insert(&mut self, queue: Queue, created: Position) {
        self.0.entry(queue).or_default().insert(created);
    }

    /// Visits the rows within the caller's clearance, including hidden ones: queue by queue, and newest first.
    pub(super) fn walk(
        &mut self,
        records: &VisibleRecords<'_>,
        with_exercises: bool,
        mut visit: impl FnMut(Queue, &ListRow) -> anyhow::Result<Next>,
    ) -> anyhow::Result<()> {
        for (queue, alerts) in self.0.iter_mut().rev() {
            if !records.shows(queue.tlp) || (queue.is_exercise && !with_exercises) {
                continue;
            }

            let mut settled = Vec::new();
            for &created in alerts.iter().rev() {
                // A change that moves an alert to another queue leaves its old entry behind.
                let next = match records.unchecked_row(created) {
                    Some(row) if Queue::of(&row) == *queue => visit(*queue, &row)?,
                    _ => Next::Settle,
                };
                match next {
                    Next::Continue => {}
                    Next::Settle => settled.push(created),
                    Next::SkipQueue => break,
                }
            }
            for created in settled {
                alerts.remove(&created);
            }
        }

        Ok(())
    }
}
