//! The HTTP API of a Vatra node: alerts, contacts, event streams, TAXII, feeds, status, metrics and the web console.
//!
//! This crate handles HTTP, authentication, validation and resource limits. It has no access to the log, the links or
//! the store, and delegates every operation to a [`Service`], which the node implements.
//!
//! # Main types
//!
//! - [`Service`] is the interface to the node. Its methods fail with a [`ServiceError`].
//! - [`Api`] combines a service with an [`ApiConfig`], and [`serve`] runs it on a TCP listener.
//! - [`ROUTES`] lists each route with its required [`Role`]. The router and the [`openapi_document`] are generated from
//!   it.
//! - [`Token`] configures a client, and [`Caller`] is the authenticated client that a service method receives.
//! - [`Problem`] is the error response format (RFC 9457).
//!
//! # Usage
//!
//! 1. Register the metrics with [`ApiMetrics::register`].
//! 2. Call [`Api::new`] with the service, the event hub from `vatra-stream` and the configuration.
//! 3. Call [`serve`] with a bound listener and, optionally, a [`Tls`] configuration.
//! 4. Call [`Api::reconfigure`] on a clone to apply new tokens or origins while serving.
//!
//! # Example
//!
//! Serve a node with one read-only token until Ctrl-C is pressed:
//!
//! ```no_run
//! use std::net::TcpListener;
//! use std::sync::Arc;
//!
//! use prometheus_client::registry::Registry;
//! use sha2::{Digest, Sha256};
//! use vatra_api::{Api, ApiConfig, ApiMetrics, Role, ServerConfig, Service, Token, serve};
//! use vatra_model::schema::enums::Tlp;
//! use vatra_stream::Hub;
//!
//! async fn run(node: impl Service, hub: Hub, secret: &str) -> Result<(), Box<dyn std::error::Error>> {
//!     let token = Token {
//!         name: "siem".to_owned(),
//!         sha256: Sha256::digest(secret).into(),
//!         role: Role::Subscriber,
//!         clearance: Tlp::Green,
//!         may_address: None,
//!         exercises: false,
//!     };
//!     let config = ApiConfig { tokens: vec![token], ..ApiConfig::default() };
//!
//!     let mut registry = Registry::default();
//!     let metrics = ApiMetrics::register(&mut registry);
//!     let api = Api::new(node, hub, config, metrics, Arc::new(registry));
//!
//!     let listener = TcpListener::bind("127.0.0.1:4101")?;
//!     let stop = async {
//!         let _ = tokio::signal::ctrl_c().await;
//!     };
//!     serve(api, listener, None, ServerConfig::default(), stop).await?;
//!     Ok(())
//! }
//! ```

mod routes;

mod api;
mod auth;
mod server;

mod administration;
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
mod quarantine;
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

pub use administration::Administration;
pub use api::{Api, ApiConfig};
pub use archive::{Archive, ArchiveEntry, ArchiveQuery, ExportedRecord};
pub use audiences::{AudienceStatus, Preview, PreviewReader, ReaddressRequest, ReaddressResult};
pub use audit::{ANONYMOUS, AuditClass, AuditEvent, Auditing, is_restricted, request_source};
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
pub use erasures::{Deletion, Erasure, ErasureReceipt, MissingEntries, OpenDeletions, SuspendedDeletion};
pub use error::{ServiceError, ServiceErrorKind};
pub use exercises::{ControlCommand, ExerciseStatus};
pub use indicators::{IndicatorCursor, IndicatorPage, IndicatorsQuery, ParseIndicatorCursorError};
pub use logs::{LogContents, LogEntry, LogHead, LogStatement, LogsQuery, StatementKind};
pub use members::{
    Delivery, ForkStatus, IncarnationStatus, MemberReach, MemberStatus, NodeReach, NodeStatus, QuarantineStatus, Reach,
    Reachability,
};
pub use metrics::ApiMetrics;
pub use openapi::document as openapi_document;
pub use problem::Problem;
pub use quarantine::QuarantinedOrigin;
pub use reload::ReloadResult;
pub use routes::{Access, Operation, ROUTES, Route};
pub use server::{ServeError, ServerConfig, Tls, TlsFiles, serve};
pub use service::{
    CloseAction, CutRequest, CutTarget, HistoryItem, HistoryOp, HistoryQuery, IDEMPOTENCY_KEY_BYTES_MAX, IfMatch,
    ListQuery, NewAlert, NewContact, OnExisting, Page, Readiness, Receipt, Roster, Service, Since, ViewJson,
};
pub use status::{
    CutStatus, FrontierStatus, Issue, LinkState, LinkStatus, LinkTransport, ReplicationLag, SiteGroup, SiteMember,
    Status, StoreState, StoreStatus,
};
pub use subscriptions::{
    NamedSubscription, OpenedSubscription, SinkCreator, SinkStatus, SubscriptionAction, SubscriptionRequest,
    Subscriptions,
};
