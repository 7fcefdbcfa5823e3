//! The local HTTP interface: alerts, contacts, streams, status, metrics.
//!
//! [`Api`] answers requests by asking a [`Service`], which the node implements, and [`serve`] runs it on a
//! listener. Every route stands in [`ROUTES`] with the role it needs; every refusal is a problem document
//! (RFC 9457). Nothing here knows of entries, links or the store.

mod routes;

mod api;
mod auth;
mod server;

mod alerts;
mod archive;
mod audiences;
mod audit;
mod bulk;
mod bundles;
mod claims;
mod console;
mod contacts;
mod desk;
mod doctor;
mod erasures;
mod exercises;
mod feeds;
mod health;
mod inbox;
mod indicators;
mod links;
mod login;
mod logs;
mod reload;
mod responses;
mod streams;
mod subscriptions;
mod taxii;

mod cors;
mod openapi;

mod error;
mod members;
mod service;
mod status;

mod body;
pub mod limits;
mod metrics;
mod pages;
mod parameters;
mod pool;
mod problem;

pub use api::{Api, ApiConfig};
pub use archive::{Archive, ArchiveEntry, ArchiveQuery, ExportedRecord};
pub use audiences::{AudienceStatus, Preview, PreviewReader, ReaddressRequest, ReaddressResult};
pub use audit::AuditEvent;
pub use auth::{Caller, Role, Token};
pub use bundles::{
    BundleChunk, BundleCreator, BundleDownload, BundleImportProgress, BundleImportResult, BundleProgressSender,
    BundleRejection, BundleRequest, BundleStage, BundleUpload, too_large as bundle_too_large,
};
pub use claims::{CLAIMANT_BYTES_MAX, Claim, ClaimRequest, ClaimedAlert};
pub use desk::{
    AlertProgress, CharterStatus, ConflictWriters, ConflictingValue, DutyAlert, DutyReport, Identity, MemberInfo,
    MemberProgress, MeshLink, MeshNode, MeshStatus, OnCall,
};
pub use doctor::{Diagnosis, Finding, IssueSeverity, RunState};
pub use erasures::{Erasure, ErasureReceipt};
pub use error::{ServiceError, ServiceErrorKind};
pub use exercises::{ControlCommand, ExerciseStatus};
pub use indicators::{IndicatorCursor, IndicatorPage, IndicatorsQuery, ParseIndicatorCursorError};
pub use logs::{LogEntry, LogHead, LogsQuery};
pub use members::{
    Delivery, ForkStatus, IncarnationStatus, MemberReach, MemberStatus, NodeReach, NodeStatus, QuarantineStatus, Reach,
    Reachability,
};
pub use metrics::ApiMetrics;
pub use openapi::document as openapi_document;
pub use problem::Problem;
pub use reload::ReloadResult;
pub use routes::{Access, Operation, ROUTES, Route};
pub use server::{ServeError, ServerConfig, Tls, TlsFiles, serve};
pub use service::{
    Administration, CloseAction, CutRequest, CutTarget, HistoryItem, HistoryOp, HistoryQuery,
    IDEMPOTENCY_KEY_BYTES_MAX, IfMatch, ListQuery, NewAlert, NewContact, OnExisting, Page, Readiness, Receipt, Roster,
    Service, Since, ViewJson,
};
pub use status::{
    CutStatus, FrontierStatus, Issue, LinkState, LinkStatus, ReplicationLag, SiteGroup, SiteMember, Status, StoreState,
    StoreStatus,
};
pub use subscriptions::{
    NamedSubscription, OpenedSubscription, SinkStatus, SubscriptionAction, SubscriptionRequest, Subscriptions,
};
