//! The Vatra node: the daemon that combines replication, storage, transport and the HTTP API.
//!
//! # Structure
//!
//! - The private `runtime` module contains the threads that drive [`vatra_core::NodeCore`] and exchange frames with
//!   peers. The private `service` module implements the HTTP API on top of them.
//! - [`config`] loads and validates a node directory.
//! - [`maintenance`] works on the store of a stopped node: backup, restore, consistency checks and repair.
//! - [`health`] contains the rules of `vatra doctor` and the Prometheus metrics.
//! - [`audit`] reads and appends to the hash-chained audit log.
//! - [`privileges`] switches from root to the node's user, and disables core dumps.
//!
//! # Call sequence
//!
//! To run a daemon, load a [`config::NodeConfig`] and pass it to [`run()`], which blocks until the process receives
//! SIGTERM or SIGINT.
//!
//! # Example
//!
//! ```no_run
//! use std::path::Path;
//! use std::process::ExitCode;
//!
//! use vatra_node::LogFormat;
//! use vatra_node::config::NodeConfig;
//!
//! fn main() -> anyhow::Result<ExitCode> {
//!     // The directory was created by `vatra node init`.
//!     let config = NodeConfig::load(Path::new("/var/lib/vatra"))?;
//!     vatra_node::run(config, LogFormat::Text, env!("CARGO_PKG_VERSION"))
//! }
//! ```

pub mod audit;
mod bundles;
pub mod config;
pub mod health;
pub mod maintenance;
pub mod privileges;
mod run;
mod runtime;
mod service;
mod site;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use self::run::logging::LogFormat;
pub use self::run::run;
pub use self::runtime::clock::wall;
