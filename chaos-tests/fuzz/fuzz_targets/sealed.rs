//! libFuzzer entry point of the `sealed` target.

#![no_main]

use libfuzzer_sys::fuzz_target;
use vatra_libfuzzer::{Target, prepare};

fuzz_target!(init: prepare(Target::Sealed), |bytes: &[u8]| Target::Sealed.run(bytes));
