//! Audience operations of the API: name resolution, authorisation, previews, readdressing and per-audience statistics.

use std::collections::BTreeMap;

use vatra_api::Caller;
use vatra_api_types::{
    AudienceStatus, IfMatch, Preview, PreviewReader, Reachability, ReaddressRequest,
    ReaddressResult, Role, ServiceError, ServiceErrorKind,
};
use vatra_core::ReaddressParams;
use vatra_core::local::{CallOptions, LocalError, LocalOp};
use vatra_model::audience::check_addressable;
use vatra_model::draft::{AlertDraft, DraftError};
use vatra_model::schema::alert_elements::TimelineEntry;
use vatra_model::schema::enums::Tlp;
use vatra_model::view::Digest;
use vatra_model::{Audience, MemberCode, RecordId, RecordKind};
use vatra_seal::Readers;

use super::labels::LabelAudit;
use super::{Inner, NodeService, api_error, shutdown_error};
use crate::runtime::clock::wall;

impl NodeService {
    /// Expands the groups in `names` into member codes, and checks that the client may address all of those members.
    pub(super) fn resolve_audience(
        &self,
        caller: &Caller,
        names: &mut Option<Vec<String>>,
    ) -> Result<Option<Audience>, ServiceError> {
        let audience = self.expand_audience(names.as_deref())?;
        self.check_addressable(caller, audience.as_ref())?;
        *names = audience.as_ref().map(Audience::codes);
        Ok(audience)
    }

    fn expand_audience(&self, names: Option<&[String]>) -> Result<Option<Audience>, ServiceError> {
        let Some(names) = names else { return Ok(None) };
        Ok(Audience::resolve(
            names,
            self.inner.member,
            self.trust().charter().current(),
        )?)
    }

    fn check_addressable(
        &self,
        caller: &Caller,
        audience: Option<&Audience>,
    ) -> Result<(), ServiceError> {
        check_addressable(audience, self.inner.member, caller.may_address()).map_err(forbidden)
    }

    /// Returns the members that could read a draft. An invalid draft is rejected as it would be on publication.
    pub(super) async fn preview_of(
        &self,
        caller: &Caller,
        mut draft: AlertDraft,
    ) -> Result<Preview, ServiceError> {
        check_clearance(caller, Some(&draft.tlp))?;
        let exercise = self.join_exercise(caller, &mut draft, &mut None).await?;
        let audience = self
            .resolve_audience(caller, &mut draft.audience)?
            .map(|audience| audience.with_exercise(exercise));
        draft.into_creates(self.inner.member, [0; 16])?;
        let (trust, mut without_key) = (self.trust(), Vec::new());
        if let Some(audience) = &audience {
            let readers = Readers::from_charter(
                audience,
                trust.charter(),
                &self.inner.config.borrow().sealing.hold,
            );
            without_key = readers.without_key(trust.charter());
            let checked = self
                .inner
                .shared
                .query(move |core, _| core.check_readers(&readers, true))
                .ok_or_else(shutdown_error)?;
            checked
                .await
                .map_err(|_| shutdown_error())?
                .map_err(api_error)?;
        }
        let statuses = self.members(&self.replica_status().await?.0);
        let members = &trust.charter().current().members;
        let reads = |code| {
            audience
                .as_ref()
                .is_none_or(|audience| audience.contains(code))
                && !without_key.contains(&code)
        };
        let readers = members
            .iter()
            .filter(|member| reads(member.code))
            .map(|member| PreviewReader {
                code: member.code,
                name: member.name.clone(),
                role: member.role.as_str().into(),
                reachable: statuses.iter().any(|status| {
                    status.member == member.code && status.reachability != Reachability::Unreachable
                }),
            });
        let readers: Vec<PreviewReader> = readers.collect();
        let undecryptable = without_key.iter().map(|code| {
            format!("{code} cannot decrypt this alert: it is listed in sealing.hold, or its sealing key is unusable")
        });
        let unreachable = readers.iter().filter(|reader| !reader.reachable);
        let unreachable = unreachable.map(|reader| {
            format!(
                "{} is unreachable and will receive the alert when it reconnects",
                reader.code
            )
        });
        let warnings = undecryptable.chain(unreachable).collect();
        Ok(Preview {
            audience,
            readers,
            members: members.len(),
            without_key,
            warnings,
        })
    }

    pub(super) async fn readdress(
        &self,
        caller: &Caller,
        record: RecordId,
        request: ReaddressRequest,
        if_match: IfMatch,
    ) -> Result<ReaddressResult, ServiceError> {
        let audience = self.expand_audience(Some(&request.audience))?;
        let before = self.read(move |inner| {
            let view = inner
                .shared
                .views
                .view(&inner.shared.views.reader.snapshot()?, record)?;
            Ok(view.map(|view| (view.summary().tlp, view.audience().cloned())))
        });
        let (label, old_audience) = before
            .await?
            .ok_or_else(|| api_error(LocalError::NotFound(record)))?;
        let audit =
            LabelAudit::readdress(self, caller, record, [label, request.tlp.unwrap_or(label)])
                .with_audiences(old_audience.as_ref(), audience.as_ref());
        let all_members = || {
            self.trust()
                .charter()
                .current()
                .members
                .iter()
                .map(|member| member.code)
                .collect()
        };
        let mut dropped: Vec<MemberCode> = old_audience.map_or_else(all_members, Vec::from);
        dropped.retain(|member| {
            audience
                .as_ref()
                .is_some_and(|audience| !audience.contains(*member))
        });
        let result = async {
            // Answer as for an unknown record before any other check can tell the two apart.
            if label > caller.clearance() {
                return Err(api_error(LocalError::NotFound(record)));
            }
            check_clearance(caller, request.tlp.as_ref())?;
            self.check_addressable(caller, audience.as_ref())?;
            let reason = request.reason.map(|text| TimelineEntry {
                at: wall(),
                author: Some(caller.name().to_owned()),
                text,
            });
            let op = LocalOp::Readdress {
                record,
                request: ReaddressParams {
                    audience,
                    tlp: request.tlp,
                    reason,
                },
            };
            self.call_one(op, call_options(caller, if_match)).await
        };
        let result = result.await;
        audit.end(result.as_ref());
        let mut receipt = result?;
        if !self.copy_attachments(caller, record, receipt.id).await {
            receipt.kept.push("attachments".to_owned());
        }
        Ok(ReaddressResult {
            left_out: std::mem::take(&mut receipt.kept),
            receipt,
            already_delivered_to: dropped,
        })
    }
}

/// Returns the options with which the core enforces the permissions of `caller` and attributes its changes.
pub(super) fn call_options(caller: &Caller, IfMatch(versions): IfMatch) -> CallOptions {
    CallOptions {
        clearance: caller.clearance(),
        may_address: caller.may_address().map(<[MemberCode]>::to_vec),
        may_widen: caller.role() >= Role::Operator,
        token_name: Some(caller.name().to_owned()),
        versions,
    }
}

/// Converts the refusal of a field's value into a 403 error.
pub(super) fn forbidden(error: DraftError) -> ServiceError {
    ServiceError {
        kind: ServiceErrorKind::NotCleared,
        ..error.into()
    }
}

/// Rejects a TLP label above the client's clearance, so that a client cannot write a record that it could not read.
pub(super) fn check_clearance(caller: &Caller, tlp: Option<&Tlp>) -> Result<(), ServiceError> {
    let Some(tlp) = tlp.filter(|tlp| **tlp > caller.clearance()) else {
        return Ok(());
    };
    let detail = format!(
        "tlp is {tlp}, but token {:?} is only cleared for {}",
        caller.name(),
        caller.clearance()
    );
    Err(ServiceError::new(ServiceErrorKind::NotCleared, detail)
        .with_field("tlp")
        .with_remedy(format!("use a token created with --tlp {tlp}")))
}

/// Computes record counts and a digest for each audience, over the sealed records within `clearance`.
///
/// The totals are never stored, because they would reveal the audiences to anyone who can read the disk.
pub(super) fn totals(inner: &Inner, clearance: Tlp) -> anyhow::Result<Vec<AudienceStatus>> {
    let records: Vec<RecordId> = {
        let listing = inner.shared.listing.read();
        listing
            .all()
            .filter(|row| !row.is_hidden && row.summary.is_sealed && !row.summary.is_exercise)
            .map(|row| row.record)
            .collect()
    };
    let snapshot = inner.shared.views.reader.snapshot()?;
    let mut sums = BTreeMap::new();
    for record in records {
        let Some(view) = inner.shared.views.view(&snapshot, record)? else {
            continue;
        };
        let Some(audience) = view.audience().filter(|_| view.summary().tlp <= clearance) else {
            continue;
        };
        let empty = || AudienceStatus {
            audience: audience.clone(),
            alerts: 0,
            contacts: 0,
            digest: Digest::ZERO,
        };
        let sum = sums.entry(audience.clone()).or_insert_with(empty);
        sum.digest
            .add(&Digest::item(record, &view.canonical_bytes()));
        sum.alerts += u64::from(view.kind() == RecordKind::Alert);
        sum.contacts += u64::from(view.kind() == RecordKind::Contact);
    }
    Ok(sums.into_values().collect())
}
