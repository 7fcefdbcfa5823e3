//! The HTTP API of a Vatra node: alerts, contacts, event streams, TAXII, feeds, status, metrics and the web console.
//!
//! This crate handles HTTP, authentication, validation and resource limits. It has no access to the log, the links or
//! the store, and delegates every operation to a [`Service`], which the node implements.
//!
//! # Main types
//!
//! - [`Service`] is the interface to the node. It combines one trait per resource, such as [`AlertService`].
//! - [`Api`] combines a service with an [`ApiConfig`], and [`serve`] runs it on a TCP listener.
//! - [`Token`] configures a client, and [`Caller`] is the authenticated client that a service method receives.
//!
//! The routes and their types are declared in [`vatra_api_types::routes`]. The router and the [`openapi_document`] are
//! generated from that table.
//!
//! # Usage
//!
//! 1. Register the metrics with [`ApiMetrics::register`].
//! 2. Call [`Api::new`] with the service, the event hub from `vatra-stream` and the configuration.
//! 3. Call [`serve`] with a bound listener and, optionally, a [`Tls`] configuration.
//! 4. Spawn [`Api::maintain_access`], which ends expired sessions.
//! 5. Call [`Api::reconfigure`] on a clone to apply new tokens or origins while serving.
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
//! use vatra_api::{Api, ApiConfig, ApiMetrics, ServerConfig, Service, Token, serve};
//! use vatra_api_types::Role;
//! use vatra_model::schema::enums::Tlp;
//! use vatra_stream::Hub;
//!
//! async fn run(node: impl Service, hub: Hub, secret: &str) -> Result<(), Box<dyn std::error::Error>> {
//!     let token = Token::new("siem", Sha256::digest(secret).into(), Role::Subscriber, Tlp::Green);
//!     let mut config = ApiConfig::default();
//!     config.access.tokens.push(token);
//!
//!     let mut registry = Registry::default();
//!     let metrics = ApiMetrics::register(&mut registry);
//!     let api = Api::new(node, hub, config, metrics, Arc::new(registry));
//!     tokio::spawn(api.clone().maintain_access());
//!
//!     let listener = TcpListener::bind("127.0.0.1:4101")?;
//!     let stop = async {
//!         let _ = tokio::signal::ctrl_c().await;
//!     };
//!     serve(api, listener, None, ServerConfig::default(), stop).await?;
//!     Ok(())
//! }
//! ```

// Each module uses only those in the groups above it, which `chaos-tests/tests/workspace.rs` checks.
mod console;
mod feed_cache;
mod openapi;
mod response;
mod service;

mod inbox;
mod middleware;
mod selection;

mod context;

mod feeds;
mod routes;
mod taxii;

mod server;

pub use context::{Api, ApiConfig};
pub use middleware::audit::request_source;
pub use middleware::auth::{
    AccessConfig, AccessState, NAME_CHARS_MAX, Session, Token, is_valid_name,
};
pub use middleware::metrics::ApiMetrics;
pub use middleware::oidc::{GroupRule, OidcConfig};
pub use openapi::document as openapi_document;
pub use server::{ServeError, ServerConfig, Tls, TlsFiles, serve};
pub use service::*;
