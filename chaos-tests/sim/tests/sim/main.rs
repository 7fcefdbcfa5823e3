//! Simulator tests of the node core: topologies, faults, Byzantine members, and the invariant checkers themselves.

mod catch_up;
mod checks;
mod deletion;
mod endings;
mod erasure;
mod faults;
mod forks;
mod fuzz;
mod hostile;
#[cfg(feature = "injected-bugs")]
mod injected_bugs;
mod key_announcements;
mod library;
mod lifecycle;
mod merging;
mod meshes;
mod nodes;
mod parts;
mod priority;
mod push_tree;
mod quarantine;
mod quota;
mod receipts;
mod recovery;
mod sealing;
mod text;
mod thin;
mod trust;
mod verdicts;
mod years;
