//! The inbox: drafts from TAXII clients and sources stay on this node until a user releases or rejects them.
//!
//! Each draft or withdrawal is a submission of its own. A submission is immutable: a newer version replaces it under
//! another ID, so a reviewer never releases content that arrived after the review.

mod assembly;
mod collection;
mod envelopes;
mod erasure;
mod journal;
mod review;
mod status;
mod storage;
mod submissions;
mod targets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::sleep;
use vatra_api_types::{Role, ServiceError, Submission, SubmissionState, WaitingDrafts};
use vatra_formats::identity::stix_ids;
use vatra_formats::origin::federation_id;
use vatra_protocol::WallMs;
use vatra_runtime::caller::Caller;
use vatra_schema::enums::Tlp;

use self::storage::{Entry, InboxStorage};
pub(super) use self::submissions::Proposal;
use super::Imports;
use super::handover::Custody;
use super::plan::ABSENT;
use crate::context::Context;
use crate::read::Catalog;
use crate::records::Records;

/// Interval at which the drafts of the journal are stored if nobody reads the inbox.
const JOURNAL_INTERVAL: Duration = Duration::from_secs(10);

/// The submissions that wait for review on this node.
///
/// Methods that store something return when it is on disk. They fail with 503 if the inbox cannot be written, or if the
/// submitter would have more than 5,000 drafts or 64 MiB waiting.
pub struct Inbox {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    records: Arc<Records>,
    imports: Arc<Imports>,
    storage: Arc<InboxStorage>,
    /// Held during a submission, release or rejection, so that a submission is not replaced while it is being released.
    turn: Arc<Mutex<()>>,
}

impl Inbox {
    pub(crate) fn new(
        context: Arc<Context>,
        catalog: Arc<Catalog>,
        records: Arc<Records>,
        imports: Arc<Imports>,
    ) -> Inbox {
        let storage = Arc::new(InboxStorage::new(context.config().store.inbox_path()));
        Inbox {
            context,
            catalog,
            records,
            imports,
            storage,
            turn: Arc::default(),
        }
    }

    /// Stores the body of a TAXII request, and returns its status resource.
    pub async fn submit_envelope(
        &self,
        caller: &Caller,
        body: Bytes,
    ) -> Result<Value, ServiceError> {
        let federation = self.federation();
        let caller = caller.clone();
        let turn = self.turn.clone().lock_owned().await;

        self.run_blocking(move |storage| {
            let _turn = turn;
            storage
                .assembler
                .lock()
                .submit(storage, &caller, &federation, &body)
        })
        .await
    }

    /// Stores the drafts of the journal regularly, so that a reader has few to wait for. Runs until it is cancelled.
    pub(crate) async fn follow_journal(self: Arc<Self>) {
        let mut is_failing = false;
        loop {
            sleep(JOURNAL_INTERVAL).await;

            let is_empty = self
                .storage
                .assembler
                .try_lock()
                .is_some_and(|it| !it.has_journal());
            if is_empty {
                continue;
            }

            let result = self.with_storage(|_| Ok(())).await;
            if let Err(error) = &result
                && !is_failing
            {
                tracing::error!(%error, "failed to store the drafts of accepted TAXII requests");
            }
            is_failing = result.is_err();
        }
    }

    /// Stores the drafts of the journal. A backup omits them if that happens between listing the files and reading them.
    pub async fn prepare_backup(&self) {
        // After a failure, the backup has the journal instead, and `follow_journal` reports the error.
        let _ = self.with_storage(|_| Ok(())).await;
    }

    /// Returns the status resource of one of the caller's TAXII requests.
    pub async fn request_status(&self, caller: &Caller, id: &str) -> Result<Value, ServiceError> {
        let by = caller.shared_name();
        let id = id.to_owned();
        self.with_storage(move |storage| status::request_status(storage, &by, &id))
            .await
    }

    /// Counts the drafts that `caller` may review, by submitter. The result has no content of any draft.
    pub async fn waiting(&self, caller: &Caller) -> Vec<WaitingDrafts> {
        if !caller.role().includes(Role::Contributor) {
            return Vec::new();
        }

        let caller = caller.clone();
        let is_waiting = move |submission: &Submission| {
            submission.state == SubmissionState::Pending && caller.is_cleared_for(submission.tlp)
        };
        let pending = match self
            .with_storage(move |storage| storage.entries(is_waiting))
            .await
        {
            Ok(pending) => pending,
            // An unreadable inbox must not hide the other attention items.
            Err(error) => {
                tracing::warn!(?error, "failed to read the inbox");
                return Vec::new();
            }
        };

        let mut counts = BTreeMap::new();
        for Entry { submission, .. } in pending {
            let first = WaitingDrafts {
                by: submission.by.clone(),
                drafts: 0,
                since: submission.at,
            };
            counts.entry(submission.by).or_insert(first).drafts += submission.drafts;
        }

        counts.into_values().collect()
    }

    /// Returns the label of a submission regardless of any clearance, so that a refusal can be audited. Returns `None`
    /// if it does not exist or the inbox cannot be read.
    pub async fn unchecked_label(&self, id: &str) -> Option<Tlp> {
        let id = id.to_owned();
        let found = self
            .with_storage(move |storage| storage.entries(|submission| submission.id == id))
            .await
            .ok()?;
        found.first().map(|entry| entry.submission.tlp)
    }

    /// Stores the `proposals` of a source, and removes its other waiting submissions for the `outdated` items, which are
    /// fingerprints.
    ///
    /// A proposal replaces the waiting one with the same external ID, unless it is older or would lose its indicators. It
    /// is ignored if it equals the source's last one, also for a week after that was decided.
    pub(super) async fn propose(
        &self,
        source: &str,
        proposals: Vec<Proposal>,
        outdated: BTreeSet<u64>,
    ) -> Result<(), ServiceError> {
        let source = source.to_owned();
        let turn = self.turn.clone().lock_owned().await;
        self.write(turn, move |storage| {
            submissions::submit_from_source(storage, &source, proposals, &outdated)
        })
        .await
    }

    /// Removes the waiting cancellations of `source` for absent items.
    pub(super) async fn discard_absences(&self, source: &str) -> Result<(), ServiceError> {
        let source = source.to_owned();
        let turn = self.turn.clone().lock_owned().await;
        self.write(turn, move |storage| {
            let absences = storage
                .entries(|it| it.from_source && it.by == source && it.title.ends_with(ABSENT))?;
            storage.remove(
                &absences
                    .into_iter()
                    .map(|entry| entry.submission.id)
                    .collect(),
            )
        })
        .await
    }

    /// Removes the waiting submissions of `source` that the node with its `custody` has taken over.
    pub(super) async fn hand_over(
        &self,
        source: &str,
        custody: Custody,
    ) -> Result<(), ServiceError> {
        // An unreadable inbox is reported to whoever lists it.
        let waiting = self.waiting_entries(source).await.unwrap_or_default();

        let mut covered = BTreeSet::new();
        for Entry {
            submission,
            modified,
            ..
        } in waiting
        {
            if submission.title.ends_with(ABSENT) || custody.covers(submission.at, modified) {
                covered.insert(submission.id);
            }
        }
        if covered.is_empty() {
            return Ok(());
        }

        let turn = self.turn.clone().lock_owned().await;
        self.write(turn, move |storage| storage.remove(&covered))
            .await
    }

    /// Returns whether a submission of `source` waits for review, or may do so in an inbox that is unreadable.
    pub(super) async fn has_waiting(&self, source: &str) -> bool {
        let waiting = self.waiting_entries(source).await;
        !waiting.is_ok_and(|entries| entries.is_empty())
    }

    /// Returns the oldest date among the versions of the waiting submissions of `source`, or `None` if there are none. One
    /// without a date is the oldest. The cancellations of absent items do not count, because any poller can make them again.
    pub(super) async fn oldest_waiting(
        &self,
        source: &str,
    ) -> Result<Option<WallMs>, ServiceError> {
        let mut waiting = self.waiting_entries(source).await?;
        waiting.retain(|entry| !entry.submission.title.ends_with(ABSENT));
        Ok(waiting
            .iter()
            .map(|entry| entry.modified.unwrap_or_default())
            .min())
    }

    async fn waiting_entries(&self, source: &str) -> Result<Vec<Entry>, ServiceError> {
        let source = source.to_owned();
        let is_waiting = move |it: &Submission| {
            it.from_source && it.by == source && it.state == SubmissionState::Pending
        };
        self.with_storage(move |storage| storage.entries(is_waiting))
            .await
    }

    /// Returns the IDs of the STIX indicators that are parts of the waiting drafts of `source`.
    pub(super) async fn waiting_indicators(
        &self,
        source: &str,
    ) -> Result<BTreeSet<String>, ServiceError> {
        let source = source.to_owned();
        self.with_storage(move |storage| {
            let mut ids = BTreeSet::new();
            for entry in storage.entries(|it| {
                it.from_source && it.by == source && it.state == SubmissionState::Pending
            })? {
                let proposal =
                    submissions::read_content(storage, &entry.submission, "", None)?.proposal;
                let parts = proposal
                    .draft()
                    .into_iter()
                    .flat_map(|draft| stix_ids(&draft.indicators));
                ids.extend(parts.filter(|id| *id != proposal.item.external_id));
            }

            Ok(ids)
        })
        .await
    }

    /// Returns the items of `source` whose latest submission has been decided, or none if the inbox is unreadable.
    pub(super) async fn decided_items(&self, source: &str) -> Vec<String> {
        let source = source.to_owned();
        let entries = self
            .with_storage(move |storage| storage.entries(|it| it.from_source && it.by == source))
            .await;

        let mut states = BTreeMap::new();
        for Entry { submission, .. } in entries.unwrap_or_default() {
            states.insert(submission.external_id, submission.state);
        }
        states.retain(|_, state| *state != SubmissionState::Pending);
        states.into_keys().flatten().collect()
    }

    /// Returns the ID by which the importer recognises this federation's own exports.
    fn federation(&self) -> String {
        federation_id(&hex::encode(self.context.trust().charter().founding_hash()))
    }

    /// Like [`Inbox::with_storage`], but keeps `turn` until `work` has ended, even if the client disconnects.
    async fn write<T: Send + 'static>(
        &self,
        turn: OwnedMutexGuard<()>,
        work: impl FnOnce(&InboxStorage) -> Result<T, ServiceError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        self.with_storage(move |storage| {
            let _turn = turn;
            work(storage)
        })
        .await
    }

    /// Stores the drafts of the journal, and then runs `work` on a blocking thread.
    async fn with_storage<T: Send + 'static>(
        &self,
        work: impl FnOnce(&InboxStorage) -> Result<T, ServiceError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let federation = self.federation();
        self.run_blocking(move |storage| {
            storage
                .assembler
                .lock()
                .store_journal(storage, &federation)?;
            work(storage)
        })
        .await
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&InboxStorage) -> Result<T, ServiceError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let storage = self.storage.clone();
        let result = tokio::task::spawn_blocking(move || work(&storage)).await;
        result.map_err(|_| ServiceError::fault("internal error while handling the request"))?
    }
}
