//! The operations of a node that concern erasures, exercises, quarantine and the audit log.

use vatra_model::keys::SignatureBytes;
use vatra_model::schema::enums::Tlp;
use vatra_model::{ChangeId, RecordId};

use crate::{AuditEvent, Caller, Erasure, ExerciseStatus, OpenDeletions, QuarantinedOrigin, ServiceError};

/// Erasure, exercise, quarantine and audit operations of a node.
pub trait Administration {
    /// Erases a record owned by this member. Returns once the erasure statement is durable.
    fn erase(
        &self,
        caller: &Caller,
        id: RecordId,
        reason: String,
    ) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Ends the grace period of the erase `statements` of a record at every node. Fails with `Invalid` unless the
    /// member's root key has signed them.
    fn delete_now(
        &self,
        caller: &Caller,
        id: RecordId,
        statements: Vec<ChangeId>,
        signature: SignatureBytes,
    ) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Returns the progress of an erasure, or `NotFound` if the record is not erased.
    fn erasure(&self, id: RecordId) -> impl Future<Output = Result<Erasure, ServiceError>> + Send;

    /// Returns the deletions that wait for a revocation, a peer or a confirmation.
    fn open_deletions(&self) -> OpenDeletions;

    /// Resumes the suspended deletions and gives up this member's missing entries. Returns what it has confirmed.
    fn confirm_deletions(&self, caller: &Caller) -> impl Future<Output = Result<OpenDeletions, ServiceError>> + Send;

    /// Lists the exercises visible at `clearance`, newest first.
    fn exercises(&self, clearance: Tlp) -> impl Future<Output = Result<Vec<ExerciseStatus>, ServiceError>> + Send;

    /// Lists the origins that are in quarantine at this site.
    fn quarantined(&self, caller: &Caller)
    -> impl Future<Output = Result<Vec<QuarantinedOrigin>, ServiceError>> + Send;

    /// Quarantines the member or node that `origin` names. Does nothing if it is in quarantine already.
    fn quarantine(
        &self,
        caller: &Caller,
        origin: &str,
        reason: String,
    ) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Ends the quarantine of `origin`, or returns `NotFound` if there is none.
    fn release_origin(&self, origin: &str) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Queues an event for the audit log without blocking.
    fn audit(&self, event: AuditEvent);

    /// Waits, for a bounded time, until all queued audit events are durable.
    fn flush_audit(&self) -> impl Future<Output = ()> + Send;
}
