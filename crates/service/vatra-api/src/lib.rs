//! The HTTP API of a Vatra node: alerts, contacts, event streams, TAXII, feeds, status, metrics and the web console.
//!
//! This crate handles HTTP, authentication, validation and resource limits. It delegates every operation to a
//! [`NodeHandle`](vatra_node::NodeHandle), and obtains records only through the node's
//! [`RecordReader`](vatra_node::read::RecordReader).
//!
//! # Main types
//!
//! - [`Api`] combines a node with an [`ApiConfig`], and [`serve`] runs it on a TCP listener.
//! - [`Token`] configures a client. Authentication turns it into the [`Caller`](vatra_runtime::caller::Caller) that the node
//!   receives.
//!
//! The routes and their types are declared in [`vatra_api_types::routes`]. The router and the [`openapi_document`] are
//! generated from that table.
//!
//! # Example
//!
//! Serve a running node until Ctrl-C is pressed:
//!
//! ```no_run
//! use std::net::TcpListener;
//! use std::sync::Arc;
//!
//! use prometheus_client::registry::Registry;
//! use vatra_api::{Api, ApiConfig, ApiMetrics, ServerConfig, serve};
//! use vatra_node::Node;
//!
//! async fn run(node: &Node, mut registry: Registry) -> Result<(), Box<dyn std::error::Error>> {
//!     let config = ApiConfig::of_node(&node.handle().config());
//!     let metrics = ApiMetrics::register(&mut registry);
//!     let api = Api::new(node.handle(), config, metrics, Arc::new(registry));
//!
//!     // End expired sessions, and apply reloads and token revocations.
//!     tokio::spawn(api.clone().maintain_access());
//!     let reconfigured = api.clone();
//!     node.on_reconfigure(Box::new(move |config| {
//!         reconfigured.reconfigure(ApiConfig::of_node(config));
//!         Vec::new()
//!     }));
//!
//!     let listener = TcpListener::bind("127.0.0.1:4101")?;
//!     let stop = async {
//!         let _ = tokio::signal::ctrl_c().await;
//!     };
//!     serve(api, listener, None, ServerConfig::default(), stop).await?;
//!     Ok(())
//! }
//! ```

// Each module uses only those in the groups above it, which `chaos-tests/tests/repository/workspace.rs` checks.
mod blocking;
mod feed_cache;
mod openapi;
mod response;
mod taxii_cache;
mod taxii_cursors;

mod middleware;
mod selection;

mod context;
mod origin;

mod exporter;

mod feeds;
mod routes;
mod taxii;

mod console;

mod server;

pub use context::{Api, ApiConfig};
pub use middleware::auth::{AccessConfig, AccessState, Session, Token};
pub use middleware::metrics::ApiMetrics;
pub use openapi::document as openapi_document;
pub use server::{ServeError, ServerConfig, serve};
