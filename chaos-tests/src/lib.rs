//! Test infrastructure for Vatra: a deterministic simulator, a process lab, chaos scenarios, benchmarks and fuzzing.
//!
//! The crate provides two ways to run a federation:
//!
//! - [`sim`] runs the node core on a simulated network, disk and clock. The same seed reproduces a run exactly.
//! - [`lab`] runs real `vatra` processes on this host. A [`Lab`](lab::Lab) treats each node as a black box and drives
//!   it through the CLI and the HTTP API, as an operator would. [`demo`] and [`mod@bench`] are built on it, and
//!   [`corpus`] generates their alerts.
//!
//! The [`scenario`] module injects faults on either backend. A [`Scenario`](scenario::format::Scenario) describes a
//! mesh, a workload and a schedule of faults in TOML. To run one:
//!
//! 1. Parse it with [`Scenario::read`](scenario::format::Scenario::read), or load it with [`scenario::library::load`].
//! 2. Check that the backend supports it, with [`scenario::simulated::check`] or [`scenario::netns::check`].
//! 3. Run it with [`scenario::simulated::run`], or with [`scenario::netns::run()`] and
//!    [`scenario::netns::check_history`].
//! 4. Inspect the [`Outcome`](scenario::verdict::Outcome), which has the verdict and any violated invariants, or format
//!    it with [`scenario::report`].
//!
//! The `vatra-chaos` binary exposes the scenarios, the demo and the benchmarks. The `vatra-fuzz` binary runs the
//! targets in [`fuzz`]. See `docs/internals/simulator.md` and `docs/internals/chaos.md`.
//!
//! # Example
//!
//! Isolate one of three simulated nodes for two seconds, and check that no invariant is violated:
//!
//! ```
//! use chaos_tests::scenario::format::Scenario;
//! use chaos_tests::scenario::simulated;
//! use chaos_tests::scenario::verdict::Verdict;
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

pub mod lab;

pub mod clients;
pub mod corpus;
pub mod prerequisites;

pub mod bench;
pub mod demo;

pub mod fuzz;
pub mod sim;

pub mod scenario;

/// The simulator makes many small allocations, for which mimalloc is faster. Lab nodes are separate processes and are
/// not affected.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
