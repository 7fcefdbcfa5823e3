//! libFuzzer entry point of the `beacon` target.

#![no_main]

use libfuzzer_sys::fuzz_target;
use vatra_libfuzzer::{Target, prepare};

fuzz_target!(init: prepare(Target::Beacon), |bytes: &[u8]| Target::Beacon.run(bytes));
