//! Audit logging of failed authentication, of actions, and of reads of restricted records.
//!
//! The server's audit guard covers every request, including those that return the one record named in their path. A handler
//! that returns other records reports them with [`audit_reads`]. Attribution comes only from the token and the connection.

use std::net::IpAddr;

use vatra_api_types::routes::Operation;
use vatra_model::RecordId;
use vatra_model::schema::enums::Tlp;

use crate::service::{ANONYMOUS, AuditClass, AuditEvent, AuditService, Caller, is_restricted};

tokio::task_local! {
    static SOURCE: Option<IpAddr>;
}

/// Returns the client address of the API request that the current task is handling, if any.
#[must_use]
pub fn request_source() -> Option<IpAddr> {
    SOURCE.try_with(|source| *source).ok().flatten()
}

/// Runs `work` so that [`request_source`] returns `source`, and so that its audit events carry that address.
pub(crate) fn with_source<F: Future>(
    source: Option<IpAddr>,
    work: F,
) -> impl Future<Output = F::Output> {
    SOURCE.scope(source, work)
}

/// Audits the restricted records among `records`, which `caller` is about to receive.
///
/// Records above the client's clearance are skipped, because the client receives at most a notice of their removal.
pub(crate) fn audit_reads(
    service: &impl AuditService,
    caller: &Caller,
    action: &'static str,
    records: impl IntoIterator<Item = (RecordId, Tlp)>,
) {
    if !is_restricted(caller.clearance()) {
        return;
    }
    let disclosed = records
        .into_iter()
        .filter(|(_, label)| is_restricted(*label) && *label <= caller.clearance());
    let disclosed = Vec::from_iter(disclosed.map(|(record, _)| record));
    if !disclosed.is_empty() {
        service.audit_reads(caller, action, &disclosed);
    }
}

/// Like [`audit_reads`], for records whose labels the handler does not have.
pub(crate) fn audit_reads_by_id(
    service: &impl AuditService,
    caller: &Caller,
    action: &'static str,
    records: impl IntoIterator<Item = RecordId>,
) {
    // The client was allowed to read each record. If one has since been erased or relabelled, assume the worst.
    let label = |record| {
        service
            .summary_of(record)
            .map_or(Tlp::Red, |summary| summary.tlp)
            .min(caller.clearance())
    };
    audit_reads(
        service,
        caller,
        action,
        records.into_iter().map(|record| (record, label(record))),
    );
}

/// Audits a request that was rejected before a token was accepted. `reason` must not come from the request.
pub(crate) fn audit_failed_authentication(
    service: &impl AuditService,
    source: Option<IpAddr>,
    operation: Operation,
    reason: &'static str,
) {
    let event = AuditEvent::done(
        ANONYMOUS.to_owned(),
        "authenticate",
        vec![operation.id(), reason.to_owned()],
    );
    service.audit_request(
        AuditEvent {
            outcome: "failed",
            ..event
        },
        AuditClass::Routine,
        source,
    );
}

/// Audits an action of `caller` that is not the outcome of a whole request.
pub(crate) fn audit_action(
    service: &impl AuditService,
    caller: &Caller,
    operation: Operation,
    outcome: &'static str,
    subjects: Vec<String>,
) {
    let event = AuditEvent {
        actor: caller.actor(),
        action: operation.id(),
        outcome,
        subjects,
    };
    let class = event.class();
    service.audit_request(event, class, caller.source());
}
