//! The submissions of a source when another node of the site takes over its polls (docs/design/imports.md).
//!
//! Only the polling node learns that an item has changed, was restricted or is gone. It therefore reads again what waits
//! at its predecessor, which then discards its own submissions.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use vatra_api_types::{SourceConfig, SourceKind};
use vatra_protocol::WallMs;
use vatra_runtime::clock::wall;
use vatra_site::Deliverer;
use vatra_sources::Cursor;

use super::Sources;
use super::source_report::Report;
use crate::sink_trust::source_key;

/// Interval between checks for submissions that another node has taken over.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The node whose inbox has the submissions of a source.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Custody {
    /// The name of that node. Its inbox outlives its key and its store.
    node: String,
    /// Whether it has completed a poll since it took over.
    is_complete: bool,
    /// The time before which nothing has recorded where the submissions from a collection were read.
    since: WallMs,
    /// For a collection, which has no listing, the position before the oldest waiting submission.
    #[serde(skip_serializing_if = "Option::is_none")]
    rewind: Option<Cursor>,
    /// For a rolling listing, the date of the oldest item that the node has read when it took over.
    #[serde(skip_serializing_if = "Option::is_none")]
    oldest_listed: Option<WallMs>,
    is_rolling: bool,
}

impl Custody {
    /// Records that a poll has read an item with this `date`.
    pub(super) fn record_item(&mut self, date: Option<WallMs>) {
        if self.is_rolling && !self.is_complete {
            self.oldest_listed = self.oldest_listed.into_iter().chain(date).min();
        }
    }

    /// Records that a poll of a collection, which began at `start`, submits something.
    pub(super) fn record_submission(&mut self, start: &Cursor) {
        self.rewind.get_or_insert_with(|| start.clone());
    }

    /// Records a successful poll.
    pub(super) fn complete(&mut self, has_waiting: bool) {
        self.is_complete = true;
        if !has_waiting {
            self.rewind = None;
        }
    }

    /// Returns whether the polling node has read the item of a submission again, unless the source has dropped it on purpose.
    ///
    /// The submission was made at `submitted`, and `date` is that of its version.
    pub(super) fn covers(&self, submitted: WallMs, date: Option<WallMs>) -> bool {
        let is_listed = self.oldest_listed.is_some() && date >= self.oldest_listed;
        submitted >= self.since && (is_listed || !self.is_rolling)
    }
}

impl Sources {
    /// Makes this node the one that has the submissions of the source `name`, and moves `cursor` back to those of another.
    pub(super) async fn take_custody(
        &self,
        name: &str,
        config: &SourceConfig,
        is_rolling: bool,
        report: &mut Report,
        cursor: &mut Cursor,
    ) {
        let custody = &mut report.custody;
        if custody.node == self.context.name {
            return;
        }

        // This node may have been down while its own submissions became outdated.
        if custody.is_complete {
            self.discard_submissions(name, custody.clone()).await;
        }

        if let Some(rewind) = &custody.rewind {
            cursor.clone_from(rewind);
        } else if custody.node.is_empty()
            && config.kind == SourceKind::Taxii
            && *cursor != Cursor::default()
        {
            // An earlier release has polled the collection.
            if self.inbox.has_waiting(name).await {
                custody.rewind = Some(Cursor::default());
            } else {
                custody.since = wall();
            }
        }

        *custody = Custody {
            node: self.context.name.clone(),
            is_complete: false,
            oldest_listed: None,
            is_rolling,
            ..std::mem::take(custody)
        };
    }

    /// Discards this node's submissions of the sources that a sibling has taken over. Runs until it is cancelled.
    pub(crate) async fn follow_handovers(self: Arc<Self>) {
        loop {
            sleep(CHECK_INTERVAL).await;

            for (name, Report { custody, .. }) in self.reports() {
                let poller = self.context.site().deliverer(&source_key(&name));
                let is_taken_over = custody.is_complete
                    && custody.node != self.context.name
                    && matches!(poller, Deliverer::Sibling(_));
                if is_taken_over {
                    self.discard_submissions(&name, custody).await;
                }
            }
        }
    }

    async fn discard_submissions(&self, name: &str, custody: Custody) {
        if let Err(error) = self.inbox.hand_over(name, custody).await {
            tracing::warn!(%error, "failed to discard outdated submissions");
        }
    }
}
