//! Authorisation, submission and auditing of new alerts, either singly or as a group from an import.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api::{AuditEvent, AuditService as _, Caller, NewAlert, OnExisting};
use vatra_api_types::{ExerciseStatus, IfMatch, Receipt, ServiceError, ServiceErrorKind};
use vatra_core::local::{CallOptions, LocalOp};
use vatra_model::change::{Create, IdSource, Source as ChangeSource, record_id};
use vatra_model::draft::AlertCreates;
use vatra_model::schema::enums::Tlp;
use vatra_model::{Audience, MemberCode, RecordId, RecordKind};

use super::audiences::check_clearance;
use super::cap_chains::Chains;
use super::labels::LabelAudit;
use super::{NodeService, call_options, nonce, shutdown_error};
use crate::runtime::mailbox::{Source, Urgency};

/// State that the alerts of one call share.
#[derive(Default)]
pub(super) struct CallCache {
    exercises: Option<Vec<ExerciseStatus>>,
    /// The label that each record has after the earlier operations of the call.
    labels: BTreeMap<RecordId, Tlp>,
    /// The audiences that this member has written to.
    audiences: Option<BTreeSet<Audience>>,
    chains: Chains,
}

impl NodeService {
    pub(super) async fn publish_one(
        &self,
        caller: &Caller,
        alert: NewAlert,
        options: CallOptions,
    ) -> Result<Receipt, ServiceError> {
        let (op, label_audit) = self
            .checked_op(caller, alert, &mut CallCache::default())
            .await?;
        let audit = AuditGuard::begin(self, caller, std::slice::from_ref(&op));
        let result = self.call_one(op, options).await;
        audit.end(std::slice::from_ref(&result));
        if let Some(label_audit) = label_audit {
            label_audit.end(result.as_ref());
        }
        result
    }

    pub(super) async fn publish_group(
        &self,
        caller: &Caller,
        alerts: Vec<NewAlert>,
    ) -> Vec<Result<Receipt, ServiceError>> {
        let (mut ops, mut rejections) = (
            Vec::with_capacity(alerts.len()),
            Vec::with_capacity(alerts.len()),
        );
        let (mut cache, mut label_audits) = (CallCache::default(), Vec::new());
        for alert in alerts {
            let checked =
                self.checked_op(caller, alert, &mut cache)
                    .await
                    .map(|(op, label_audit)| {
                        label_audits
                            .extend(label_audit.map(|label_audit| (ops.len(), label_audit)));
                        ops.push(op);
                    });
            rejections.push(checked.err());
        }
        let audit = AuditGuard::begin(self, caller, &ops);
        // Groups are scheduled fairly with entries from peers. If they had priority, an importing node would drop
        // incoming pushes and then have to fetch and verify them again.
        let queue = match ops.as_slice() {
            // A single urgent alert, such as a submission that was just released, keeps its priority.
            [only] if only.is_urgent() => (Urgency::Urgent, Source::LOCAL),
            _ => (Urgency::Bulk, Source::IMPORTS),
        };
        let results = self
            .call(ops, call_options(caller, IfMatch::default()), queue)
            .await;
        audit.end(&results);
        label_audits
            .into_iter()
            .for_each(|(index, label_audit)| label_audit.end(results[index].as_ref()));
        let mut results = results.into_iter();
        let next_result = |rejection: Option<ServiceError>| {
            rejection
                .map(Err)
                .or_else(|| results.next())
                .unwrap_or_else(|| Err(shutdown_error()))
        };
        rejections.into_iter().map(next_result).collect()
    }

    /// Checks the client's clearance and audience permissions, and builds the operation that creates the alert.
    ///
    /// Also begins to audit the operation if it gives an existing alert another label.
    async fn checked_op(
        &self,
        caller: &Caller,
        mut alert: NewAlert,
        cache: &mut CallCache,
    ) -> Result<(LocalOp, Option<LabelAudit<'_>>), ServiceError> {
        self.join_exercise(caller, &mut alert.draft, &mut cache.exercises)
            .await?;
        self.resolve_audience(caller, &mut alert.draft.audience)?;
        self.continue_cap_chain(caller, &mut alert.draft, &mut cache.chains)
            .await?;
        let (to, is_update_only) = (alert.draft.tlp, alert.draft.update_only);
        let op = create_op(self.inner.member, alert)?;
        if is_update_only
            && self
                .inner
                .shared
                .listing
                .read()
                .get(op.record(self.inner.member))
                .is_none()
        {
            let detail = "this member has no alert with this external id, and the request may only update one";
            return Err(ServiceError::new(ServiceErrorKind::Gone, detail).with_field("update_only"));
        }
        let cleared = check_clearance(caller, Some(&to));
        let mut label_audit = None;
        if let LocalOp::Upsert { .. } = op {
            let record = op.record(self.inner.member);
            let from = cache
                .labels
                .get(&record)
                .copied()
                .or_else(|| self.label_of(record))
                .unwrap_or(to);
            label_audit = LabelAudit::edit(self, caller, record, [from, to]);
            cache
                .labels
                .extend(cleared.is_ok().then_some((record, from.max(to))));
        }
        if let Err(error) = cleared {
            if let Some(label_audit) = label_audit {
                label_audit.end(Err(&error));
            }
            return Err(error);
        }
        if let LocalOp::Create { create, .. } | LocalOp::Upsert { create, .. } = &op {
            self.check_not_widened(caller, create, to, cache)?;
        }
        Ok((op, label_audit))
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
        let (member, shared) = (self.inner.member, &self.inner.shared);
        let is_exercise = create
            .audience
            .as_ref()
            .is_some_and(|audience| audience.exercise().is_some());
        if matches!(create.id_source, IdSource::Nonce(_)) || is_exercise {
            return Ok(());
        }
        let audiences = cache.audiences.get_or_insert_with(|| {
            let audiences = shared.views.origins.keys.own_audiences().into_iter();
            audiences
                .filter(|audience| audience.exercise().is_none())
                .collect()
        });
        let listing = shared.listing.read();
        if audiences.is_empty() || listing.get(record_id(member, create)).is_some() {
            return Ok(());
        }
        let (kind, writers, id_source) = (
            create.kind,
            create.writers.clone(),
            create.id_source.clone(),
        );
        let mut earlier = Create {
            kind,
            writers,
            id_source,
            ops: Vec::new(),
            source: create.source,
            audience: None,
        };
        for audience in audiences.iter() {
            earlier.audience = Some(audience.clone());
            let Some(row) = listing.get(record_id(member, &earlier)) else {
                continue;
            };
            let is_wider = create
                .audience
                .as_ref()
                .is_none_or(|new| new.members().iter().any(|code| !audience.contains(*code)));
            // A client that cannot read the earlier alert discloses nothing of it, and must not learn that it exists.
            let (record, label) = (row.record, row.summary.tlp);
            if (is_wider || tlp < label)
                && !row.summary.status.is_terminal()
                && label <= caller.clearance()
            {
                self.audit(AuditEvent::label_change(
                    caller,
                    record,
                    label,
                    tlp,
                    "forbidden",
                ));
                if kind == RecordKind::Contact {
                    let detail = format!(
                        "contact {record} has this external id with tlp {label} and the audience {}",
                        audience.codes().join(", ")
                    );
                    let error = ServiceError::new(ServiceErrorKind::NotCleared, detail)
                        .with_field("audience");
                    return Err(error.with_remedy(
                        "use the same label and audience, or remove that contact first",
                    ));
                }
                let detail = format!(
                    "alert {record} has this external id with tlp {label} and the audience {}; only readdressing can add \
                     readers or lower the label",
                    audience.codes().join(", ")
                );
                return Err(ServiceError::new(ServiceErrorKind::NotCleared, detail)
                    .with_field("audience")
                    .with_remedy(format!(
                        "use the same audience, or run `vatra alert readdress {record}`"
                    )));
            }
        }
        Ok(())
    }
}

fn create_op(member: MemberCode, mut alert: NewAlert) -> Result<LocalOp, ServiceError> {
    alert.draft.bind_translations();
    let (class, is_partial) = (alert.draft.class(), alert.draft.source_partial);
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
                source: ChangeSource::Person,
                ..*create
            }),
            parts,
            class,
        },
        OnExisting::Update => LocalOp::Upsert {
            create,
            parts,
            class,
            is_partial,
        },
    })
}

/// Guard that writes an audit event for submitted alerts when it is dropped, so that they are audited even if the
/// client disconnects.
struct AuditGuard<'s> {
    service: &'s NodeService,
    caller: &'s Caller,
    ids: Vec<RecordId>,
    outcome: &'static str,
}

impl<'s> AuditGuard<'s> {
    fn begin(service: &'s NodeService, caller: &'s Caller, ops: &[LocalOp]) -> AuditGuard<'s> {
        let ids = ops
            .iter()
            .map(|op| op.record(service.inner.member))
            .collect();
        AuditGuard {
            service,
            caller,
            ids,
            outcome: "unknown",
        }
    }

    fn end(mut self, results: &[Result<Receipt, ServiceError>]) {
        self.service.audit_hidden_alerts(
            self.caller,
            self.ids
                .iter()
                .zip(results)
                .filter(|(_, result)| result.is_err())
                .map(|(id, _)| *id),
        );
        self.ids = results
            .iter()
            .flatten()
            .filter(|receipt| receipt.changed)
            .map(|receipt| receipt.id)
            .collect();
        self.outcome = "done";
    }
}

impl Drop for AuditGuard<'_> {
    fn drop(&mut self) {
        if !self.ids.is_empty() {
            let ids = self.ids.iter().map(ToString::to_string).collect();
            self.service.audit(AuditEvent {
                outcome: self.outcome,
                ..AuditEvent::done(self.caller.actor(), "publishAlert", ids)
            });
        }
    }
}
