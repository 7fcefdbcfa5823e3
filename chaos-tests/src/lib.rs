//! Tests of Vatra on real processes: the process lab, chaos scenarios and the benchmarks.
//!
//! - [`lab`] runs real `vatra` processes on this host. A [`Lab`](lab::Lab) treats each node as a black box and drives
//!   it through the CLI and the HTTP API, as an operator would. [`mod@bench`] is built on it, and
//!   [`corpus`] generates their alerts.
//! - [`netns`] runs a [`Scenario`](vatra_sim::scenario::format::Scenario) on real processes, each in its own network
//!   namespace. The [`vatra_sim`] crate defines the scenario format, and runs the same files in the simulator.
//! - [`command`] implements the scenario subcommands of the `vatra-chaos` binary, for both backends.
//!
//! See `docs/internals/testing.md` and `docs/chaos.md`.

pub mod lab;

pub mod clients;
pub mod corpus;
pub mod prerequisites;

pub mod bench;
pub mod netns;

pub mod command;
