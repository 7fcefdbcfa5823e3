//! Auditing of changes to TLP labels and audiences, and of refused attempts at them.

use vatra_api::{AuditEvent, AuditService as _, Caller};
use vatra_api_types::{IfMatch, Receipt, ServiceError, ServiceErrorKind};
use vatra_core::local::LocalOp;
use vatra_model::audience::FEDERATION;
use vatra_model::change::TLP;
use vatra_model::schema::enums::Tlp;
use vatra_model::{Audience, RecordId};

use super::{NodeService, call_options, check_clearance};

impl NodeService {
    /// Returns the current label of a record, or `None` if the record is not visible on this node.
    pub(super) fn label_of(&self, record: RecordId) -> Option<Tlp> {
        self.inner
            .shared
            .listing
            .read()
            .get(record)
            .map(|row| row.summary.tlp)
    }

    /// Submits a patch of an alert or contact, which sets the label to `tlp` if that is given.
    pub(super) async fn patch(
        &self,
        caller: &Caller,
        op: LocalOp,
        tlp: Option<Tlp>,
        if_match: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        let record = op.record(self.inner.member);
        let audit =
            tlp.and_then(|to| LabelAudit::edit(self, caller, record, [self.label_of(record)?, to]));
        let result = match check_clearance(caller, tlp.as_ref()) {
            Ok(()) => self.call_one(op, call_options(caller, if_match)).await,
            Err(error) => Err(error),
        };
        if let Some(audit) = audit {
            audit.end(result.as_ref());
        }
        result
    }
}

/// Guard that writes a `changeLabel` event when it is dropped. If the client disconnects first, the outcome is
/// `unknown`.
pub(super) struct LabelAudit<'s> {
    service: &'s NodeService,
    event: Option<AuditEvent>,
    /// Whether the request is an edit with a lower label. It succeeds only as an upsert, which ignores that label.
    is_lowering_edit: bool,
}

impl<'s> LabelAudit<'s> {
    /// Begins to audit a patch or an upsert with the current and the requested label. Returns `None` if they are equal.
    pub(super) fn edit(
        service: &'s NodeService,
        caller: &Caller,
        record: RecordId,
        [from, to]: [Tlp; 2],
    ) -> Option<Self> {
        let event = || {
            Some(AuditEvent::label_change(
                caller, record, from, to, "unknown",
            ))
        };
        (from != to).then(|| LabelAudit {
            service,
            event: event(),
            is_lowering_edit: to < from,
        })
    }

    /// Begins to audit a readdress with the current and the requested label.
    pub(super) fn readdress(
        service: &'s NodeService,
        caller: &Caller,
        record: RecordId,
        [from, to]: [Tlp; 2],
    ) -> Self {
        let event = Some(AuditEvent::label_change(
            caller, record, from, to, "unknown",
        ));
        LabelAudit {
            service,
            event,
            is_lowering_edit: false,
        }
    }

    /// Adds the current and the requested audience to the event.
    pub(super) fn with_audiences(mut self, from: Option<&Audience>, to: Option<&Audience>) -> Self {
        let codes = |audience: Option<&Audience>| {
            audience.map_or(FEDERATION.to_owned(), |members| members.codes().join(","))
        };
        if let Some(event) = &mut self.event {
            event.subjects.extend([
                format!("from_audience={}", codes(from)),
                format!("to_audience={}", codes(to)),
            ]);
        }
        self
    }

    /// Sets the outcome. Nothing is logged for a request that had no effect and was not refused, such as a retry.
    pub(super) fn end(mut self, result: Result<&Receipt, &ServiceError>) {
        use ServiceErrorKind as Kind;
        let outcome = match result {
            Ok(receipt) if self.is_lowering_edit => receipt
                .kept
                .iter()
                .any(|field| field == TLP)
                .then_some("forbidden"),
            Ok(receipt) => receipt.changed.then_some("done"),
            Err(error) => match error.kind {
                Kind::NotCleared
                | Kind::NotOwner
                | Kind::NotFound
                | Kind::Conflict
                | Kind::Gone => Some("forbidden"),
                Kind::Fault => Some("unknown"),
                Kind::Invalid
                | Kind::Stale
                | Kind::StoreFull
                | Kind::QuotaExceeded
                | Kind::Busy
                | Kind::Unavailable => None,
            },
        };
        self.event = self.event.take().zip(outcome).map(|(mut event, outcome)| {
            let copy = result.ok().filter(|receipt| receipt.created);
            event
                .subjects
                .extend(copy.map(|receipt| format!("copy={}", receipt.id)));
            AuditEvent { outcome, ..event }
        });
    }
}

impl Drop for LabelAudit<'_> {
    fn drop(&mut self) {
        if let Some(event) = self.event.take() {
            self.service.audit(event);
        }
    }
}
