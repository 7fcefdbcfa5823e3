//! Alerts that our own systems raise: through the webhook of Alertmanager, or under an external ID.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{
    IfMatch, ImportReport, ImportRequest, NoticeKind, Problem, ServiceError, ServiceErrorKind,
    WriteResult,
};
use vatra_formats::identity;
use vatra_formats::import::{ImportDefaults, alertmanager};
use vatra_protocol::WallMs;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::brief::ALARM_LIFETIME_MS;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertStatus, Sector, Tlp};
use vatra_schema::view::AlertView;

use super::{Imports, admit};
use crate::read::{Occurrences, RecordReader};
use crate::records::{ItemKey, Keep, NewAlert, OnExisting};

/// Maximum number of successive erased occurrences that a new one can follow without a later onset.
const ERASED_OCCURRENCES_MAX: u64 = 64;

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

/// What a version without a later date means for an item that its source has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Undated {
    /// The item has fired again.
    Recurs,
    /// It may precede that ending in a request that is being retried.
    MayBeRetry,
}

/// The occurrence of an item that a version describes.
enum Target {
    /// The one that has this external ID, or else the ID of the item.
    Existing(Option<String>),
    /// A new one with this number.
    New(WallMs),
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
            let remedy = problem.remedy.as_deref();
            ServiceError::new(ServiceErrorKind::Invalid, problem.to_string())
                .with_remedy(remedy.unwrap_or("correct the alarm at its sender"))
                .with_field(problem.field)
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

        let find = |kind| report.problems.iter().find(|notice| notice.kind == kind);
        if let Some(notice) = find(NoticeKind::Rejected) {
            let detail = format!("{} was refused: {}", notice.location, notice.problem);
            let remedy = notice
                .remedy
                .as_deref()
                .unwrap_or("check the parameters of the URL and the clearance of the token");
            let kind = match notice.error_kind {
                Some(ServiceErrorKind::Conflict) => ServiceErrorKind::Conflict,
                _ => ServiceErrorKind::Invalid,
            };
            return Err(ServiceError::new(kind, detail).with_remedy(remedy));
        }

        // The alert has ended or was erased since the write was planned. The retry gets a new plan.
        if let Some(notice) = find(NoticeKind::Skipped) {
            let detail = format!("{} was not applied: {}", notice.location, notice.problem);
            let error = ServiceError::new(ServiceErrorKind::Unavailable, detail);
            return Err(error.with_remedy("send the notification again"));
        }

        Ok(report)
    }

    /// Records for the health check that a notification was accepted, or else refused with `problem`.
    ///
    /// `sha256` is the hash of its token, which need not be valid, and `group` identifies its `groupKey`.
    pub async fn record_notification(
        &self,
        sha256: [u8; 32],
        group: Option<u64>,
        problem: Option<Problem>,
    ) {
        self.alarm_watch.record(sha256, group, problem).await;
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
        if !self.has_ended(caller, &draft) {
            let result = write(draft.clone()).await;
            if !is_gone(&result) {
                return result;
            }
        }

        self.select_occurrences(caller, vec![&mut draft], Undated::Recurs)
            .await?;
        write(draft).await
    }

    /// Like [`Imports::put_alert`] for a batch of alerts, in few commits. Returns one result per alert, in order.
    ///
    /// A batch can hold both the start and the end of an item, so only a later date or a new onset begins a new occurrence.
    pub async fn put_alerts(
        &self,
        caller: &Caller,
        alerts: Vec<NewAlert>,
    ) -> Vec<Result<WriteResult, ServiceError>> {
        let mut results = Vec::with_capacity(alerts.len());
        let mut wave = Vec::new();
        let mut wave_items = BTreeSet::new();

        for alert in alerts {
            if let Some(item) = &alert.draft.external_id {
                // The occurrence that a version belongs to depends on the earlier versions, so those are written first.
                if wave_items.contains(item) {
                    results.extend(self.put_wave(caller, std::mem::take(&mut wave)).await);
                    wave_items.clear();
                }
                wave_items.insert(item.clone());
            }
            wave.push(alert);
        }

        results.extend(self.put_wave(caller, wave).await);
        results
    }

    /// Writes `alerts`, whose external IDs must differ. Returns one result per alert, in order.
    async fn put_wave(
        &self,
        caller: &Caller,
        alerts: Vec<NewAlert>,
    ) -> Vec<Result<WriteResult, ServiceError>> {
        let (mut recurring, others): (BTreeMap<_, _>, BTreeMap<_, _>) = alerts
            .into_iter()
            .enumerate()
            .partition(|(_, alert)| self.has_ended(caller, &alert.draft));

        let mut results = BTreeMap::new();
        let first_attempts = others.values().cloned().collect();
        let written = self.records.create_alerts(caller, first_attempts).await;
        for ((index, alert), result) in others.into_iter().zip(written) {
            if is_gone(&result) {
                recurring.insert(index, alert);
            } else {
                results.insert(index, result);
            }
        }

        if !recurring.is_empty() {
            let (indexes, mut alerts): (Vec<_>, Vec<_>) = recurring.into_iter().unzip();
            let drafts = alerts.iter_mut().map(|alert| &mut alert.draft).collect();
            let selected = self.select_occurrences(caller, drafts, Undated::MayBeRetry);
            let written = match selected.await {
                Ok(()) => self.records.create_alerts(caller, alerts).await,
                Err(error) => vec![Err(error); indexes.len()],
            };
            results.extend(indexes.into_iter().zip(written));
        }

        results.into_values().collect()
    }

    /// Returns whether the first occurrence of the item of `draft` is stored, and has ended.
    fn has_ended(&self, caller: &Caller, draft: &AlertDraft) -> bool {
        let Some(key) = ItemKey::of_alert(self.context.member, draft) else {
            return false;
        };

        // The write reports an audience that is invalid or forbidden.
        let names = draft.audience.as_deref();
        let Ok(audiences) = self.records.item_audiences(caller, names, Keep::SameNames) else {
            return false;
        };

        let all = audiences
            .candidates()
            .chain(audiences.wider.iter().map(Some));
        let mut records = all.map(|it| key.record(it));
        let summary = records.find_map(|record| self.catalog.unchecked_summary(record));
        summary.is_some_and(|summary| summary.status.is_terminal())
    }

    /// Gives each of `drafts` the external ID of the occurrence that it describes.
    async fn select_occurrences(
        &self,
        caller: &Caller,
        drafts: Vec<&mut AlertDraft>,
        undated: Undated,
    ) -> Result<(), ServiceError> {
        let items = drafts.iter().filter_map(|draft| draft.external_id.clone());
        let items = BTreeSet::from_iter(items);

        // The earlier occurrences may be of any kind.
        let reader = self.catalog.reader(caller);
        let found = reader.current_occurrences(items).await?;

        for draft in drafts {
            let Some(item) = &draft.external_id else {
                continue;
            };

            let occurrences = &found[item];
            let id = match current_occurrence(draft, occurrences, undated) {
                Target::Existing(id) => id.unwrap_or_else(|| item.clone()),
                Target::New(number) if occurrences.has_erased => {
                    skip_erased(&reader, item, draft.onset, number).await?
                }
                Target::New(number) => identity::occurrence_id(item, number),
            };
            draft.external_id = Some(id);
        }

        Ok(())
    }
}

/// Returns whether a write was refused because its alert was erased or pruned.
fn is_gone(result: &Result<WriteResult, ServiceError>) -> bool {
    result
        .as_ref()
        .is_err_and(|error| error.kind == ServiceErrorKind::Gone)
}

/// Returns the occurrence that `draft` describes.
fn current_occurrence(draft: &AlertDraft, occurrences: &Occurrences, undated: Undated) -> Target {
    let is_ending = draft.source_status.is_some_and(AlertStatus::is_terminal);
    let Some(latest) = occurrences.latest() else {
        return match first_number(draft, occurrences.has_erased) {
            Some(number) if !is_ending => Target::New(number),
            _ => Target::Existing(None),
        };
    };

    let dates = draft.source_modified.zip(latest.source_modified());
    let order = dates.map(|(this, known)| this.cmp(&known));
    let has_other_onset =
        draft.onset.is_some() && latest.onset.is_some() && draft.onset != latest.onset;
    let may_recur = !is_ending && latest.status.is_terminal();

    // A late retry must not change the occurrence that has followed.
    let may_be_retry = match order {
        Some(order) => order.is_le(),
        None => undated == Undated::MayBeRetry || !may_recur,
    };
    if may_be_retry
        && has_other_onset
        && let Some(earlier) = occurrences.alerts.iter().find(|it| it.onset == draft.onset)
    {
        return Target::Existing(earlier.external_id.clone());
    }

    if !may_recur || order == Some(Ordering::Less) {
        return Target::Existing(latest.external_id.clone());
    }

    // An onset in the future is unknown, so it must not make every real one look old.
    let after_latest = identity::occurrence_of(latest).plus(1);
    let is_later = draft.onset > latest.onset || latest.onset > Some(wall());
    if let Some(onset) = draft.onset.filter(|_| has_other_onset && is_later) {
        return Target::New(onset.max(after_latest));
    }

    // Counting gives the same ID at siblings that cannot reach each other.
    let is_newer = !may_be_retry || (order.is_none() && has_other_onset);
    if is_newer && is_ended_by_source(latest) {
        return Target::New(after_latest);
    }

    Target::Existing(latest.external_id.clone())
}

/// Returns the number of the occurrence that `draft` begins after every earlier one was erased or pruned, if it is recent.
fn first_number(draft: &AlertDraft, has_erased: bool) -> Option<WallMs> {
    let is_recent = |date: &WallMs| wall() < date.plus(ALARM_LIFETIME_MS);
    let modified = draft.source_modified.filter(is_recent);
    let recent = draft.onset.filter(is_recent).or(modified)?;

    // Only by its onset can the core recognise a repeat of an erased occurrence.
    if has_erased {
        return draft.onset;
    }
    Some(recent)
}

/// Returns the external ID of a new occurrence of `item`, which has the first number from `number` on that no erased one had.
///
/// A version without an `onset`, or with that of an erased occurrence, may be a repeat of it, and keeps `number`.
async fn skip_erased(
    reader: &RecordReader,
    item: &str,
    onset: Option<WallMs>,
    number: WallMs,
) -> Result<String, ServiceError> {
    let id = |number| identity::occurrence_id(item, number);
    let Some(onset) = onset.filter(|onset| *onset != number) else {
        return Ok(id(number));
    };

    let candidates = Vec::from_iter((0..=ERASED_OCCURRENCES_MAX).map(|step| id(number.plus(step))));
    let wanted = candidates.iter().cloned().chain([id(onset)]);
    let erased = reader.erased_items(wanted.collect()).await?;
    if erased.contains(&id(onset)) {
        return Ok(id(number));
    }

    let free = candidates.into_iter().find(|id| !erased.contains(id));
    Ok(free.unwrap_or_else(|| id(number)))
}

fn is_ended_by_source(alert: &AlertView) -> bool {
    alert.newest_source_state().is_some_and(|state| state.ended)
}
