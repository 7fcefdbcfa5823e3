//! Changes that a node writes in response to concurrent changes of its member's records.
//!
//! The node scans the follow-up index at startup and whenever a commit may have made one of its rows due. The required
//! writes depend only on the records, so a scan is idempotent, and several nodes of a member can act independently.

use std::collections::BTreeSet;

use vatra_projection::follow_up::{self, FollowUp};
use vatra_projection::projector::ProjectedChunk;
use vatra_protocol::charter::QuotaTier;
use vatra_protocol::{Class, MonoMs, RecordId};
use vatra_replica::{Input, Now};
use vatra_schema::Change;
use vatra_schema::enums::AlertStatus;
use vatra_store::{Commit, Snapshot};

use crate::calls::UNTRACKED_TOKEN;
use crate::erasure::STEP_INTERVAL_MS;
use crate::local::LocalError;
use crate::{CoreError, NodeCore};

/// Number of rows that one step examines.
const STEP_ROWS: usize = 32;
/// Delay before a scan that checks whether the changes of the previous one were stored, in milliseconds.
const RETRY_DELAY_MS: u64 = 2_000;
/// Maximum delay between attempts to write a change that keeps being refused, in milliseconds.
const RETRY_DELAY_MS_MAX: u64 = 300_000;

/// Progress of the scan.
pub(crate) struct FollowUps {
    /// The time at which the next scan starts, if one is needed.
    due: Option<MonoMs>,
    /// The key after which the current scan continues, if one is in progress.
    after: Option<Vec<u8>>,
    /// The delay before the next scan, if the current one leaves work unfinished.
    retry_delay_ms: u64,
    /// The alerts for which the current scan has queued a raised label.
    pub(crate) raised: BTreeSet<RecordId>,
}

impl Default for FollowUps {
    fn default() -> FollowUps {
        FollowUps {
            due: Some(MonoMs(0)),
            after: None,
            retry_delay_ms: RETRY_DELAY_MS,
            raised: BTreeSet::new(),
        }
    }
}

impl FollowUps {
    pub(crate) fn deadline(&self) -> Option<MonoMs> {
        if self.after.is_some() {
            Some(MonoMs(0))
        } else {
            self.due
        }
    }
}

/// The state of one follow-up.
pub(crate) enum Progress {
    /// Nothing is due now, but a later change may require a response.
    Watching,
    /// Changes have been queued for signing.
    Queued,
    /// Changes will be due after some time.
    Postponed,
    /// Nothing will ever be due at this node.
    Obsolete,
}

impl NodeCore {
    /// Schedules a scan if `projected` adds a follow-up, raises a label, or leaves one of this member's alerts with
    /// endings that may compete.
    pub(crate) fn note_follow_ups(&mut self, projected: &ProjectedChunk) {
        let has_contested_ending = projected.list_updates.iter().any(|(_, _, summary)| {
            let has_ending = summary.status != AlertStatus::Active || summary.cancel_disputed;

            // An ending by the source that is concurrent with a readdressing does not show as a conflict.
            let may_compete = summary.has_conflicts || summary.status == AlertStatus::Superseded;
            summary.owner == self.me.member && has_ending && may_compete
        });
        let has_raised_label = projected.last_raised_label().is_some();
        if has_contested_ending || has_raised_label || follow_up::is_added_by(&projected.commit) {
            self.backlog.follow_ups.due = Some(MonoMs(0));
            self.backlog.follow_ups.retry_delay_ms = RETRY_DELAY_MS;
        }
    }

    /// Examines the next rows of the follow-up index, if a scan is due.
    pub(crate) fn continue_follow_ups(&mut self, now: Now) -> Result<(), CoreError> {
        if self
            .backlog
            .follow_ups
            .deadline()
            .is_none_or(|due| due > now.mono)
        {
            return Ok(());
        }

        // Changes that an earlier scan queued must be stored first, or they would be written twice.
        if self.replica.unsigned_count() > 0 && self.backlog.follow_ups.after.is_none() {
            self.backlog.follow_ups.due = Some(now.mono.plus(STEP_INTERVAL_MS));
            return Ok(());
        }

        let snapshot = self.views().reader.snapshot()?;
        let (items, next) = follow_up::page(
            &snapshot,
            self.backlog.follow_ups.after.as_deref(),
            STEP_ROWS,
        )?;
        let mut commit = Commit::default();
        let mut must_retry = false;
        for item in items {
            let progress = match item {
                FollowUp::Copy { original, copy } => {
                    self.follow_copy(now, &snapshot, original, copy)
                }
                FollowUp::Note { alert, note } => {
                    self.raise_note_label(now, &snapshot, alert, note)
                }
                FollowUp::Tombstone { record } => self.review_tombstone(now, &snapshot, record),
            };
            match progress {
                Ok(Progress::Watching) => {}
                Ok(Progress::Queued | Progress::Postponed) => must_retry = true,
                Ok(Progress::Obsolete) => commit.index.push((item.key(), None)),
                Err(error) => {
                    tracing::warn!(?item, %error, "failed to write a follow-up change; retrying");
                    must_retry = true;
                }
            }
        }

        drop(snapshot);
        if !commit.is_empty() {
            self.commit_rows(&commit)?;
        }

        let state = &mut self.backlog.follow_ups;
        let is_first_step = state.after.is_none();
        state.after = next;
        if state.after.is_none() {
            state.raised.clear();
        }

        // A scan that is requested after the first step stays due, because this one may have passed the new row.
        if is_first_step {
            state.due = None;
        }
        if must_retry && state.due.is_none() {
            state.due = Some(now.mono.plus(state.retry_delay_ms));
            state.retry_delay_ms = (2 * state.retry_delay_ms).min(RETRY_DELAY_MS_MAX);
        }
        Ok(())
    }

    /// Forwards the labels and the ending that `original` or its `copy` has missed.
    fn follow_copy(
        &mut self,
        now: Now,
        snapshot: &Snapshot,
        original: RecordId,
        copy: RecordId,
    ) -> Result<Progress, LocalError> {
        let labels = self.forward_labels(now, snapshot, original)?;
        let ending = self.forward_ending(now, snapshot, original, copy)?;

        Ok(match (labels, ending) {
            (Progress::Queued, _) => Progress::Queued,
            // The row of an erased copy is the only path from the original to the later copies.
            (_, Progress::Obsolete) if !follow_up::copies_of(snapshot, copy)?.is_empty() => {
                Progress::Watching
            }
            (_, ending) => ending,
        })
    }

    /// Queues changes with one audience for signing in the next round. The result is not tracked.
    pub(crate) fn queue_changes(
        &mut self,
        now: Now,
        class: Class,
        changes: Vec<Change>,
    ) -> Result<(), LocalError> {
        let publication = self.publication(now, class, changes)?;
        self.queued_inputs.extend(publication);
        Ok(())
    }

    /// Returns the input that publishes the node's own `changes`, or `None` if there are none.
    ///
    /// They may use as much of the quota as other nodes accept, because pruning needs tombstones to release any of it.
    pub(crate) fn publication(
        &mut self,
        now: Now,
        class: Class,
        changes: Vec<Change>,
    ) -> Result<Option<Input>, LocalError> {
        let Some(first) = changes.first() else {
            return Ok(None);
        };
        let readers = self.readers_of(first)?;
        let mut encoded = Vec::new();
        for change in changes {
            encoded.push(self.encode_with_time(now, change, None)?);
        }

        let mut bytes = self.replica.publication_bytes(&encoded, readers.as_deref());

        // The replica has not seen the queued publications yet, so its check would not count them.
        for input in &self.queued_inputs {
            if let Input::Publish {
                readers, changes, ..
            } = input
            {
                bytes += self.replica.publication_bytes(changes, readers.as_deref());
            }
        }
        self.replica
            .check_local_quota(QuotaTier::Receive, bytes)
            .map_err(LocalError::QuotaExceeded)?;

        Ok(Some(Input::Publish {
            token: UNTRACKED_TOKEN,
            readers,
            class,
            changes: encoded,
        }))
    }
}
