//! libFuzzer entry point of the `change` target.

#![no_main]

use libfuzzer_sys::fuzz_target;
use vatra_libfuzzer::{Target, prepare};

fuzz_target!(init: prepare(Target::Change), |bytes: &[u8]| Target::Change.run(bytes));
