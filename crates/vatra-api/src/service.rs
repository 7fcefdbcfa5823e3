//! The interface between the API and the node: one trait per resource. Writes return once they are durable.

mod archive;
mod audit;
mod bundles;
mod caller;
mod desk;
mod node;
mod records;
mod sources;
mod subscriptions;
mod threads;

pub use archive::*;
pub use audit::*;
pub use bundles::*;
pub use caller::*;
pub use desk::*;
pub use node::*;
pub use records::*;
pub use sources::*;
pub use subscriptions::*;
pub use threads::*;

/// A node that provides every resource. This trait is implemented automatically.
pub trait Service:
    AlertService
    + ContactService
    + ClaimService
    + DeskService
    + IncidentService
    + HealthService
    + MaintenanceService
    + LinkService
    + BundleService
    + ArchiveService
    + ErasureService
    + ExerciseService
    + QuarantineService
    + SourceService
    + SubscriptionService
    + AuditService
    + Send
    + Sync
    + 'static
{
}

impl<S> Service for S where
    S: AlertService
        + ContactService
        + ClaimService
        + DeskService
        + IncidentService
        + HealthService
        + MaintenanceService
        + LinkService
        + BundleService
        + ArchiveService
        + ErasureService
        + ExerciseService
        + QuarantineService
        + SourceService
        + SubscriptionService
        + AuditService
        + Send
        + Sync
        + 'static
{
}
