//! Fuzz targets for every decoder of untrusted input.
//!
//! A [`Target`] asserts properties that must hold for any input: no panics, limits are enforced, and decoded values
//! survive a round trip. The targets are structure-aware: mutated content is signed again, so that it reaches the inner
//! checks. The crate in `chaos-tests/fuzz/` runs them under libFuzzer, and the test suite replays their seeds and the regression
//! inputs in `chaos-tests/fuzz/regressions/`.

mod seeds;
mod targets;

pub use targets::Target;
