//! A node. Its `core` decides and writes, `threads` carry what comes in and goes out, a `service` answers the API.
//! [`upkeep`] works on the store of a stopped node, [`health`] judges a node by what is known of it.

pub mod audit;
mod bundles;
pub mod config;
pub mod core;
pub mod health;
pub mod maintenance;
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
