//! The replica core in the simulator: meshes, faults, lies, and the checks that judge them.

mod catch_up;
mod checks;
mod erasure;
mod faults;
mod forks;
mod hostile;
mod library;
mod meshes;
mod nodes;
mod parts;
mod push_tree;
mod scenarios;
mod sealing;
mod thin;
mod trust;
mod verdicts;
