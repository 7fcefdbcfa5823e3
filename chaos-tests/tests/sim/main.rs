//! The replica core in the simulator: meshes, faults, lies, and the checks that judge them.

mod catch_up;
mod checks;
mod faults;
mod forgetting;
mod forks;
mod hostile;
mod library;
mod meshes;
mod nodes;
mod parts;
mod scenarios;
mod sealing;
mod spread;
mod thin;
mod trust;
mod verdicts;
