//! Confirmation of the time at which each exercise alert of another member arrived, for the exercise report.
//!
//! Only durable alerts are confirmed. If the node is overloaded or crashes first, the report has no time for the alert.

use std::sync::Arc;

use parking_lot::Mutex;
use vatra_core::local::{CallOptions, LocalOp};
use vatra_protocol::Position;
use vatra_schema::RecordKind;
use vatra_schema::draft::ResponseDraft;
use vatra_schema::enums::Tlp;

use super::Records;

/// Maximum number of exercise alerts per commit whose arrival is confirmed.
const ARRIVALS_MAX: usize = 128;
/// Number of such confirmations that one round writes.
const ARRIVALS_PER_ROUND: usize = 8;

pub(crate) struct Arrivals {
    pub(crate) records: Arc<Records>,
    /// The stream position up to which new records have been examined.
    pub(crate) cursor: Mutex<Position>,
}

impl Arrivals {
    /// Confirms arrivals after every commit. Runs until it is cancelled.
    pub(crate) async fn follow(self: Arc<Self>) {
        let mut commits = self.records.context.position_changes();
        commits.mark_changed();
        while commits.changed().await.is_ok() {
            self.confirm();
        }
    }

    /// Queues a response to each exercise alert that has arrived since the last call.
    pub(crate) fn confirm(&self) {
        let Records {
            context, catalog, ..
        } = &*self.records;

        // Hold the lock until the responses are queued, so that the call at shutdown waits for a concurrent one.
        let mut cursor = self.cursor.lock();
        let arrivals = catalog.unchecked_arrivals(&mut cursor, |summary| {
            summary.record_kind == RecordKind::Alert
                && !summary.is_probe()
                && !summary.is_expired
                && summary.owner != context.member
        });

        for commit in arrivals.chunk_by(|(_, first), (_, second)| first == second) {
            for &(record, at) in commit.iter().take(ARRIVALS_MAX) {
                let draft = Box::new(ResponseDraft {
                    received_at: Some(at),
                    ..ResponseDraft::default()
                });
                let response = LocalOp::Respond { record, draft };
                let options = CallOptions::with_clearance(Tlp::Red);
                context.submit_in_background(response, options, ARRIVALS_PER_ROUND);
            }
        }
    }
}
