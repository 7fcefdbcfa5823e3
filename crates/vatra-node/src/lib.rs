//! The Vatra node: the daemon that combines replication, storage, transport and the HTTP API.
//!
//! # Structure
//!
//! - [`core::NodeCore`] is the deterministic state machine. Each round passes inputs to the replica, commits one batch
//!   to the store, and only then returns outputs. The daemon and the simulator run the same core.
//! - The private `runtime` module contains the threads that drive the core and exchange frames with peers. The private
//!   `service` module implements the HTTP API on top of them.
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
//! To drive a node with your own I/O and clock, as the simulator does:
//!
//! 1. Create the core with [`core::NodeCore::start`].
//! 2. Call [`core::NodeCore::round`] whenever an input arrives or [`core::NodeCore::deadline`] passes.
//! 3. Carry out each returned [`core::Output`].
//! 4. Call [`core::NodeCore::work_on_backlog`] and carry out its outputs too.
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
pub mod core;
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
