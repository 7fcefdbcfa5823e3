//! Handling of tests that cannot run on this host.
//!
//! A missing tool can be installed, so it fails the test in CI and skips it elsewhere. A missing privilege or kernel
//! feature is a property of the host, and skips the test everywhere.

use std::env;
use std::fmt::Display;
use std::path::{Path, PathBuf};

pub use vatra_testing::skip;

use crate::lab::system::{command, execute, faketime};

/// Reports that the calling test is skipped for a `reason` that CI does not accept, such as a missing tool.
///
/// # Panics
///
/// Panics if the environment variable `CI` is set and not empty.
#[track_caller]
pub fn skip_outside_ci(reason: impl Display) {
    assert!(
        env::var_os("CI").is_none_or(|value| value.is_empty()),
        "this test must run in CI: {reason}"
    );
    skip(reason);
}

/// Returns whether all `programs` are installed. If one is missing, calls [`skip_outside_ci`].
#[must_use]
pub fn has_programs(programs: &[&str]) -> bool {
    let is_missing =
        |program: &&&str| execute(command("sh -c").arg(format!("command -v {program}"))).is_err();
    let Some(missing) = programs.iter().find(is_missing) else {
        return true;
    };
    skip_outside_ci(format_args!(
        "{missing} is not installed; run `make test-all`"
    ));
    false
}

/// Returns whether the file `path`, which `make test-all` installs, exists. If it is missing, calls [`skip_outside_ci`].
#[must_use]
pub fn has_file(path: &Path) -> bool {
    let exists = path.exists();
    if !exists {
        skip_outside_ci(format_args!(
            "{} is missing; run `make test-all`",
            path.display()
        ));
    }
    exists
}

/// Returns the path of libfaketime. If the library is missing, calls [`skip_outside_ci`] and returns `None`.
pub fn libfaketime() -> Option<PathBuf> {
    Some(faketime()).filter(|path| has_file(path))
}
