//! Lookup of the `vatra` binary.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// Environment variable that overrides the path of the `vatra` binary.
pub const BINARY_VARIABLE: &str = "VATRA_BIN";

/// Returns the binary named by `VATRA_BIN`, or else the one in the Cargo profile directory of this executable.
pub fn find() -> anyhow::Result<PathBuf> {
    if let Some(named) = env::var_os(BINARY_VARIABLE) {
        let path = PathBuf::from(named);
        if path.is_file() {
            return Ok(path);
        }
        bail!(
            "{BINARY_VARIABLE} is set to {}, which is not a file",
            path.display()
        );
    }

    let program = env::current_exe().context("failed to locate the current executable")?;
    let profile = profile_dir(&program)
        .with_context(|| format!("{} has no parent directory", program.display()))?;
    let path = profile.join("vatra");
    if path.is_file() {
        return Ok(path);
    }

    let command = if profile.ends_with("release") {
        "cargo build --release -p vatra"
    } else {
        "make build"
    };
    bail!(
        "vatra binary not found at {}: build it with `{command}`, or set {BINARY_VARIABLE}",
        path.display()
    )
}

/// Returns the Cargo profile directory of an executable. Test executables are in its subdirectory `build/PACKAGE/HASH/out`.
fn profile_dir(program: &Path) -> Option<&Path> {
    let dir = program.parent()?;
    if dir.ends_with("out") {
        dir.ancestors().nth(4)
    } else {
        Some(dir)
    }
}

/// Returns whether the path of `binary` indicates an optimised build.
pub fn is_release(binary: &Path) -> bool {
    binary.parent().is_some_and(|dir| dir.ends_with("release"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_and_binaries_share_profile_dir() {
        for program in [
            "/t/debug/build/chaos-tests/0a1b/out/lab-0a1b",
            "/t/debug/vatra-chaos",
        ] {
            assert_eq!(profile_dir(Path::new(program)), Some(Path::new("/t/debug")));
        }
        assert!(is_release(Path::new("/t/release/vatra")));
        assert!(!is_release(Path::new("/t/debug/vatra")));
    }
}
