//! Operations of the duty desk: overviews, claims and exercises.

use vatra_api_types::{
    AudienceStatus, CharterStatus, Claim, ClaimedAlert, DutyReport, ExerciseStatus, Identity,
    MeshStatus, ServiceError,
};
use vatra_model::schema::enums::Tlp;
use vatra_model::{RecordId, WallMs};

use crate::service::{Caller, ListQuery, Page, ViewJson};

/// Overviews of the federation and its alerts.
pub trait DeskService {
    /// Returns the node's name and member.
    fn identity(&self) -> Identity;

    /// Returns the current charter.
    fn charter(&self) -> impl Future<Output = Result<CharterStatus, ServiceError>> + Send;

    /// Returns the mesh topology and the number of entries that each node is missing.
    fn mesh(&self) -> impl Future<Output = Result<MeshStatus, ServiceError>> + Send;

    /// Lists the audiences of the records visible at `clearance`.
    fn audiences(
        &self,
        clearance: Tlp,
    ) -> impl Future<Output = Result<Vec<AudienceStatus>, ServiceError>> + Send;

    /// Lists alerts like [`AlertService::alerts`](super::AlertService::alerts), adding each member's progress under `members`.
    fn board(
        &self,
        query: ListQuery,
    ) -> impl Future<Output = Result<Page<ViewJson>, ServiceError>> + Send;

    /// Builds the shift report. Alerts count as new from `since`, which defaults to 12 hours ago.
    fn duty(
        &self,
        caller: &Caller,
        since: Option<WallMs>,
    ) -> impl Future<Output = Result<DutyReport, ServiceError>> + Send;
}

/// Operations on this site's claims.
pub trait ClaimService {
    /// Claims an alert or renews a claim. Returns `Conflict` if another claimant has it, and `Unavailable` if the site
    /// has no quorum.
    fn claim_alert(
        &self,
        id: RecordId,
        request: ClaimRequest,
    ) -> impl Future<Output = Result<Claim, ServiceError>> + Send;

    /// Releases the claim with this fencing token. Returns `NotFound` if that claim has ended.
    fn release_alert(
        &self,
        id: RecordId,
        token: u64,
    ) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Returns the current claim on an alert, as known to this node.
    fn claim_of(&self, id: RecordId) -> Option<Claim>;

    /// Lists the claims on alerts visible at `clearance`.
    fn claims(&self, clearance: Tlp) -> Vec<ClaimedAlert>;
}

/// Request to claim an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimRequest {
    /// Name of the claimant.
    pub by: String,
    /// Fencing token of another claimant's claim that this request may replace.
    pub takes_over: Option<u64>,
}

/// The list of exercises. They are controlled through their announcing alerts.
pub trait ExerciseService {
    /// Lists the exercises visible at `clearance`, newest first.
    fn exercises(
        &self,
        clearance: Tlp,
    ) -> impl Future<Output = Result<Vec<ExerciseStatus>, ServiceError>> + Send;
}
