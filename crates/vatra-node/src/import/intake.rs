//! Application of the items that a poll has downloaded: publication or review, withdrawals, and reports of problems.
//!
//! A problem with one item is reported and does not stop the source. A problem with the node, such as a full disk, fails
//! the poll, so that the cursor does not pass the item.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{IfMatch, Problem, ServiceError, ServiceErrorKind, SourceConfig, SourceKind};
use vatra_formats::import::cap::{candidate_filter, is_alert_of};
use vatra_formats::{ImportProblem, Imported, ImportedItem, ProblemCause, reconciliation};
use vatra_model::change::{Create, record_id};
use vatra_model::draft::AlertDraft;
use vatra_model::schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_model::view::AlertView;
use vatra_model::{MemberCode, WallMs};
use vatra_site::{CURSOR_BYTES_MAX, StreamPosition};
use vatra_sources::{Consumer, Cursor, Document, PollError};
use vatra_stream::Filter;

use super::Sources;
use super::report::Report;
use crate::audit::AuditEvent;
use crate::caller::Caller;
use crate::delivery::source_name;
use crate::records::{CloseAction, NewAlert, OnExisting, adds_readers};
use crate::runtime::clock::wall;

/// Number of drafts that are committed together. Each group waits in the queue for imports, behind other alerts.
const GROUP_DRAFTS: usize = 50;

/// The state of one poll.
pub(super) struct Intake<'a> {
    pub(super) sources: &'a Sources,
    /// The source's key in the site's state.
    pub(super) key: &'a str,
    pub(super) generation: u64,
    pub(super) config: &'a SourceConfig,
    pub(super) caller: Caller,
    pub(super) report: Report,
}

/// The items of one document, sorted by what must be done with them.
#[derive(Default)]
struct SortedItems {
    drafts: Vec<AlertDraft>,
    withdrawals: Vec<Withdrawal>,
    /// The external IDs of the items whose label now exceeds what the source may import.
    restricted: Vec<String>,
    /// The external IDs of all items.
    listed: BTreeSet<String>,
}

/// An item that its publisher has withdrawn.
struct Withdrawal {
    external_id: String,
    at: Option<WallMs>,
    reason: Option<String>,
}

impl Consumer for Intake<'_> {
    async fn apply(&mut self, document: Document) -> Result<(), PollError> {
        self.report.counts.skipped += document.returned as u64;
        let SortedItems {
            mut drafts,
            withdrawals,
            restricted,
            listed,
        } = self.sort(&document.name, document.items);

        if self.config.review && self.config.kind == SourceKind::Kev {
            self.remove_reviewed(&mut drafts, document.new_since)
                .await?;
        }
        self.import(drafts).await?;

        // A withdrawal may refer to an alert of the same document, so it comes last.
        self.withdraw(withdrawals).await?;
        self.report_restricted(restricted).await?;

        if let Some(catalogue) = document.catalogue
            && !listed.is_empty()
        {
            let active = self.active_alerts(catalogue.prefix).await?;
            for id in reconciliation::delisted(&catalogue, &listed, active) {
                self.report.add_problem(
                    &id,
                    "is no longer in the catalogue, but its alert is still active",
                    wall(),
                );
            }
        }

        Ok(())
    }

    fn skip(&mut self, name: &str, reason: &str) {
        self.reject(name, reason);
    }

    async fn checkpoint(&mut self, cursor: &Cursor) {
        self.save(cursor).await;
    }
}

impl Intake<'_> {
    /// Records the cursor and the report in the site's state.
    pub(super) async fn save(&self, cursor: &Cursor) {
        let place = StreamPosition {
            cursor: String::new(),
            portable: Some(cursor.encode(CURSOR_BYTES_MAX)),
            at: wall(),
        };
        self.sources
            .context
            .site()
            .advance(self.key, self.generation, place, self.report.encode())
            .await;
    }

    /// Sorts the items of the document `name`, and reports those that cannot be imported.
    fn sort(&mut self, name: &str, items: Vec<Imported>) -> SortedItems {
        let mut sorted = SortedItems::default();

        for Imported {
            location,
            external_id,
            source_modified,
            result,
            ..
        } in items
        {
            sorted.listed.insert(external_id.clone());

            match result {
                Ok(ImportedItem::Alert(draft)) if !self.caller.is_cleared_for(draft.tlp) => {
                    self.reject(
                        &external_id,
                        &format!(
                            "is labelled {}, which exceeds the source's --tlp",
                            draft.tlp
                        ),
                    );
                    sorted.restricted.push(external_id);
                }
                Ok(ImportedItem::Alert(mut draft)) => {
                    draft.source_modified = source_modified.or(draft.source_modified);
                    sorted.drafts.push(*draft);
                }
                Ok(ImportedItem::Withdrawn { reason }) => {
                    sorted.withdrawals.push(Withdrawal {
                        external_id,
                        at: source_modified,
                        reason,
                    });
                }
                Err(problem) if problem.cause == ProblemCause::Unpublished => {
                    self.report.counts.skipped += 1
                }
                Err(problem) if external_id.is_empty() => {
                    self.reject(&format!("{name}, {location}"), &self.describe(&problem));
                }
                Err(problem) => {
                    self.reject(&external_id, &self.describe(&problem));
                    if reconciliation::is_restricted(&problem) {
                        sorted.restricted.push(external_id);
                    }
                }
            }
        }

        sorted
    }

    /// Publishes the drafts, or submits them for review, except those whose items have ended.
    async fn import(&mut self, mut drafts: Vec<AlertDraft>) -> Result<(), PollError> {
        let ended = self.ended_items(&drafts).await?;
        let count_before = drafts.len();
        drafts.retain(|draft| !ended.contains(id_of(draft)));
        self.report.counts.skipped += (count_before - drafts.len()) as u64;

        let mut drafts = drafts.into_iter().peekable();
        while drafts.peek().is_some() {
            let group = Vec::from_iter(drafts.by_ref().take(GROUP_DRAFTS));
            if self.config.review {
                self.submit(group).await?;
            } else {
                self.publish(group).await?;
            }
        }

        Ok(())
    }

    /// Handles the items that their publisher has restricted since they were imported.
    async fn report_restricted(&mut self, external_ids: Vec<String>) -> Result<(), PollError> {
        // A waiting draft of a restricted item still has the earlier label.
        if self.config.review && !external_ids.is_empty() {
            self.sources
                .inbox
                .discard_drafts(self.name(), external_ids.clone())
                .await
                .map_err(inbox_error)?;
        }

        for alert in self.active_alerts_of(external_ids).await? {
            let id = alert.external_id.as_deref().unwrap_or_default();
            let reason = reconciliation::still_active(&alert);
            self.report.add_problem(
                id,
                &format!("has been restricted by its source, but {reason}"),
                wall(),
            );
        }

        Ok(())
    }

    fn reject(&mut self, item: &str, reason: &str) {
        self.report.counts.rejected += 1;
        self.report.add_problem(item, reason, wall());
    }

    /// The report is not encrypted, so it must not quote the values of an item that may be restricted.
    fn describe(&self, problem: &ImportProblem) -> String {
        match &problem.remedy {
            _ if problem.cause == ProblemCause::Invalid && self.config.tlp > Tlp::Green => {
                format!("{} is invalid", problem.field)
                    .trim_start()
                    .to_owned()
            }
            Some(remedy) => format!("{problem}; {remedy}"),
            None => problem.to_string(),
        }
    }

    /// Counts an item that the node has refused. Fails if the cause is the node and not the item.
    fn count_refusal(&mut self, id: &str, error: &ServiceError) -> Result<(), PollError> {
        match error.kind {
            ServiceErrorKind::Gone => self.report.counts.skipped += 1,
            // The alert has been ended in Vatra.
            ServiceErrorKind::Conflict if error.field.is_none() => self.report.counts.skipped += 1,
            ServiceErrorKind::Invalid => {
                let field = error.field.clone().unwrap_or_default();
                let detail = error.detail.clone();
                let problem = ImportProblem {
                    field,
                    detail,
                    cause: ProblemCause::Invalid,
                    remedy: None,
                };
                self.reject(id, &self.describe(&problem));
            }
            ServiceErrorKind::Conflict
            | ServiceErrorKind::NotCleared
            | ServiceErrorKind::NotFound => {
                self.reject(id, &error.detail);
            }
            _ => {
                return Err(PollError::temporary(format!(
                    "the node cannot store the alerts: {error}"
                )));
            }
        }

        Ok(())
    }

    async fn publish(&mut self, drafts: Vec<AlertDraft>) -> Result<(), PollError> {
        let mut ids = Vec::new();
        let mut alerts = Vec::new();
        for mut draft in drafts {
            if let Err(error) = draft.normalize() {
                self.count_refusal(id_of(&draft), &error.into())?;
                continue;
            }

            ids.push(id_of(&draft).to_owned());
            alerts.push(NewAlert {
                draft,
                nonce: None,
                on_existing: OnExisting::Update,
            });
        }

        let results = self
            .sources
            .records
            .create_alerts(&self.caller, alerts)
            .await;
        for (id, result) in ids.iter().zip(results) {
            let counts = &mut self.report.counts;
            match &result {
                Ok(written) if written.created => counts.new += 1,
                Ok(written) if written.changed => counts.updated += 1,
                Ok(_) => counts.unchanged += 1,
                Err(error) => self.count_refusal(id, error)?,
            }

            match result.map(|written| written.kept) {
                Ok(kept) if kept.is_empty() => self.report.clear_problem(id),
                Ok(kept) => self.report.add_problem(
                    id,
                    &format!("kept the local value of {}", kept.join(", ")),
                    wall(),
                ),
                Err(_) => {}
            }
        }

        Ok(())
    }

    /// Removes the entries of the KEV catalogue that have been offered for review before, and have no changed alert.
    async fn remove_reviewed(
        &self,
        drafts: &mut Vec<AlertDraft>,
        new_since: Option<WallMs>,
    ) -> Result<(), PollError> {
        let released = self.active_alerts("kev:").await?.into_iter();
        let released =
            BTreeMap::from_iter(released.map(|alert| (alert.external_id, alert.source_states)));
        drafts.retain(|draft| match released.get(&draft.external_id) {
            Some(states) => {
                let hash = draft.source_state().hash;
                states.iter().all(|state| state.hash != hash)
            }
            None => draft.effective >= new_since && !self.was_imported(id_of(draft)),
        });
        Ok(())
    }

    /// Returns the external IDs of the `drafts` that would bring back an item that has ended or was erased.
    ///
    /// A tombstone applies to one audience, and replacing a source reads it again. Without this check, a wider `--to`
    /// would disclose erased items to new readers.
    async fn ended_items(&self, drafts: &[AlertDraft]) -> Result<BTreeSet<String>, PollError> {
        let mut names = self.config.audience.clone();
        let audience = self
            .sources
            .records
            .resolve_audience(&self.caller, &mut names)
            .map_err(PollError::temporary)?;

        let mut candidates = vec![audience.clone()];
        for earlier in self.sources.context.origins().keys.own_audiences() {
            if earlier.exercise().is_none() && adds_readers(&earlier, audience.as_ref()) {
                candidates.push(Some(earlier));
            }
        }

        let member = self.sources.context.member;
        let catalog = self.sources.catalog.clone();
        let ids = Vec::from_iter(drafts.iter().map(|draft| id_of(draft).to_owned()));
        let reader = catalog.fully_cleared_reader();
        let ended = reader.read_unaudited(move |records| {
            let mut ended = BTreeSet::new();

            for id in &ids {
                let Some(mut create) = create_of(member, id) else {
                    continue;
                };

                for candidate in &candidates {
                    create.audience.clone_from(candidate);
                    let record = record_id(member, &create);
                    let has_ended = match catalog.unchecked_summary(record) {
                        // The draft is an update, so it creates nothing.
                        Some(_) if *candidate == audience => break,
                        Some(summary) => summary.status.is_terminal(),
                        None => records.has_tombstone(record, member)?,
                    };

                    if has_ended {
                        ended.insert(id.clone());
                    }
                }
            }

            Ok(ended)
        });

        ended.await.map_err(PollError::temporary)
    }

    fn name(&self) -> &str {
        source_name(self.key).unwrap_or(self.key)
    }

    async fn submit(&mut self, drafts: Vec<AlertDraft>) -> Result<(), PollError> {
        let count = drafts.len() as u64;
        self.sources
            .inbox
            .submit_drafts(self.name(), drafts)
            .await
            .map_err(inbox_error)?;
        self.report.counts.submitted += count;
        Ok(())
    }

    /// Cancels the alerts of withdrawn items, or submits their cancellation for review.
    async fn withdraw(&mut self, withdrawals: Vec<Withdrawal>) -> Result<(), PollError> {
        let mut ids = Vec::from_iter(
            withdrawals
                .iter()
                .map(|withdrawal| withdrawal.external_id.clone()),
        );
        let active = self.active_alerts_of(ids.clone()).await?;

        if self.config.review && !ids.is_empty() {
            self.report.counts.submitted += active.len() as u64;
            ids.extend(active.into_iter().filter_map(|alert| alert.external_id));
            return self
                .sources
                .inbox
                .submit_withdrawals(self.name(), ids)
                .await
                .map_err(inbox_error);
        }

        for withdrawal in &withdrawals {
            let applies = |alert: &&AlertView| {
                is_alert_of(alert, &withdrawal.external_id)
                    && reconciliation::is_withdrawn(alert, withdrawal.at)
            };
            let alerts = Vec::from_iter(active.iter().filter(applies));
            if alerts.is_empty() {
                self.report.counts.unchanged += 1;
            }

            for alert in alerts {
                self.cancel(alert, withdrawal).await?;
            }
        }

        Ok(())
    }

    async fn cancel(
        &mut self,
        alert: &AlertView,
        withdrawal: &Withdrawal,
    ) -> Result<(), PollError> {
        let reason = Some(reconciliation::withdrawal_reason(
            withdrawal.reason.as_deref(),
        ));
        let result = self
            .sources
            .records
            .close_alert(
                &self.caller,
                alert.id,
                CloseAction::Cancel,
                reason,
                IfMatch::default(),
            )
            .await;
        if let Err(error) = result {
            return self.count_refusal(&withdrawal.external_id, &error);
        }

        self.report.counts.withdrawn += 1;
        let event = AuditEvent::done(
            self.caller.actor(),
            "cancelAlert",
            vec![alert.id.to_string()],
        );
        self.sources.context.audit().record(event);
        Ok(())
    }

    /// Returns whether this member has an alert for the item, for any audience. Reads no record.
    fn was_imported(&self, external_id: &str) -> bool {
        let member = self.sources.context.member;
        let Some(mut create) = create_of(member, external_id) else {
            return false;
        };

        let audiences = self.sources.context.origins().keys.own_audiences();
        for audience in audiences.into_iter().map(Some).chain([None]) {
            create.audience = audience;
            if self
                .sources
                .catalog
                .unchecked_summary(record_id(member, &create))
                .is_some()
            {
                return true;
            }
        }

        false
    }

    /// Returns this member's active alerts for the items with these external `ids`, including readdressed copies.
    async fn active_alerts_of(&self, mut ids: Vec<String>) -> Result<Vec<AlertView>, PollError> {
        // Most such items have never been imported, and the search is expensive. The ID of a CAP message need not be
        // that of its alert.
        ids.retain(|id| self.config.kind == SourceKind::Cap || self.was_imported(id));
        let filters = BTreeSet::from_iter(ids.iter().map(|id| candidate_filter(id)));
        let (Some(first), Some(last)) = (filters.first(), filters.last()) else {
            return Ok(Vec::new());
        };

        let prefix = String::from_iter(
            first
                .chars()
                .zip(last.chars())
                .map_while(|(a, b)| (a == b).then_some(a))
                .take(64),
        );
        let mut alerts = self.active_alerts(prefix.trim_end_matches('*')).await?;
        alerts.retain(|alert| ids.iter().any(|id| is_alert_of(alert, id)));
        Ok(alerts)
    }

    /// Returns this member's active alerts whose external ID starts with `prefix`, whatever their label.
    async fn active_alerts(&self, prefix: &str) -> Result<Vec<AlertView>, PollError> {
        let member = self.sources.context.member;
        let conditions = [
            format!("external_id={prefix}*"),
            format!("owner={member}"),
            "status=active".to_owned(),
        ];
        let filter = Filter::default()
            .with(&conditions)
            .map_err(PollError::temporary)?;

        let reader = self.sources.catalog.fully_cleared_reader();
        reader
            .read_unaudited(move |records| records.all_alerts(&filter))
            .await
            .map_err(PollError::temporary)
    }
}

fn inbox_error(problem: Problem) -> PollError {
    PollError::temporary(format!("failed to submit for review: {}", problem.detail))
}

fn id_of(draft: &AlertDraft) -> &str {
    draft.external_id.as_deref().unwrap_or_default()
}

/// Returns a create from which the ID of an item's alert follows, once its audience is set.
fn create_of(member: MemberCode, external_id: &str) -> Option<Create> {
    // Only the owner, the writers, the external ID and the audience determine the ID of a record.
    let draft = AlertDraft {
        external_id: Some(external_id.to_owned()),
        ..AlertDraft::new(
            AlertKind::Threat,
            "-".to_owned(),
            Severity::Unknown,
            vec![Sector::Energy],
            Tlp::Clear,
        )
    };
    draft
        .into_creates(member, [0; 16])
        .ok()
        .map(|creates| creates.alert)
}
