//! The features of a Vatra node, which clients use through the API.
//!
//! # Structure
//!
//! [`Node`] starts and stops a node, and its [`NodeHandle`] gives access to the features:
//!
//! - [`read`] decides which records a [`Caller`](vatra_runtime::caller::Caller) sees. All other features obtain records from it.
//! - [`records`] writes alerts, responses and contacts.
//! - [`outages`] records and reports outages and late alerts.
//! - [`desk`] provides the board, the attention list, the shift report and claims.
//! - [`delivery`] runs named subscriptions and sinks.
//! - [`import`] imports documents, polls sources and keeps the inbox.
//! - [`admin`] reports the status and carries out an operator's commands.
//!
//! [`health`] contains the rules of `vatra doctor`, which judge the facts of a running or stopped node.
//!
//! The threads and the store are in `vatra-runtime`, and the HTTP server is in `vatra-api`.
//!
//! # Example
//!
//! ```no_run
//! use std::path::Path;
//!
//! use prometheus_client::registry::Registry;
//! use tokio::runtime::Handle;
//! use vatra_api_types::Role;
//! use vatra_schema::enums::Tlp;
//! use vatra_config::NodeConfig;
//! use vatra_node::Node;
//! use vatra_node::desk::Selection;
//! use vatra_runtime::caller::Caller;
//!
//! async fn print_attention_items() -> anyhow::Result<()> {
//!     // The directory was created by `vatra node init`.
//!     let config = NodeConfig::load(Path::new("/var/lib/vatra"))?;
//!     let node = Node::start(config, "example", &Handle::current(), &mut Registry::default()).await?;
//!
//!     let caller = Caller::new("officer", Role::Subscriber, Tlp::Green);
//!     let handle = node.handle();
//!     let attention = handle.desk().attention(&caller, Selection::Overview).await?;
//!     println!("{} open items", attention.items.len());
//!
//!     node.stop().await;
//!     Ok(())
//! }
//! ```

// Each module uses only the groups above its own, which `chaos-tests/tests/repository/workspace.rs` checks.
mod cap_sender;
mod sink_trust;
mod unshared_pages;
mod windows;

pub mod health;

mod context;

mod mesh;

pub mod read;

pub mod outages;
pub mod records;

pub mod desk;

pub mod delivery;

pub mod import;

pub mod admin;

mod node;

pub use self::node::{Node, NodeHandle, StartError, has_aborted, install_abort_handler};
