//! libFuzzer entry point of the `import` target.

#![no_main]

use libfuzzer_sys::fuzz_target;
use vatra_libfuzzer::{Target, prepare};

fuzz_target!(init: prepare(Target::Import), |bytes: &[u8]| Target::Import.run(bytes));
