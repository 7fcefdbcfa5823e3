//! Invariant checkers, one per module, named after their codes in `docs/concepts/guarantees.md`.
//!
//! Cheap checkers run during the simulation, at each step or once per virtual second. [`all`] runs on demand, and
//! covers the invariants that need a scan of the whole world.

pub mod p2_durability;
pub mod p9_priority;

pub mod s11_revocation;
pub mod s12_clocks;
pub mod s13_deletion;
pub mod s1_acknowledged;
pub mod s2_views;
pub mod s3_no_forgery;
pub mod s4_authority;
pub mod s5_forks;
pub mod s6_session;
pub mod s7_causality;
pub mod s7_labels;
pub mod s8_stream;
pub mod s9_sealed;

pub mod l1_local_writes;
pub mod l2_convergence;
pub mod l3_no_storm;
pub mod l4_recovery;

pub mod r1_memory;
pub mod r2_disk;
pub mod r3_queues;
pub mod r4_traffic;

pub mod o1_corruption;
pub mod o4_no_panic;

mod stored;

use crate::world::World;

/// Codes of all checked invariants. A violation message contains its code in parentheses.
pub const CODES: &[&str] = &[
    "S1", "S2", "S3", "S4", "S5", "S6", "S7", "S8", "S9", "S11", "S12", "S13", "L1", "L2", "L3",
    "L4", "R1", "R2", "R3", "R4", "O1", "O4", "P2", "P9",
];

/// Returns the invariant code in a violation message, if there is one.
#[must_use]
pub fn code_of(violation: &str) -> Option<&'static str> {
    CODES
        .iter()
        .copied()
        .find(|code| violation.contains(&format!("({code})")))
}

/// Checks the safety invariants, which must hold at all times, and returns the violations.
#[must_use]
pub fn all(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    violations.extend(s1_acknowledged::check(world));
    violations.extend(s2_views::check(world));
    violations.extend(s3_no_forgery::check(world));
    violations.extend(s4_authority::check(world));
    violations.extend(s5_forks::check(world));
    violations.extend(s7_causality::check(world));
    violations.extend(s7_labels::check(world));
    violations.extend(s8_stream::check(world));
    violations.extend(s9_sealed::check(world));
    violations.extend(s11_revocation::check(world));
    violations.extend(s12_clocks::check(world));
    violations.extend(s13_deletion::check(world));
    violations.extend(r2_disk::check_accounting(world));
    violations
}
