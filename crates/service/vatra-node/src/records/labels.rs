//! Auditing of changes to TLP labels and audiences, and of refused attempts at them.

use vatra_api_types::{IfMatch, ServiceError, ServiceErrorKind, WriteResult};
use vatra_core::local::LocalOp;
use vatra_protocol::{Audience, RecordId};
use vatra_runtime::audit::{AuditEvent, AuditWriter};
use vatra_runtime::caller::Caller;
use vatra_schema::change::TLP;
use vatra_schema::draft::audience::FEDERATION;
use vatra_schema::enums::Tlp;

use super::{Records, check_clearance};

impl Records {
    /// Returns the current label of a record, whether or not the caller sees it.
    pub(super) fn label_of(&self, record: RecordId) -> Option<Tlp> {
        self.catalog
            .unchecked_summary(record)
            .map(|summary| summary.tlp)
    }

    /// Submits a patch of an alert or contact, which sets the label to `tlp` if that is given.
    pub(super) async fn submit_patch(
        &self,
        caller: &Caller,
        op: LocalOp,
        tlp: Option<Tlp>,
        if_match: IfMatch,
    ) -> Result<WriteResult, ServiceError> {
        let Some(to) = tlp else {
            return self.submit(caller, op, if_match).await;
        };

        let record = op.record(self.context.member);
        let from = self.label_of(record).unwrap_or(to);
        let audit = LabelAudit::edit(self.context.audit(), caller, record, from, to);

        let result = match check_clearance(caller, to) {
            Ok(()) => self.submit(caller, op, if_match).await,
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
pub(super) struct LabelAudit<'a> {
    log: &'a AuditWriter,
    event: Option<AuditEvent>,
    /// Whether the request is an edit with a lower label. It succeeds only as an upsert, which ignores that label.
    is_lowering_edit: bool,
}

impl<'a> LabelAudit<'a> {
    /// Begins to audit a patch or an upsert with the current and the requested label. Returns `None` if they are equal.
    pub(super) fn edit(
        log: &'a AuditWriter,
        caller: &Caller,
        record: RecordId,
        from: Tlp,
        to: Tlp,
    ) -> Option<Self> {
        if from == to {
            return None;
        }

        let event = AuditEvent::label_change(caller, record, from, to, "unknown");
        Some(LabelAudit {
            log,
            event: Some(event),
            is_lowering_edit: to < from,
        })
    }

    /// Begins to audit a readdress with the current and the requested label.
    pub(super) fn readdress(
        log: &'a AuditWriter,
        caller: &Caller,
        record: RecordId,
        from: Tlp,
        to: Tlp,
    ) -> Self {
        let event = AuditEvent::label_change(caller, record, from, to, "unknown");
        LabelAudit {
            log,
            event: Some(event),
            is_lowering_edit: false,
        }
    }

    /// Adds the current and the requested audience to the event.
    pub(super) fn with_audiences(mut self, from: Option<&Audience>, to: Option<&Audience>) -> Self {
        let codes = |audience: Option<&Audience>| match audience {
            Some(members) => members.codes().join(","),
            None => FEDERATION.to_owned(),
        };

        if let Some(event) = &mut self.event {
            event
                .subjects
                .push(format!("from_audience={}", codes(from)));
            event.subjects.push(format!("to_audience={}", codes(to)));
        }
        self
    }

    /// Sets the outcome. Nothing is logged for a request that had no effect and was not refused, such as a retry.
    pub(super) fn end(mut self, result: Result<&WriteResult, &ServiceError>) {
        let Some(mut event) = self.event.take() else {
            return;
        };
        let Some(outcome) = self.outcome(result) else {
            return;
        };

        event.outcome = outcome;
        if let Ok(written) = result
            && written.created
        {
            event.subjects.push(format!("copy={}", written.id));
        }

        self.log.record(event);
    }

    fn outcome(&self, result: Result<&WriteResult, &ServiceError>) -> Option<&'static str> {
        use ServiceErrorKind as Kind;

        match result {
            Ok(written) if self.is_lowering_edit => written
                .kept
                .iter()
                .any(|field| field == TLP)
                .then_some("forbidden"),
            Ok(written) => written.changed.then_some("done"),
            Err(error) => match error.kind {
                Kind::Revoked
                | Kind::NotCleared
                | Kind::NotOwner
                | Kind::NotFound
                | Kind::Conflict
                | Kind::Gone => Some("forbidden"),
                Kind::Fault => Some("unknown"),
                Kind::Invalid
                | Kind::Malformed
                | Kind::UnusableCursor
                | Kind::Stale
                | Kind::StoreFull
                | Kind::QuotaExceeded
                | Kind::BudgetExhausted
                | Kind::Busy
                | Kind::Unavailable => None,
            },
        }
    }
}

impl Drop for LabelAudit<'_> {
    fn drop(&mut self) {
        if let Some(event) = self.event.take() {
            self.log.record(event);
        }
    }
}
