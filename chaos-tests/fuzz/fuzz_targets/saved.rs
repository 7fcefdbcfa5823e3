//! libFuzzer entry point of the `saved` target.

#![no_main]

use libfuzzer_sys::fuzz_target;
use vatra_libfuzzer::{Target, prepare};

fuzz_target!(init: prepare(Target::Saved), |bytes: &[u8]| Target::Saved.run(bytes));
