//! Deterministic simulation testing of the node core.
//!
//! A [`World`] runs several nodes in one thread, on a simulated network and simulated disks, in virtual time. The nodes
//! run production code: `vatra-replica` makes the protocol decisions, `vatra-record` builds the views, and frames are
//! encoded, compressed, signed and verified (see [`Fidelity`] for the shortcuts that most seeds take). Only time,
//! disks, links and users are simulated. All randomness derives from one seed, so `VATRA_SIM_SEED=<seed>` reproduces a
//! failure.
//!
//! # Main types
//!
//! - [`Setup`] describes a simulation: the seed, the number of nodes, the [`Topology`] and the [`Shape`] of the links.
//! - [`World`] owns the nodes, the links and the event queue. Its methods generate load, inject faults and perform
//!   operator actions such as [`World::erase`], [`World::set_retention`] and [`World::rotate_key`].
//! - [`Federation`] holds the keys, certificates and charter of the simulated members.
//! - [`checks`] contains the invariant checkers, and [`oracle`] the reference model that they compare views with.
//! - [`hostile`] implements Byzantine members, and [`injected_bugs`] the bugs that prove that each checker can fail.
//! - [`scenario`] runs files that describe a mesh and its faults, and generates random ones.
//! - [`fuzz`] contains the fuzz targets for the decoders of untrusted input.
//!
//! # Writing a test
//!
//! 1. Create a world with [`World::new`], once for each of the test's [`seeds`].
//! 2. Write with [`World::publish`] or [`World::work_for`], and inject faults such as [`World::isolate`] or
//!    [`World::crash`].
//! 3. Advance virtual time with [`World::run_for`]. The cheap invariants are checked as it passes.
//! 4. End the faults and call [`World::converge`], which panics with the seed if any invariant was violated.
//!
//! See `docs/simulator.md`.
//!
//! # Example
//!
//! ```
//! use vatra_sim::{Setup, World};
//! use vatra_protocol::Class;
//!
//! let mut world = World::new(Setup::new(1, 3));
//! world.run_for(1_000);
//!
//! // A partitioned node still accepts writes.
//! world.isolate(&[0]);
//! world.publish(0, Class::Flash);
//! world.run_for(5_000);
//! assert_eq!(world.tally.acknowledged, 1);
//! assert!(!world.has_converged());
//!
//! world.heal_all();
//! world.converge(30_000);
//! ```

pub mod world;

pub mod disk;
pub mod federation;
pub mod hostile;
pub mod injected_bugs;
pub mod latencies;
pub mod link_delays;
pub mod network;
pub mod node;
pub mod oracle;
pub mod rng;
pub mod signatures;
pub mod sizes;
pub mod uplinks;
pub mod workload;

mod changes;

pub mod checks;
pub mod event_log;
pub mod monitor;
pub mod tally;

pub mod fuzz;
pub mod scenario;

pub use federation::Federation;
pub use network::Shape;
pub use signatures::Fidelity;
pub use world::{Setup, Topology, World, seeds};

/// The simulator makes many small allocations, for which mimalloc is faster. Lab nodes are separate processes and are
/// not affected.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
