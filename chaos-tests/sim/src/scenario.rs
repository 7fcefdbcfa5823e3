//! Chaos scenarios: files that describe a mesh, its faults and the expected guarantees.
//!
//! [`mod@format`] reads and writes scenario files independently of any backend, and [`simulated`] runs them in the
//! simulator. The `chaos-tests` crate adds a backend for real processes, and the command line. To run a scenario:
//!
//! 1. Parse it with [`Scenario::read`](format::Scenario::read), or load it with [`library::load`].
//! 2. Check that the simulator supports it, with [`simulated::check`].
//! 3. Run it with [`simulated::run`].
//! 4. Inspect the [`Outcome`](verdict::Outcome), which has the verdict and any violated invariants, or format it with
//!    [`report`].
//!
//! # Example
//!
//! Isolate one of three simulated nodes for two seconds, and check that no invariant is violated:
//!
//! ```
//! use vatra_sim::scenario::format::Scenario;
//! use vatra_sim::scenario::simulated;
//! use vatra_sim::scenario::verdict::Verdict;
//!
//! let text = r#"
//!     schema = 1
//!     name = "short-partition"
//!     duration = "5s"
//!     mesh.nodes = ["ee", "lv", "lt"]
//!     step = [{ at = "1s", do = "isolate", node = "ee", for = "2s" }]
//! "#;
//! let scenario = Scenario::read("short-partition.toml", text)?;
//! simulated::check(&scenario)?;
//!
//! let outcome = simulated::run(&scenario, 1)?;
//! assert_eq!(outcome.verdict, Verdict::Pass);
//! # Ok::<(), anyhow::Error>(())
//! ```

pub mod format;
pub mod library;
pub mod network;
pub mod trace;

pub mod effects;
pub mod plan;
pub mod swarm;

pub mod simulated;

pub mod batch;
pub mod shrink;

pub mod lanes;
pub mod report;
pub mod timings;
pub mod verdict;

mod panics;
