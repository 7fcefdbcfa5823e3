//! The Vatra node, which combines replication, storage and transport with the features that clients use.
//!
//! # Structure
//!
//! [`Node`] starts and stops a node, and its [`NodeHandle`] gives access to the features:
//!
//! - [`read`] decides which records a [`Caller`] sees. All other features obtain records from it.
//! - [`records`] writes alerts, responses and contacts.
//! - [`desk`] provides the board, the attention list, the shift report and claims.
//! - [`delivery`] runs named subscriptions and sinks.
//! - [`import`] imports documents, polls sources and keeps the inbox.
//! - [`admin`] reports the status and carries out an operator's commands.
//!
//! Below them, the private `runtime` module contains the threads that drive the core and exchange frames with peers.
//! These modules also serve the commands that work on a stopped node:
//!
//! - [`config`] loads and validates a node directory.
//! - [`maintenance`] works on the store: backup, restore, consistency checks and repair.
//! - [`health`] contains the rules of `vatra doctor` and the Prometheus metrics.
//! - [`audit`] reads and appends to the hash-chained audit log.
//! - [`privileges`] switches from root to the node's user, and disables core dumps.
//!
//! The crate knows nothing about the HTTP server, which is in `vatra-api`.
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
//! use vatra_node::config::NodeConfig;
//! use vatra_node::{Caller, Node};
//!
//! async fn print_attention_items() -> anyhow::Result<()> {
//!     // The directory was created by `vatra node init`.
//!     let config = NodeConfig::load(Path::new("/var/lib/vatra"))?;
//!     let node = Node::start(config, "example", &Handle::current(), &mut Registry::default()).await?;
//!
//!     let caller = Caller::new("officer", Role::Subscriber, Tlp::Green);
//!     let attention = node.handle().desk().attention(&caller).await?;
//!     println!("{} open items", attention.items.len());
//!
//!     node.stop().await;
//!     Ok(())
//! }
//! ```

// Each module uses only its own group and the groups above it, which `chaos-tests/tests/repository/workspace.rs` checks.
mod clock;
pub mod config;
mod disk;
mod errors;
pub mod metrics;

mod caller;
mod crash_marker;
pub mod privileges;
#[cfg(test)]
mod testing;

pub mod audit;
mod sink_trust;
mod startup;

pub mod maintenance;

mod runtime;

pub mod bundles;
#[cfg(test)]
mod tests;

pub mod health;

mod context;

mod mesh;

pub mod read;

pub mod records;

pub mod desk;

pub mod delivery;

pub mod import;

pub mod admin;

mod node;

pub use self::caller::{ANONYMOUS, Caller, Restrictions};
pub use self::clock::wall;
pub use self::node::{Node, NodeHandle, StartError, has_aborted, install_abort_handler};
