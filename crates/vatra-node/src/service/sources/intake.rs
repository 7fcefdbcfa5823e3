//! Application of the items that a poll has downloaded: publication or review, withdrawals, and reports of problems.
//!
//! A problem with one item is reported and does not stop the source. A problem with the node, such as a full disk, fails
//! the poll, so that the cursor does not pass the item.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api::{
    AlertService as _, Api, AuditEvent, Caller, CloseAction, ListQuery, NewAlert, OnExisting,
};
use vatra_api_types::limits::PAGE_ITEMS_MAX;
use vatra_api_types::{IfMatch, Problem, ServiceError, ServiceErrorKind, SourceConfig, SourceKind};
use vatra_formats::import::cap::{candidate_filter, is_alert_of};
use vatra_formats::{ImportProblem, Imported, ImportedItem, ProblemCause, reconciliation};
use vatra_model::change::{Create, record_id};
use vatra_model::draft::AlertDraft;
use vatra_model::schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_model::view::AlertView;
use vatra_model::{Audience, MemberCode, RecordKind, WallMs};
use vatra_site::{CURSOR_BYTES_MAX, StreamPosition};
use vatra_sources::{Consumer, Cursor, Document, PollError};
use vatra_stream::Filter;

use super::report::Report;
use super::source_name;
use crate::runtime::clock::wall;
use crate::service::{NodeService, lists};

/// Number of drafts that are committed together. Each group waits in the queue for imports, behind other alerts.
const GROUP_DRAFTS: usize = 50;

/// The state of one poll.
pub(super) struct Intake<'a> {
    pub(super) service: &'a NodeService,
    pub(super) api: &'a Api<NodeService>,
    /// The source's key in the site's state.
    pub(super) key: &'a str,
    pub(super) generation: u64,
    pub(super) config: &'a SourceConfig,
    pub(super) caller: Caller,
    pub(super) report: Report,
}

impl Consumer for Intake<'_> {
    async fn apply(
        &mut self,
        Document {
            name,
            items,
            returned,
            catalogue,
            new_since,
        }: Document,
    ) -> Result<(), PollError> {
        self.report.counts.skipped += returned as u64;
        let (mut drafts, mut withdrawn, mut restricted, mut listed) =
            (vec![], vec![], vec![], BTreeSet::new());
        for Imported {
            location,
            external_id,
            source_modified,
            result,
            ..
        } in items
        {
            listed.insert(external_id.clone());
            match result {
                Ok(ImportedItem::Alert(draft)) if draft.tlp > self.config.tlp => {
                    self.reject(
                        &external_id,
                        &format!(
                            "is labelled {}, which exceeds the source's --tlp",
                            draft.tlp
                        ),
                    );
                    restricted.push(external_id);
                }
                Ok(ImportedItem::Alert(mut draft)) => {
                    draft.source_modified = source_modified.or(draft.source_modified);
                    drafts.push(*draft);
                }
                Ok(ImportedItem::Withdrawn { reason }) => {
                    withdrawn.push((external_id, source_modified, reason))
                }
                Err(problem) if problem.cause == ProblemCause::Unpublished => {
                    self.report.counts.skipped += 1
                }
                Err(problem) if external_id.is_empty() => {
                    self.reject(&format!("{name}, {location}"), &self.describe(&problem));
                }
                Err(problem) => {
                    self.reject(&external_id, &self.describe(&problem));
                    restricted
                        .extend(reconciliation::is_restricted(&problem).then_some(external_id));
                }
            }
        }
        if self.config.review && self.config.kind == SourceKind::Kev {
            self.remove_reviewed(&mut drafts, new_since).await?;
        }
        let (ended, count) = (self.ended_items(&drafts).await?, drafts.len());
        drafts.retain(|draft| !ended.contains(id_of(draft)));
        self.report.counts.skipped += (count - drafts.len()) as u64;
        let mut drafts = drafts.into_iter().peekable();
        while drafts.peek().is_some() {
            let group = Vec::from_iter(drafts.by_ref().take(GROUP_DRAFTS));
            if self.config.review {
                self.submit(group).await
            } else {
                self.publish(group).await
            }?;
        }
        // A withdrawal may refer to an alert of the same document, so it comes last.
        self.withdraw(withdrawn).await?;
        // A waiting draft of a restricted item still has the earlier label.
        if self.config.review && !restricted.is_empty() {
            self.api
                .discard_drafts(self.name(), restricted.clone())
                .await
                .map_err(inbox_error)?;
        }
        for alert in self.active_alerts_of(restricted).await? {
            let (id, reason) = (
                alert.external_id.as_deref().unwrap_or_default(),
                reconciliation::still_active(&alert),
            );
            self.report.add_problem(
                id,
                &format!("has been restricted by its source, but {reason}"),
                wall(),
            );
        }
        if let Some(catalogue) = catalogue.filter(|_| !listed.is_empty()) {
            for id in reconciliation::delisted(
                &catalogue,
                &listed,
                self.active_alerts(catalogue.prefix).await?,
            ) {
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

impl Intake<'_> {
    /// Records the cursor and the report in the site's state.
    pub(super) async fn save(&self, cursor: &Cursor) {
        let place = StreamPosition {
            cursor: String::new(),
            portable: Some(cursor.encode(CURSOR_BYTES_MAX)),
            at: wall(),
        };
        self.service
            .inner
            .shared
            .site
            .advance(self.key, self.generation, place, self.report.encode())
            .await;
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
                let (field, detail) = (
                    error.field.clone().unwrap_or_default(),
                    error.detail.clone(),
                );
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
        let (mut ids, mut alerts) = (Vec::new(), Vec::new());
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
        for (id, result) in ids
            .iter()
            .zip(self.service.create_alerts(&self.caller, alerts).await)
        {
            let counts = &mut self.report.counts;
            match &result {
                Ok(receipt) if receipt.created => counts.new += 1,
                Ok(receipt) if receipt.changed => counts.updated += 1,
                Ok(_) => counts.unchanged += 1,
                Err(error) => self.count_refusal(id, error)?,
            }
            match result.map(|receipt| receipt.kept) {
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
            .service
            .resolve_audience(&self.caller, &mut names)
            .map_err(PollError::temporary)?;
        let ids = Vec::from_iter(drafts.iter().map(|draft| id_of(draft).to_owned()));
        let read = self.service.read(move |inner| {
            let (views, member) = (&inner.shared.views, inner.member);
            let is_widened = |old: &Audience| {
                let adds_reader =
                    |new: &Audience| new.members().iter().any(|code| !old.contains(*code));
                old.exercise().is_none() && audience.as_ref().is_none_or(adds_reader)
            };
            let mut candidates = vec![audience.clone()];
            candidates.extend(
                views
                    .origins
                    .keys
                    .own_audiences()
                    .into_iter()
                    .filter(is_widened)
                    .map(Some),
            );
            let (snapshot, mut ended) = (views.reader.snapshot()?, BTreeSet::new());
            for id in &ids {
                let Some(mut create) = create_of(member, id) else {
                    continue;
                };
                for candidate in &candidates {
                    create.audience.clone_from(candidate);
                    let record = record_id(member, &create);
                    let status = inner
                        .shared
                        .listing
                        .read()
                        .get(record)
                        .map(|row| row.summary.status);
                    let has_ended = match status {
                        // The draft is an update, so it creates nothing.
                        Some(_) if *candidate == audience => break,
                        Some(status) => status.is_terminal(),
                        None => !views.tombstones(&snapshot, record, member)?.is_empty(),
                    };
                    if has_ended {
                        ended.insert(id.clone());
                    }
                }
            }
            Ok(ended)
        });
        read.await.map_err(PollError::temporary)
    }

    fn name(&self) -> &str {
        source_name(self.key).unwrap_or(self.key)
    }

    async fn submit(&mut self, drafts: Vec<AlertDraft>) -> Result<(), PollError> {
        let count = drafts.len() as u64;
        self.api
            .submit_for_review(self.name(), drafts)
            .await
            .map_err(inbox_error)?;
        self.report.counts.submitted += count;
        Ok(())
    }

    /// Cancels the alerts of withdrawn items, each given by its external ID, time and reason.
    async fn withdraw(
        &mut self,
        items: Vec<(String, Option<WallMs>, Option<String>)>,
    ) -> Result<(), PollError> {
        let (service, active) = (
            self.service,
            self.active_alerts_of(items.iter().map(|(id, ..)| id.clone()).collect())
                .await?,
        );
        if self.config.review && !items.is_empty() {
            self.report.counts.submitted += active.len() as u64;
            let ids = items
                .into_iter()
                .map(|(id, ..)| id)
                .chain(active.into_iter().filter_map(|it| it.external_id));
            let ids = Vec::from_iter(ids);
            return self
                .api
                .submit_withdrawals(self.name(), ids)
                .await
                .map_err(inbox_error);
        }
        for (id, at, reason) in items {
            let applies = |alert: &&AlertView| {
                is_alert_of(alert, &id) && reconciliation::is_withdrawn(alert, at)
            };
            let alerts = Vec::from_iter(active.iter().filter(applies).map(|alert| alert.id));
            self.report.counts.unchanged += u64::from(alerts.is_empty());
            for alert in alerts {
                let reason = Some(reconciliation::withdrawal_reason(reason.as_deref()));
                match service
                    .close_alert(
                        &self.caller,
                        alert,
                        CloseAction::Cancel,
                        reason,
                        IfMatch::default(),
                    )
                    .await
                {
                    Ok(_) => {
                        self.report.counts.withdrawn += 1;
                        let event = AuditEvent::done(
                            self.caller.actor(),
                            "cancelAlert",
                            vec![alert.to_string()],
                        );
                        service.inner.shared.audit.record(event);
                    }
                    Err(error) => self.count_refusal(&id, &error)?,
                }
            }
        }
        Ok(())
    }

    /// Returns whether this member has an alert for the item, for any audience. Reads no record.
    fn was_imported(&self, external_id: &str) -> bool {
        let (member, shared) = (self.service.inner.member, &self.service.inner.shared);
        let Some(mut create) = create_of(member, external_id) else {
            return false;
        };
        shared
            .views
            .origins
            .keys
            .own_audiences()
            .into_iter()
            .map(Some)
            .chain([None])
            .any(|audience| {
                create.audience = audience;
                shared
                    .listing
                    .read()
                    .get(record_id(member, &create))
                    .is_some()
            })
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

    /// Returns this member's active alerts whose external ID starts with `prefix`.
    async fn active_alerts(&self, prefix: &str) -> Result<Vec<AlertView>, PollError> {
        let member = self.service.inner.member;
        let conditions = [
            format!("external_id={prefix}*"),
            format!("owner={member}"),
            "status=active".to_owned(),
        ];
        let first = ListQuery {
            filter: Filter::default()
                .with(&conditions)
                .map_err(PollError::temporary)?,
            id: None,
            indicator: None,
            clearance: Tlp::Red,
            since: None,
            before: None,
            limit: PAGE_ITEMS_MAX,
            is_grouped: false,
            is_by_urgency: false,
            bytes_max: usize::MAX,
            wants_total: false,
        };
        let read = self.service.read(move |inner| {
            let (mut query, mut alerts) = (first.clone(), Vec::new());
            loop {
                let page = lists::records(inner, RecordKind::Alert, &query)?;
                alerts.extend(
                    page.items
                        .iter()
                        .filter_map(|item| serde_json::from_slice::<AlertView>(&item.json).ok()),
                );
                query.before = page.next;
                if page.next.is_none() {
                    return Ok(alerts);
                }
            }
        });
        read.await.map_err(PollError::temporary)
    }
}
