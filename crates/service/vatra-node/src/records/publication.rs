//! Authorisation, submission and auditing of new alerts, either singly or as a group from an import.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{ExerciseStatus, IfMatch, ServiceError, ServiceErrorKind, WriteResult};
use vatra_core::local::{LocalOp, UpsertOptions};
use vatra_formats::identity::is_list;
use vatra_formats::import::alertmanager;
use vatra_formats::import::cap::Lineage;
use vatra_protocol::{Audience, MemberCode, RecordId, WallMs};
use vatra_runtime::audit::{AuditClass, AuditEvent};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::errors::shutdown_error;
use vatra_runtime::threads::mailbox::{Producer, Urgency};
use vatra_schema::RecordKind;
use vatra_schema::change::{Create, IdSeed, Initiator, record_id};
use vatra_schema::draft::{AlertCreates, AlertDraft};
use vatra_schema::enums::{AlertKind, Tlp};

use super::labels::LabelAudit;
use super::withheld::SourceVersion;
use super::{ItemKey, Notice, Records, check_clearance, nonce, probes};
use crate::context::Queue;

/// How far the date of an imported version may be ahead of the node's clock. It allows for any wrong time zone.
const SOURCE_DATE_AHEAD_MAX_MS: u64 = 24 * 3_600_000;

/// Time since its last edit after which a polled list is refreshed when it is delivered unchanged: one day.
const LIST_REFRESH_AGE_MS: u64 = 24 * 3_600_000;

/// Request to create an alert.
#[derive(Clone, Debug)]
pub struct NewAlert {
    /// The validated draft.
    pub draft: AlertDraft,
    /// Record nonce, derived from the client's idempotency key. Random if `None`. Ignored if the draft has an external
    /// id.
    pub nonce: Option<[u8; 16]>,
    /// Action to take if the alert already exists.
    pub on_existing: OnExisting,
}

/// Action to take when an alert to be created already exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnExisting {
    /// Leaves the alert unchanged and returns the result.
    #[default]
    Keep,
    /// Applies the changes made at the alert's source, preserving local edits.
    Update,
    /// Like `Update`, with the options of the import pipeline.
    Import {
        /// The fields to update, if not all. The alert must exist then.
        only: Option<&'static [&'static str]>,
        /// Whether the alert may belong to another source.
        takes_over: bool,
    },
    /// Like `Keep`, but also creates an imported alert that has ended and has been pruned.
    Republish,
}

/// State that the alerts of one call share.
#[derive(Default)]
pub(super) struct CallCache {
    exercises: Option<Vec<ExerciseStatus>>,
    /// The label that each record has after the earlier operations of the call.
    labels: BTreeMap<RecordId, Tlp>,
    /// The audiences that this member has written to.
    audiences: Option<BTreeSet<Audience>>,
}

/// A write that the client may make.
struct CheckedOp<'a> {
    op: LocalOp,
    /// Present if the write gives an existing alert another label.
    label_audit: Option<LabelAudit<'a>>,
    /// The requested readers that the alert does not get, because it keeps its audience.
    left_out: Vec<MemberCode>,
    version: Option<SourceVersion>,
}

impl Records {
    /// Creates an alert. [`NewAlert::on_existing`] applies if its external ID or nonce already exists.
    pub async fn create_alert(
        &self,
        caller: &Caller,
        alert: NewAlert,
        if_match: IfMatch,
    ) -> Result<WriteResult, ServiceError> {
        let CheckedOp {
            op,
            label_audit,
            left_out,
            version,
        } = self
            .checked_op(caller, alert, &mut CallCache::default())
            .await?;

        let record = op.record(self.context.member);
        let audit = PublicationAudit::begin(self, caller, std::slice::from_ref(&op));
        let mut result = self.submit(caller, op, if_match).await;
        audit.end(std::slice::from_ref(&result));

        if let Ok(written) = &mut result {
            written.without_key.extend(left_out);
        }
        if let Some(label_audit) = label_audit {
            label_audit.end(result.as_ref());
            self.name_laxer_versions(record, &mut result).await;
        }
        self.report_withheld(caller, version, &mut result).await;
        result
    }

    /// Creates a batch of alerts, in one commit where possible. Returns one result per alert, in order. Single alerts
    /// take priority over batches.
    pub async fn create_alerts(
        &self,
        caller: &Caller,
        alerts: Vec<NewAlert>,
    ) -> Vec<Result<WriteResult, ServiceError>> {
        let mut cache = CallCache::default();
        let mut ops = Vec::with_capacity(alerts.len());
        let mut rejections = Vec::with_capacity(alerts.len());
        let mut label_audits = Vec::new();
        let mut left_out_and_versions = Vec::new();

        for alert in alerts {
            match self.checked_op(caller, alert, &mut cache).await {
                Ok(checked) => {
                    if let Some(label_audit) = checked.label_audit {
                        let record = checked.op.record(self.context.member);
                        label_audits.push((ops.len(), record, label_audit));
                    }
                    ops.push(checked.op);
                    left_out_and_versions.push((checked.left_out, checked.version));
                    rejections.push(None);
                }
                Err(error) => rejections.push(Some(error)),
            }
        }

        // Groups are scheduled fairly with entries from peers. If they had priority, an importing node would drop
        // incoming pushes and then have to fetch and verify them again.
        let queue = match ops.as_slice() {
            // A single urgent alert, such as a submission that was just released, keeps its priority.
            [only] if only.is_urgent() => Queue {
                urgency: Urgency::Urgent,
                producer: Producer::LOCAL,
            },
            _ => Queue {
                urgency: Urgency::Bulk,
                producer: Producer::IMPORTS,
            },
        };

        let audit = PublicationAudit::begin(self, caller, &ops);
        let mut submitted = self
            .submit_all(caller, ops, IfMatch::default(), queue)
            .await;
        audit.end(&submitted);

        for (result, (members, version)) in submitted.iter_mut().zip(left_out_and_versions) {
            if let Ok(written) = result {
                written.without_key.extend(members);
            }
            self.report_withheld(caller, version, result).await;
        }
        for (index, record, label_audit) in label_audits {
            label_audit.end(submitted[index].as_ref());
            self.name_laxer_versions(record, &mut submitted[index])
                .await;
        }

        let mut submitted = submitted.into_iter();
        let results = rejections.into_iter().map(|rejection| match rejection {
            Some(error) => Err(error),
            None => submitted.next().unwrap_or_else(|| Err(shutdown_error())),
        });
        results.collect()
    }

    /// Stores `notice` for this member's desks, unless it exists or was erased.
    pub(crate) async fn notify_desk(
        &self,
        caller: &Caller,
        notice: Notice,
    ) -> Result<(), ServiceError> {
        let member = self.context.member;
        let op = create_op(member, notice.into_note(member))?;
        if self.catalog.unchecked_summary(op.record(member)).is_some() {
            return Ok(());
        }

        match self.submit(caller, op, IfMatch::default()).await {
            Err(error) if error.kind != ServiceErrorKind::Gone => Err(error),
            _ => Ok(()),
        }
    }

    /// Adds to the `result` of a change of label the versions of `record` which stay readable under a lower one.
    async fn name_laxer_versions(
        &self,
        record: RecordId,
        result: &mut Result<WriteResult, ServiceError>,
    ) {
        let Ok(written) = result else {
            return;
        };

        match self.catalog.unchecked_laxer_versions(record).await {
            Ok(versions) => written.still_readable = versions,
            Err(error) => *result = Err(error),
        }
    }

    /// Checks the client's clearance and audience permissions, and builds the operation that creates the alert.
    ///
    /// Also begins to audit the operation if it gives an existing alert another label.
    async fn checked_op(
        &self,
        caller: &Caller,
        mut alert: NewAlert,
        cache: &mut CallCache,
    ) -> Result<CheckedOp<'_>, ServiceError> {
        probes::check_within_role(caller, &alert.draft)?;
        self.join_exercise(caller, &mut alert.draft, &mut cache.exercises)
            .await?;

        let member = self.context.member;
        let key = ItemKey::of_alert(member, &alert.draft);
        if let Some(key) = &key
            && alert.on_existing != OnExisting::Republish
        {
            self.address_ended_item(caller, &mut alert.draft, key)
                .await?;
        }

        let (audience, left_out) = self
            .resolve_item_audience(caller, &mut alert.draft.audience, key)
            .await?;
        if alert.draft.kind == AlertKind::Note && alert.draft.exercise.is_none() {
            check_note_audience(audience.as_ref())?;
        }

        check_source_date(&alert.draft)?;
        check_not_reserved(&alert)?;

        let tlp = alert.draft.tlp;
        let op = create_op(member, alert)?;
        let version = SourceVersion::of(member, &op);

        let mut label_audit = None;
        if let LocalOp::Upsert { .. } = op {
            let record = op.record(member);
            let from = cache
                .labels
                .get(&record)
                .copied()
                .or_else(|| self.label_of(record))
                .unwrap_or(tlp);

            label_audit = LabelAudit::edit(self.context.audit(), caller, record, from, tlp);
            if caller.is_cleared_for(tlp) {
                cache.labels.insert(record, from.max(tlp));
            }
        }

        if let Err(error) = check_clearance(caller, tlp) {
            if let Some(label_audit) = label_audit {
                label_audit.end(Err(&error));
            }
            return Err(error);
        }

        if let LocalOp::Create { create, .. } | LocalOp::Upsert { create, .. } = &op {
            self.check_not_widened(caller, create, tlp, cache)?;
        }

        Ok(CheckedOp {
            op,
            label_audit,
            left_out,
            version,
        })
    }

    /// Rejects a new record that would publish an active sealed record's item to more readers or under a lower label.
    ///
    /// A record's ID depends on its audience, so such an import would create a second alert instead of an update.
    pub(super) fn check_not_widened(
        &self,
        caller: &Caller,
        create: &Create,
        tlp: Tlp,
        cache: &mut CallCache,
    ) -> Result<(), ServiceError> {
        let is_exercise = create
            .audience
            .as_ref()
            .is_some_and(|audience| audience.exercise().is_some());
        if matches!(create.id_seed, IdSeed::Nonce(_)) || is_exercise {
            return Ok(());
        }

        let member = self.context.member;
        let audiences = cache.audiences.get_or_insert_with(|| {
            let audiences = self.context.origins().keys.own_audiences().into_iter();
            audiences
                .filter(|audience| audience.exercise().is_none())
                .collect()
        });
        if audiences.is_empty()
            || self
                .catalog
                .unchecked_summary(record_id(member, create))
                .is_some()
        {
            return Ok(());
        }

        let mut earlier = Create {
            kind: create.kind,
            writers: create.writers.clone(),
            id_seed: create.id_seed.clone(),
            ops: Vec::new(),
            initiator: create.initiator,
            audience: None,
        };
        for audience in audiences.iter() {
            earlier.audience = Some(audience.clone());
            let record = record_id(member, &earlier);
            let Some(summary) = self.catalog.unchecked_summary(record) else {
                continue;
            };

            // A client that cannot read the earlier alert discloses nothing of it, and must not learn that it exists.
            if summary.status.is_terminal() || !caller.is_cleared_for(summary.tlp) {
                continue;
            }

            if audience.is_widened_by(create.audience.as_ref()) || tlp < summary.tlp {
                self.context.audit().record(AuditEvent::label_change(
                    caller,
                    record,
                    summary.tlp,
                    tlp,
                    "forbidden",
                ));
                return Err(widening_error(create.kind, record, summary.tlp, audience));
            }
        }

        Ok(())
    }
}

/// Checks that a desk note is sealed for its own member alone.
fn check_note_audience(audience: Option<&Audience>) -> Result<(), ServiceError> {
    let detail = match audience {
        None => "audience is required for a note",
        Some(audience) if audience.members().len() > 1 => {
            "a note can have no other reader than this member"
        }
        Some(_) => return Ok(()),
    };

    Err(ServiceError::new(ServiceErrorKind::Invalid, detail)
        .with_field("audience")
        .with_remedy("use another kind, or `vatra duty note`"))
}

/// Rejects the external ID of an alarm outside the import pipeline. Its alert could take the place of the real one.
fn check_not_reserved(alert: &NewAlert) -> Result<(), ServiceError> {
    let external_id = alert.draft.external_id.as_deref().unwrap_or_default();
    let is_import = matches!(alert.on_existing, OnExisting::Import { .. });
    if is_import || !external_id.starts_with(alertmanager::PREFIX) {
        return Ok(());
    }

    let detail = format!(
        "external ids that start with {} are reserved for the webhook of Alertmanager",
        alertmanager::PREFIX
    );
    Err(ServiceError::new(ServiceErrorKind::Invalid, detail)
        .with_field("external_id")
        .with_remedy("use another prefix"))
}

/// Rejects a version from the future, which would make the alert ignore all genuine updates until then.
fn check_source_date(draft: &AlertDraft) -> Result<(), ServiceError> {
    let dates = draft
        .indicators
        .iter()
        .map(|indicator| indicator.modified)
        .chain([draft.source_modified]);
    match dates.flatten().max() {
        Some(date) if date > wall().plus(SOURCE_DATE_AHEAD_MAX_MS) => {
            let detail =
                format!("source_modified is {date}, which is more than a day in the future");
            Err(ServiceError::new(ServiceErrorKind::Invalid, detail)
                .with_field("source_modified")
                .with_remedy("correct the date at the source, or the clock of this node"))
        }
        _ => Ok(()),
    }
}

fn widening_error(
    kind: RecordKind,
    record: RecordId,
    label: Tlp,
    audience: &Audience,
) -> ServiceError {
    let members = audience.codes().join(", ");

    if kind == RecordKind::Contact {
        let detail = format!(
            "contact {record} has this external id with tlp {label} and the audience {members}"
        );
        return ServiceError::forbidden(detail)
            .with_field("audience")
            .with_remedy("use the same label and audience, or remove that contact first");
    }

    let detail =
        format!("alert {record} has this external id with tlp {label} and the audience {members}");
    ServiceError::forbidden(detail)
        .with_field("audience")
        .with_remedy("use the same label and audience, or change them with `vatra alert readdress`")
}

fn is_polled_list(draft: &AlertDraft) -> bool {
    draft.source.is_some() && draft.external_id.as_deref().is_some_and(is_list)
}

fn create_op(member: MemberCode, mut alert: NewAlert) -> Result<LocalOp, ServiceError> {
    alert.draft.bind_translations();
    let class = alert.draft.class();
    let mut options = UpsertOptions {
        is_partial: alert.draft.source_partial,
        records_ending: alert.on_existing == OnExisting::Update,
        has_message_timeline: Lineage::of_draft(&alert.draft).is_some(),
        ..UpsertOptions::default()
    };
    if let OnExisting::Import { only, takes_over } = alert.on_existing {
        options.only = only;
        options.takes_over = takes_over;
    }

    // By delivering a list again, its source confirms the values, which have no dates of their own.
    if is_polled_list(&alert.draft) {
        options.refresh_before = Some(WallMs(wall().0.saturating_sub(LIST_REFRESH_AGE_MS)));
    }

    let AlertCreates {
        alert: create,
        parts,
    } = alert.draft.into_creates(member, nonce(alert.nonce)?)?;
    let create = Box::new(create);
    Ok(match alert.on_existing {
        OnExisting::Keep => LocalOp::Create {
            create,
            parts,
            class,
        },
        OnExisting::Republish => LocalOp::Create {
            create: Box::new(Create {
                initiator: Initiator::Person,
                ..*create
            }),
            parts,
            class,
        },
        OnExisting::Update | OnExisting::Import { .. } => LocalOp::Upsert {
            create,
            parts,
            class,
            options,
        },
    })
}

/// Guard that writes an audit event for submitted alerts when it is dropped, so that they are audited even if the
/// client disconnects.
struct PublicationAudit<'a> {
    records: &'a Records,
    caller: &'a Caller,
    ids: Vec<RecordId>,
    outcome: &'static str,
}

impl<'a> PublicationAudit<'a> {
    fn begin(records: &'a Records, caller: &'a Caller, ops: &[LocalOp]) -> PublicationAudit<'a> {
        let ids = ops
            .iter()
            .map(|op| op.record(records.context.member))
            .collect();
        PublicationAudit {
            records,
            caller,
            ids,
            outcome: "unknown",
        }
    }

    fn end(mut self, results: &[Result<WriteResult, ServiceError>]) {
        let mut changed = Vec::new();
        for (id, result) in self.ids.iter().zip(results) {
            match result {
                Ok(written) if written.changed => changed.push(written.id),
                Ok(_) => {}
                Err(_) => self.audit_if_hidden(*id),
            }
        }

        self.ids = changed;
        self.outcome = "done";
    }

    /// Audits a failed publication that would have changed an alert above the client's clearance. The request does not
    /// name such an alert, because its ID is derived from an external ID.
    fn audit_if_hidden(&self, id: RecordId) {
        if self
            .records
            .label_of(id)
            .is_none_or(|label| self.caller.is_cleared_for(label))
        {
            return;
        }

        let mut event = AuditEvent::done(self.caller.actor(), "publishAlert", vec![id.to_string()]);
        event.outcome = "forbidden";
        self.records.context.audit().record_request(
            event,
            AuditClass::Restricted,
            self.caller.address(),
        );
    }
}

impl Drop for PublicationAudit<'_> {
    fn drop(&mut self) {
        if self.ids.is_empty() {
            return;
        }

        let ids = self.ids.iter().map(ToString::to_string).collect();
        let mut event = AuditEvent::done(self.caller.actor(), "publishAlert", ids);
        event.outcome = self.outcome;
        self.records.context.audit().record(event);
    }
}
