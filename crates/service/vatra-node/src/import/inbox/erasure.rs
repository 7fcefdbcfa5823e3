//! Removal of the drafts and titles of erased alerts from the inbox.
//!
//! Each node has its own inbox, and an alert can be erased at any node of its owner. Every node therefore watches the
//! erasure ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};
use vatra_api_types::{ServiceError, SubmissionState};
use vatra_formats::identity::is_stix_indicator;
use vatra_protocol::erasure::ErasureLedger;
use vatra_protocol::pacing::Backoff;
use vatra_runtime::clock::wall;

use super::Inbox;
use super::collection::Group;
use super::envelopes::parse_envelope;
use super::storage::{Entry, InboxStorage};
use crate::import::plan::related_items;

/// The decision on a submission whose alert is erased. It replaces an earlier one, whose reason may quote the draft.
const ERASED: &str = "erased with its alert";
/// Interval between checks for new erasures.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between searches of the inbox after an erasure. The tombstones that name its items can arrive later.
const SEARCH_DELAY: Backoff = Backoff {
    min_ms: 1_000,
    max_ms: 3_600_000,
};

impl Inbox {
    /// Removes the content of submissions as this member erases their alerts. Runs until it is cancelled.
    pub(crate) async fn follow_erasures(self: Arc<Self>) {
        let mut ledger = ErasureLedger::default();
        let mut searches = 0;
        let mut search_at = Instant::now();
        loop {
            let current = self.context.origins().erasure_ledger();
            if current != ledger {
                ledger = current;
                searches = 0;
                search_at = Instant::now();
            }

            let has_erased = !ledger.for_member(self.context.member).erased.is_empty();
            if has_erased && search_at <= Instant::now() {
                if let Err(error) = self.remove_erased().await {
                    tracing::error!(%error, "failed to remove erased drafts from the inbox");
                }
                search_at = Instant::now() + SEARCH_DELAY.delay(searches);
                searches += 1;
            }

            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn remove_erased(&self) -> Result<(), ServiceError> {
        let entries = self
            .with_storage(|storage| storage.entries(|it| it.decision.as_deref() != Some(ERASED)))
            .await?;
        let items = entries.iter().flat_map(items_of).cloned().collect();

        let reader = self.catalog.fully_cleared_reader();
        let erased = reader.erased_items(items).await?;
        if erased.is_empty() {
            return Ok(());
        }

        let federation = self.federation();
        let turn = self.turn.clone().lock_owned().await;
        self.write(turn, move |storage| erase(storage, &federation, &erased))
            .await
    }
}

fn items_of(entry: &Entry) -> impl Iterator<Item = &String> {
    entry.submission.external_id.iter().chain(&entry.references)
}

/// Returns whether `entry` only revokes an indicator. It quotes nothing, and a readdressed copy may still need it.
fn is_pending_revocation(entry: &Entry) -> bool {
    let id = entry.submission.external_id.as_deref();
    entry.is_pending() && !entry.has_indicators && id.is_some_and(is_stix_indicator)
}

/// Removes the titles and drafts of the `erased` items, and rejects those submissions that are pending.
pub(super) fn erase(
    storage: &InboxStorage,
    federation: &str,
    erased: &BTreeSet<String>,
) -> Result<(), ServiceError> {
    let is_erased = |entry: &Entry| {
        !is_pending_revocation(entry) && items_of(entry).any(|item| erased.contains(item))
    };
    let requests = storage.requests()?;
    let affected = Vec::from_iter(requests.values().flatten().filter(|entry| is_erased(entry)));

    for Entry { submission, .. } in &affected {
        storage
            .assembler
            .lock()
            .close(&submission.by, &submission.id);
    }

    for (request, entries) in &requests {
        // An envelope can still hold a replaced version that no submission names, so trim all of the submitter's.
        let is_same_submitter =
            |entry: &Entry| affected.iter().any(|it| it.has_submitter_of(entry));
        if !entries.first().is_some_and(is_same_submitter) {
            continue;
        }

        let mut entries = entries.clone();
        let mut has_changed = false;
        for entry in entries.iter_mut().filter(|entry| is_erased(entry)) {
            if entry.is_pending() {
                entry.submission.state = SubmissionState::Rejected;
                entry.submission.decided_at = Some(wall());
            }
            entry.submission.title.clear();
            entry.submission.decision = Some(ERASED.to_owned());
            has_changed = true;
        }

        let envelope = trimmed_envelope(storage, federation, request, &entries)?;
        if has_changed || envelope.is_some() {
            storage.rewrite(request, entries, envelope.as_deref())?;
        }
    }

    Ok(())
}

/// Returns the envelope of `request` with only the drafts that are pending in `entries`, or `None` if it has no others.
fn trimmed_envelope(
    storage: &InboxStorage,
    federation: &str,
    request: &str,
    entries: &[Entry],
) -> Result<Option<Vec<u8>>, ServiceError> {
    let pending = Vec::from_iter(entries.iter().filter(|entry| entry.is_pending()));
    let Some(first) = pending.first() else {
        // Saving the entries deletes the envelope.
        return Ok(None);
    };
    let is_pending = |id: &str| {
        pending
            .iter()
            .any(|entry| entry.submission.external_id.as_deref() == Some(id))
    };

    let envelope = storage.read(request, "envelope")?;
    if first.submission.from_source {
        let corrupt = |error| ServiceError::fault(format!("a stored draft is corrupt: {error}"));
        let mut drafts: BTreeMap<String, &RawValue> =
            serde_json::from_slice(&envelope).map_err(corrupt)?;
        if drafts.len() == pending.len() {
            return Ok(None);
        }

        drafts.retain(|id, _| is_pending(id));
        return serde_json::to_vec(&drafts).map(Some).map_err(corrupt);
    }

    let mut wanted = BTreeSet::new();
    let mut unwanted = BTreeSet::new();
    for proposal in parse_envelope(&envelope, federation)? {
        if is_pending(&proposal.item.external_id) {
            wanted.extend(related_items(&proposal.item));
        } else {
            unwanted.extend(related_items(&proposal.item));
        }
    }
    if unwanted.is_empty() {
        return Ok(None);
    }

    let (mut group, _) = Group::parse(&envelope, wall())?;
    group.remove(unwanted, wanted);
    Ok(Some(group.envelope().into_bytes()))
}
