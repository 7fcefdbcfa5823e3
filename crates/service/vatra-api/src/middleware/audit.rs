//! Audit logging of failed authentication and of refusals within a request.
//!
//! The server's audit guard covers the outcome of every request, and the node's reader covers the records that a
//! response contains. Attribution comes only from the token and the connection.

use std::net::IpAddr;

use vatra_api_types::routes::Operation;
use vatra_node::NodeHandle;
use vatra_runtime::audit::{AuditClass, AuditEvent};
use vatra_runtime::caller::{ANONYMOUS, Caller};

/// Audits a request that was rejected before a token was accepted. `reason` must not come from the request.
pub(crate) fn audit_failed_authentication(
    node: &NodeHandle,
    address: Option<IpAddr>,
    operation: Operation,
    reason: &'static str,
) {
    let event = AuditEvent {
        actor: ANONYMOUS.to_owned(),
        action: "authenticate".to_owned(),
        outcome: "failed",
        subjects: vec![operation.id(), reason.to_owned()],
    };
    node.audit_request(event, AuditClass::Routine, address);
}

/// Audits the refusal of a part of a request, such as one line of a bulk request.
pub(crate) fn audit_refusal(node: &NodeHandle, caller: &Caller, operation: Operation) {
    let event = AuditEvent {
        actor: caller.actor(),
        action: operation.id(),
        outcome: "forbidden",
        subjects: Vec::new(),
    };
    node.audit_request(event, AuditClass::Routine, caller.address());
}
