//! libFuzzer entry point of the `charter` target.

#![no_main]

use libfuzzer_sys::fuzz_target;
use vatra_libfuzzer::{Target, prepare};

fuzz_target!(init: prepare(Target::Charter), |bytes: &[u8]| Target::Charter.run(bytes));
