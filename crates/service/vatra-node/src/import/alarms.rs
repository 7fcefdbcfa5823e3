//! Alerts that our own systems raise: through the webhook of Alertmanager, or under an external ID.

use std::collections::BTreeSet;

use vatra_api_types::{
    IfMatch, ImportReport, ImportRequest, NoticeKind, ServiceError, ServiceErrorKind, WriteResult,
};
use vatra_formats::identity::{self, fingerprint};
use vatra_formats::import::{ImportDefaults, alertmanager};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Sector, Tlp};
use vatra_schema::foreign::alert_id;

use super::plan::alarms::{latest, next_occurrence};
use super::{Imports, admit};
use crate::read::ImportScope;
use crate::records::{NewAlert, OnExisting};

/// Time after its start for which an alarm is new even though its predecessor can no longer be compared with it.
const RECENT_MS: u64 = 24 * 3_600_000;

/// Who may read the alerts of a webhook, and what they concern.
#[derive(Clone, Debug, Default)]
pub struct AlarmSettings {
    /// The label. Defaults to TLP:AMBER, or to the caller's clearance if that is lower.
    pub tlp: Option<Tlp>,
    /// Member codes, `@group`, `@all`, or `@federation` alone. Empty means this member.
    pub audience: Vec<String>,
    /// The sectors. Empty means `digital-infrastructure`.
    pub sectors: Vec<Sector>,
}

impl Imports {
    /// Imports a notification from Alertmanager. Returns when its alerts are on disk.
    ///
    /// Fails with `Invalid`, and changes nothing, if `body` is invalid. Also fails if any alarm is refused, because
    /// Alertmanager looks only at the status of the response.
    pub async fn import_alarms(
        &self,
        caller: &Caller,
        body: &[u8],
        settings: AlarmSettings,
    ) -> Result<ImportReport, ServiceError> {
        let tlp = settings.tlp.unwrap_or(caller.clearance().min(Tlp::Amber));
        let audience = match settings.audience.as_slice() {
            [] => Some(vec![self.context.member.to_string()]),
            [only] if only == "@federation" => None,
            _ => Some(settings.audience),
        };
        let defaults = ImportDefaults {
            audience,
            sectors: settings.sectors,
            ..ImportDefaults::default()
        };

        let imported = alertmanager::read(body, tlp, &defaults, wall()).map_err(|problem| {
            ServiceError::new(ServiceErrorKind::Invalid, problem.to_string())
                .with_field(problem.field)
                .with_remedy(problem.remedy.unwrap_or_default())
        })?;

        let mut admission = ImportReport::default();
        let items = imported
            .into_iter()
            .filter_map(|item| admit(item, Tlp::Red, &mut admission));
        let request = ImportRequest {
            items: items.collect(),
            take_over: false,
        };

        let mut report = self.import_file(caller, request).await?;
        report.counts.add(admission.counts);
        report.problems.extend(admission.problems);

        match report
            .problems
            .iter()
            .find(|notice| notice.kind == NoticeKind::Rejected)
        {
            Some(notice) => {
                let detail = format!("{} was refused: {}", notice.location, notice.problem);
                let remedy = notice
                    .remedy
                    .as_deref()
                    .unwrap_or("check the parameters of the URL and the clearance of the token");
                Err(ServiceError::new(ServiceErrorKind::Invalid, detail).with_remedy(remedy))
            }
            None => Ok(report),
        }
    }

    /// Creates or updates the alert that has the external ID of `draft`. If that has ended, this updates the item's
    /// latest occurrence or begins a new one.
    pub async fn put_alert(
        &self,
        caller: &Caller,
        mut draft: AlertDraft,
        if_match: IfMatch,
    ) -> Result<WriteResult, ServiceError> {
        let write = |draft| {
            let alert = NewAlert {
                draft,
                nonce: None,
                on_existing: OnExisting::Update,
            };
            self.records.create_alert(caller, alert, if_match.clone())
        };

        // Most items never end and fire again, so they are spared the search for their occurrences.
        if !self.has_ended(caller, &draft)? {
            match write(draft.clone()).await {
                Err(error) if error.kind == ServiceErrorKind::Gone => {}
                result => return result,
            }
        }

        if let Some(id) = self.current_occurrence(caller, &draft).await? {
            draft.external_id = Some(id);
        }
        write(draft).await
    }

    /// Returns whether the first occurrence of the item of `draft` is stored, and has ended.
    fn has_ended(&self, caller: &Caller, draft: &AlertDraft) -> Result<bool, ServiceError> {
        let member = self.context.member;
        let audience = self
            .records
            .resolve_audience(caller, &mut draft.audience.clone())?;
        let writers = BTreeSet::from_iter(draft.writers.iter().copied().chain([member]));

        let item = draft.external_id.as_deref().unwrap_or_default();
        let id = alert_id(member, item, Vec::from_iter(writers), audience);
        let summary = self.catalog.unchecked_summary(id);
        Ok(summary.is_some_and(|summary| summary.status.is_terminal()))
    }

    /// Returns the external ID of the occurrence that `draft` describes, or `None` for the first.
    async fn current_occurrence(
        &self,
        caller: &Caller,
        draft: &AlertDraft,
    ) -> Result<Option<String>, ServiceError> {
        let item = draft.external_id.clone().unwrap_or_default();
        let scope = match draft.kind {
            AlertKind::Incident | AlertKind::Outage => ImportScope::Warnings,
            _ => ImportScope::All,
        };

        let reader = self.catalog.reader(caller);
        let holders = reader
            .holders(BTreeSet::from([fingerprint(&item)]), scope)
            .await?;
        let mut occurrences = holders.of([fingerprint(&item)]);
        occurrences.retain(|alert| identity::item_of(alert) == Some(&item));

        let Some(latest) = latest(&occurrences) else {
            // Every occurrence was erased or pruned. The core refuses a start that an erased one had.
            let was_erased = !reader
                .erased_items(BTreeSet::from([item.clone()]))
                .await?
                .is_empty();
            let start = draft
                .onset
                .or(draft.source_modified.filter(|_| !was_erased));
            let start = start
                .filter(|start| wall() < start.plus(RECENT_MS) && draft.source_status.is_none());
            return Ok(start.map(|start| identity::occurrence_id(&item, start)));
        };

        // A late retry must not change the occurrence that has followed.
        if draft.onset < latest.onset
            && let Some(earlier) = occurrences
                .iter()
                .find(|it| it.onset.is_some() && it.onset == draft.onset)
        {
            return Ok(earlier.external_id.clone());
        }

        match next_occurrence(draft, latest) {
            Some(start) if latest.status.is_terminal() => {
                Ok(Some(identity::occurrence_id(&item, start)))
            }
            _ => Ok(latest.external_id.clone()),
        }
    }
}
