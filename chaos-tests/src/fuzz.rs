//! Mutation fuzzing of every decoder of untrusted input.
//!
//! A [`Target`] asserts properties that must hold for any input: no panics, limits are enforced, and decoded values
//! survive a round trip. The fuzzer is not coverage-guided. Instead it is structure-aware: mutated content is
//! compressed or signed again, so that it reaches the inner checks. Inputs that failed once are kept as a regression
//! corpus. The crate in `fuzz/` runs the same targets under libFuzzer, which is coverage-guided.

mod mutate;
mod run;
mod seeds;
mod targets;

pub use run::{Outcome, crashes_dir, fuzz, replay, saved_inputs};
pub use targets::Target;
