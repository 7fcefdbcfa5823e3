//! Scenarios: files that say which mesh, which faults and which promises, and what runs them.
//!
//! `format` reads and writes files and knows no backend; `simulated` runs them in the simulator, `netns` on real
//! processes; `command` is the command line. `docs/simulator.md` and `docs/chaos.md` are the manuals.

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
