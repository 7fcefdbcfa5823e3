//! The submissions of a source when another node of the site takes over its polls (docs/design/imports.md).
//!
//! Only the polling node learns that an item has changed, was restricted or is gone. It therefore reads again what waits
//! at its predecessor, which then discards its own submissions. Those that it cannot read again stay where they are, and a
//! notice on the attention list of every node says where.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use vatra_api_types::{ServiceError, SourceConfig, SourceKind};
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;
use vatra_site::Deliverer;
use vatra_sources::Cursor;

use super::Sources;
use super::source_report::Report;
use crate::records::Notice;
use crate::sink_trust::source_key;

/// Interval between checks for submissions that another node has taken over.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of former pollers whose waiting submissions are recorded, which keeps a report within its size.
const HOLDERS_MAX: usize = 4;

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
    /// The time at which the node took over.
    taken_at: WallMs,
    /// For a rolling listing, the nodes that had waiting submissions after their last poll, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    holders: BTreeMap<String, Holding>,
}

/// What a node's siblings must know about its submissions if it is down when they take over.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Holding {
    /// The date of the oldest version among them.
    oldest: WallMs,
    /// The time at which the node had taken over.
    taken_at: WallMs,
    /// Whether the desk has a notice about them.
    is_reported: bool,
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
    fn complete(&mut self, has_waiting: bool) {
        self.is_complete = true;
        if !has_waiting {
            self.rewind = None;
        }
    }

    /// Returns whether the polling node has read the item of a submission again, unless the source has dropped it on purpose.
    ///
    /// The submission was made at `submitted`, and `date` is that of its version.
    pub(super) fn covers(&self, submitted: WallMs, date: Option<WallMs>) -> bool {
        submitted >= self.since && self.has_read(date)
    }

    fn has_read(&self, date: Option<WallMs>) -> bool {
        let is_listed = self.oldest_listed.is_some() && date >= self.oldest_listed;
        is_listed || !self.is_rolling
    }

    /// Returns the notice that submissions of `source` wait only at the former poller `node`. Every node derives the same one.
    fn notice(&self, source: &str, node: &str) -> Notice {
        let taken_at = self
            .holders
            .get(node)
            .map_or(self.taken_at, |it| it.taken_at);
        Notice {
            cause: format!("waiting {source} {node} {}", taken_at.0),
            alert: None,
            tlp: Tlp::Green,
            is_urgent: false,
            text: format!(
                "Drafts of source {source} wait for review only in the inbox of node {node}, which polled it before. The \
                 source no longer offers them to the other nodes. Open the inbox of {node}, or run `vatra inbox list` there."
            ),
            tags: vec![Notice::LASTING.to_owned()],
        }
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

        // What is left is in the inbox of the polling node again.
        self.close_notice(name, self.own_notice(name, custody))
            .await;
        custody.holders.remove(&self.context.name);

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
            taken_at: wall(),
            ..std::mem::take(custody)
        };
    }

    /// Updates the `custody` of the source `name` after a poll, and tells the desk of the submissions that wait elsewhere.
    pub(super) async fn update_custody(&self, name: &str, custody: &mut Custody, is_success: bool) {
        let own = &self.context.name;
        if is_success {
            custody.complete(self.inbox.has_waiting(name).await);
        }
        if custody.node != *own || !custody.is_rolling {
            return;
        }

        // An unreadable inbox is reported to whoever lists it.
        if let Ok(oldest) = self.inbox.oldest_waiting(name).await {
            let holding = oldest.map(|oldest| Holding {
                oldest,
                taken_at: custody.taken_at,
                is_reported: false,
            });
            custody.holders.remove(own);
            custody.holders.extend(holding.map(|it| (own.clone(), it)));
        }

        if custody.is_complete {
            self.report_former_holders(name, custody).await;
        }

        if custody.holders.len() > HOLDERS_MAX {
            let earliest = custody.holders.iter().min_by_key(|(_, it)| it.taken_at);
            let earliest = earliest.map(|(node, _)| node.clone());
            custody.holders.remove(&earliest.unwrap_or_default());
        }
    }

    /// Gives the desk a notice about each former poller whose submissions this node could not read again. That node may be down.
    async fn report_former_holders(&self, name: &str, custody: &mut Custody) {
        for (node, mut holding) in custody.holders.clone() {
            if node == self.context.name || holding.is_reported {
                continue;
            }
            if custody.has_read(Some(holding.oldest)) {
                custody.holders.remove(&node);
                continue;
            }

            // After a failure, the next poll tries again.
            holding.is_reported = self.open_notice(name, custody, &node).await.is_ok();
            custody.holders.insert(node, holding);
        }
    }

    /// Discards this node's submissions of the sources that a sibling has taken over, and keeps a notice open while others
    /// wait. Runs until it is cancelled.
    pub(crate) async fn follow_handovers(self: Arc<Self>) {
        // The notice of each source. Its ID derives from the custody, which is lost when the source is replaced or removed.
        let mut notices = BTreeMap::<String, RecordId>::new();
        loop {
            sleep(CHECK_INTERVAL).await;

            for (name, Report { custody, .. }) in self.reports() {
                let poller = self.context.site().deliverer(&source_key(&name));
                let is_taken_over = custody.is_complete
                    && custody.node != self.context.name
                    && matches!(poller, Deliverer::Sibling(_));
                if !is_taken_over {
                    continue;
                }

                self.discard_submissions(&name, custody.clone()).await;
                if self.inbox.has_waiting(&name).await {
                    // After a failure, the next check tries again.
                    let _ = self.open_notice(&name, &custody, &self.context.name).await;
                }

                let note = self.own_notice(&name, &custody);
                if let Some(earlier) = notices.insert(name.clone(), note)
                    && earlier != note
                {
                    self.close_notice(&name, earlier).await;
                }
            }

            for (name, note) in notices.clone() {
                if !self.inbox.has_waiting(&name).await {
                    self.close_notice(&name, note).await;
                    notices.remove(&name);
                }
            }
        }
    }

    async fn open_notice(
        &self,
        name: &str,
        custody: &Custody,
        node: &str,
    ) -> Result<(), ServiceError> {
        let caller = Caller::of_source(name, Tlp::Red);
        let result = self
            .records
            .notify_desk(&caller, custody.notice(name, node))
            .await;
        if let Err(error) = &result {
            tracing::warn!(%error, "failed to tell the desk of submissions at a former poller");
        }
        result
    }

    /// Returns the ID of the notice about this node's submissions of the source `name`.
    fn own_notice(&self, name: &str, custody: &Custody) -> RecordId {
        let notice = custody.notice(name, &self.context.name);
        notice.id(self.context.member)
    }

    /// Erases the notice `note` about submissions of the source `name`, if it exists.
    async fn close_notice(&self, name: &str, note: RecordId) {
        if self.catalog.unchecked_summary(note).is_none() {
            return;
        }

        // At the limit of erased changes, the desk must clear the notice itself.
        let caller = Caller::of_source(name, Tlp::Red);
        let reason = "The notice about waiting drafts is obsolete".to_owned();
        if let Err(error) = self.records.erase(&caller, note, reason).await {
            tracing::debug!(%error, "failed to close the notice about waiting submissions");
        }
    }

    async fn discard_submissions(&self, name: &str, custody: Custody) {
        if let Err(error) = self.inbox.hand_over(name, custody).await {
            tracing::warn!(%error, "failed to discard outdated submissions");
        }
    }
}
