//! libFuzzer entry point of the `bundle` target.

#![no_main]

use libfuzzer_sys::fuzz_target;
use vatra_libfuzzer::{Target, prepare};

fuzz_target!(init: prepare(Target::Bundle), |bytes: &[u8]| Target::Bundle.run(bytes));
