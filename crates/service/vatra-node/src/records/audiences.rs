//! Audiences of new records: name resolution, authorisation, previews and readdressing.

use vatra_api_types::{
    IfMatch, Preview, PreviewReader, ReaddressPreview, ReaddressRequest, ReaddressResult,
    ServiceError, WriteResult,
};
use vatra_core::ReaddressParams;
use vatra_core::local::{LocalError, LocalOp};
use vatra_protocol::{Audience, MemberCode, RecordId};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::errors::{forbidden_field, service_error};
use vatra_schema::alert_elements::TimelineEntry;
use vatra_schema::draft::AlertDraft;
use vatra_schema::draft::audience::{self, check_addressable};
use vatra_schema::enums::Tlp;
use vatra_seal::Readers;

use super::labels::LabelAudit;
use super::{ItemKey, Records, check_clearance};

impl Records {
    /// Returns the members that could read `draft`, without writing anything. An invalid draft is rejected as it would
    /// be on publication.
    pub async fn preview_alert(
        &self,
        caller: &Caller,
        mut draft: AlertDraft,
    ) -> Result<Preview, ServiceError> {
        check_clearance(caller, draft.tlp)?;
        let exercise = self.join_exercise(caller, &mut draft, &mut None).await?;
        let key = ItemKey::of_alert(self.context.member, &draft);
        let (audience, _) = self
            .resolve_item_audience(caller, &mut draft.audience, key)
            .await?;
        let audience = audience.map(|audience| audience.with_exercise(exercise));
        draft.into_creates(self.context.member, [0; 16])?;

        let trust = self.context.trust();
        let mut without_key = Vec::new();
        if let Some(audience) = &audience {
            let readers = Readers::from_charter(
                audience,
                trust.charter(),
                &self.context.config().sealing.hold,
            );
            without_key = readers.without_key(trust.charter());
            self.context.check_readers(readers).await?;
        }

        let mut warnings = Vec::new();
        for code in &without_key {
            warnings.push(format!("{code} cannot decrypt this alert: it is listed in sealing.hold or has left, or its sealing key is unusable"));
        }

        let unreachable = self.mesh.unreachable_members().await?;
        let members = &trust.charter().current().members;
        let mut readers = Vec::new();
        for member in members {
            let code = member.code;
            let is_addressed = audience
                .as_ref()
                .is_none_or(|audience| audience.contains(code));
            if !is_addressed || without_key.contains(&code) {
                continue;
            }

            let reachable = !unreachable.contains(&code);
            if !reachable {
                warnings.push(format!(
                    "{code} is unreachable and will receive the alert when it reconnects"
                ));
            }
            readers.push(PreviewReader {
                code,
                name: member.name.clone(),
                role: member.role.as_str().into(),
                reachable,
            });
        }

        Ok(Preview {
            audience,
            readers,
            members: members.len(),
            without_key,
            warnings,
        })
    }

    /// Returns what [`Records::readdress_alert`] would do, or the error with which it would refuse. Writes nothing.
    pub async fn preview_readdress(
        &self,
        caller: &Caller,
        record: RecordId,
        request: ReaddressRequest,
        if_match: IfMatch,
    ) -> Result<ReaddressPreview, ServiceError> {
        let params = ReaddressParams {
            is_dry_run: true,
            ..self.readdress_params(caller, request)?
        };
        let (label, old_audience) = self.current_addressing(record).await?;

        let tlp = params.tlp.unwrap_or(label);
        let audience = params.audience.clone();
        let evaluated = self
            .submit_readdress(caller, record, label, params, if_match)
            .await?;

        Ok(ReaddressPreview {
            tlp,
            already_delivered_to: self.dropped_members(old_audience, audience.as_ref()),
            audience,
            left_out: evaluated.kept,
        })
    }

    /// Creates a copy of an alert for a new audience and closes the original, in one batch.
    pub async fn readdress_alert(
        &self,
        caller: &Caller,
        record: RecordId,
        request: ReaddressRequest,
        if_match: IfMatch,
    ) -> Result<ReaddressResult, ServiceError> {
        let params = self.readdress_params(caller, request)?;

        // An attempt on a record that the caller does not see is audited too.
        let (label, old_audience) = self.current_addressing(record).await?;
        let audit = LabelAudit::readdress(
            self.context.audit(),
            caller,
            record,
            label,
            params.tlp.unwrap_or(label),
        )
        .with_audiences(old_audience.as_ref(), params.audience.as_ref());
        let dropped = self.dropped_members(old_audience, params.audience.as_ref());

        let result = self
            .submit_readdress(caller, record, label, params, if_match)
            .await;
        audit.end(result.as_ref());

        let mut written = result?;
        if let Err(error) = self.keep_removals(caller, record).await {
            tracing::warn!(%record, %error, "failed to record the indicators that were removed from a readdressed alert");
        }

        let mut left_out = std::mem::take(&mut written.kept);
        if !self.copy_attachments(caller, record, written.id).await {
            left_out.push("attachments".to_owned());
        }

        written.still_readable = self.catalog.unchecked_laxer_versions(written.id).await?;

        Ok(ReaddressResult {
            left_out,
            written,
            already_delivered_to: dropped,
        })
    }

    fn readdress_params(
        &self,
        caller: &Caller,
        request: ReaddressRequest,
    ) -> Result<ReaddressParams, ServiceError> {
        let reason = request.reason.map(|text| TimelineEntry {
            at: wall(),
            author: Some(caller.name().to_owned()),
            text,
        });

        Ok(ReaddressParams {
            audience: self.expand_audience(Some(&request.audience))?,
            tlp: request.tlp,
            reason,
            is_dry_run: false,
        })
    }

    /// Returns the label and the audience of `record`, whatever the caller's clearance.
    async fn current_addressing(
        &self,
        record: RecordId,
    ) -> Result<(Tlp, Option<Audience>), ServiceError> {
        let current = self.catalog.unchecked_addressing(record).await?;
        current.ok_or_else(|| service_error(LocalError::NotFound(record)))
    }

    async fn submit_readdress(
        &self,
        caller: &Caller,
        record: RecordId,
        label: Tlp,
        params: ReaddressParams,
        if_match: IfMatch,
    ) -> Result<WriteResult, ServiceError> {
        // Answer as for an unknown record before any other check can tell the two apart.
        if !caller.is_cleared_for(label) {
            return Err(service_error(LocalError::NotFound(record)));
        }

        if let Some(tlp) = params.tlp {
            check_clearance(caller, tlp)?;
        }
        self.check_addressable(caller, params.audience.as_ref())?;

        self.submit(
            caller,
            LocalOp::Readdress {
                record,
                request: params,
            },
            if_match,
        )
        .await
    }

    /// Returns the members of the audience `old` that are not in `new`. `None` is the whole federation.
    fn dropped_members(&self, old: Option<Audience>, new: Option<&Audience>) -> Vec<MemberCode> {
        let Some(new) = new else { return Vec::new() };

        let mut members = match old {
            Some(audience) => Vec::from(audience),
            None => self
                .context
                .trust()
                .charter()
                .current()
                .members
                .iter()
                .map(|member| member.code)
                .collect(),
        };
        members.retain(|member| !new.contains(*member));
        members
    }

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
        Ok(audience::resolve(
            names,
            self.context.member,
            self.context.trust().charter().current(),
        )?)
    }

    pub(super) fn check_addressable(
        &self,
        caller: &Caller,
        audience: Option<&Audience>,
    ) -> Result<(), ServiceError> {
        check_addressable(audience, self.context.member, caller.may_address())
            .map_err(forbidden_field)
    }
}
