//! Support for the tests of all crates: an [`http`] server, and reporting of tests that cannot run on this host.
//!
//! Rust's test harness cannot skip a test at run time, so such a test returns early and lists itself with [`skip`].
//! `make test-all` then counts it as skipped instead of passed.

pub mod http;

use std::env;
use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write;

/// Environment variable that names a file to which skipped tests are appended. Test runners hide the output of a test
/// that passes, so `make test-all` prints this file at the end.
const SKIP_LOG_ENV: &str = "VATRA_SKIP_LOG";

/// Reports that the calling test is skipped for `reason`. The caller must then return.
pub fn skip(reason: impl Display) {
    // The test harness names each thread after its test.
    let line = format!(
        "{} skipped: {reason}\n",
        std::thread::current().name().unwrap_or("unnamed test")
    );
    eprint!("{line}");

    if let Some(path) = env::var_os(SKIP_LOG_ENV) {
        let log = OpenOptions::new().create(true).append(true).open(path);
        log.and_then(|mut log| log.write_all(line.as_bytes()))
            .expect("the skip log is writable");
    }
}
