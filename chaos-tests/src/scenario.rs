//! Chaos scenarios: files that describe a mesh, its faults and the expected guarantees, and the backends that run them.
//!
//! [`mod@format`] reads and writes scenario files independently of any backend. [`simulated`] runs them in the
//! simulator, and [`netns`] runs them on real processes. [`command`] implements the command line. See
//! `docs/internals/simulator.md` and `docs/internals/chaos.md`.

pub mod format;
pub mod library;
pub mod network;
pub mod trace;

pub mod plan;
pub mod swarm;

pub mod netns;
pub mod simulated;

pub mod batch;
pub mod shrink;

pub mod explain;
pub mod report;
pub mod timings;
pub mod verdict;

pub mod command;

mod panics;
