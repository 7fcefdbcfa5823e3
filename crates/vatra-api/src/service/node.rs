//! Operations of an operator on the node.

use vatra_api_types::{
    CutRequest, Diagnosis, Erasure, LogHead, OpenDeletions, QuarantinedOrigin, ReloadResult,
    ServiceError, Status,
};
use vatra_model::keys::SignatureBytes;
use vatra_model::{ChangeId, LogId, NodeKey, RecordId, Seq};

use crate::service::Caller;

/// The state of the node.
pub trait HealthService {
    /// Returns the node status. Counts exclude records above the client's clearance.
    fn status(&self, caller: &Caller) -> impl Future<Output = Result<Status, ServiceError>> + Send;

    /// Runs the health checks.
    fn diagnosis(
        &self,
        caller: &Caller,
    ) -> impl Future<Output = Result<Diagnosis, ServiceError>> + Send;

    /// Returns the node's readiness. Called frequently, for unauthenticated probes.
    fn readiness(&self) -> impl Future<Output = Readiness> + Send;

    /// Lists the heads of the stored logs, sorted by log id.
    fn logs(
        &self,
        query: LogsQuery,
    ) -> impl Future<Output = Result<Vec<LogHead>, ServiceError>> + Send;
}

/// Readiness of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// Whether the node is serving reads and streams.
    pub is_serving: bool,
    /// Largest replication lag behind any member, in seconds.
    pub behind_seconds: u64,
}

/// Query for log heads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogsQuery {
    /// Restricts the result to the logs of this node.
    pub node: Option<NodeKey>,
    /// Restricts the result to this log, and reports the entry with this sequence number instead of the last one.
    pub entry: Option<(LogId, Seq)>,
    /// Restricts the result to this log, and counts the changes in its entries from this sequence number.
    pub count_from: Option<(LogId, Seq)>,
}

/// Maintenance of a running node.
pub trait MaintenanceService {
    /// Reloads the node's configuration. An invalid configuration changes nothing.
    fn reload(
        &self,
        caller: &Caller,
    ) -> impl Future<Output = Result<ReloadResult, ServiceError>> + Send;

    /// Revokes the existing tokens and sessions named `name` at every node of the site. Returns the time up to which
    /// they are revoked, once the revocation is durable and in effect on this node.
    fn revoke_token(
        &self,
        name: String,
    ) -> impl Future<Output = Result<vatra_model::WallMs, ServiceError>> + Send;

    /// Writes a point-in-time snapshot next to the store.
    fn write_snapshot(&self) -> impl Future<Output = Result<(), ServiceError>> + Send;
}

/// Partition drills.
pub trait LinkService {
    /// Cuts links for a partition drill.
    fn cut_links(
        &self,
        caller: &Caller,
        request: CutRequest,
    ) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Ends all link cuts and returns how many there were.
    fn heal_links(
        &self,
        caller: &Caller,
    ) -> impl Future<Output = Result<usize, ServiceError>> + Send;
}

/// Erasure and deletion of records.
pub trait ErasureService {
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
    fn confirm_deletions(
        &self,
        caller: &Caller,
    ) -> impl Future<Output = Result<OpenDeletions, ServiceError>> + Send;
}

/// The quarantine of members and nodes at this site.
pub trait QuarantineService {
    /// Lists the origins that are in quarantine at this site.
    fn quarantined(
        &self,
        caller: &Caller,
    ) -> impl Future<Output = Result<Vec<QuarantinedOrigin>, ServiceError>> + Send;

    /// Quarantines the member or node that `origin` names. Does nothing if it is in quarantine already.
    fn quarantine(
        &self,
        caller: &Caller,
        origin: &str,
        reason: String,
    ) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Ends the quarantine of `origin`, or returns `NotFound` if there is none.
    fn release_origin(&self, origin: &str)
    -> impl Future<Output = Result<(), ServiceError>> + Send;
}
