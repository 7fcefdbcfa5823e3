//! libFuzzer entry point of the `entry` target.

#![no_main]

use libfuzzer_sys::fuzz_target;
use vatra_libfuzzer::{Target, prepare};

fuzz_target!(init: prepare(Target::Entry), |bytes: &[u8]| Target::Entry.run(bytes));
