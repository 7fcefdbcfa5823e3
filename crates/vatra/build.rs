//! Build script that sets `VATRA_VERSION`, such as `0.1.0+15f4bbd`, so that operators can identify a binary.
//!
//! The suffix is `VATRA_BUILD` if that variable is set, and the Git commit otherwise. If neither is available, as in a
//! source tarball, the version has no suffix.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

fn main() {
    println!("cargo::rerun-if-env-changed=VATRA_BUILD");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let build = match env::var("VATRA_BUILD") {
        Ok(build) => Some(build),
        Err(_) => commit(&root),
    };
    let suffix = match build {
        Some(build) if !build.is_empty() => format!("+{build}"),
        _ => String::new(),
    };
    println!(
        "cargo::rustc-env=VATRA_VERSION={}{suffix}",
        env!("CARGO_PKG_VERSION")
    );
}

/// Returns the short commit hash, with a `-dirty` suffix if the working tree is modified, or `None` outside a
/// repository.
fn commit(root: &Path) -> Option<String> {
    // A change to any crate rebuilds the binary anyway, so watching all their sources is free.
    watch(&root.join("crates/vatra/src"));
    for folder in ["mesh", "records", "service"] {
        let crates = fs::read_dir(root.join("crates").join(folder));
        for source in crates.into_iter().flatten().flatten() {
            watch(&source.path().join("src"));
        }
    }

    // Ignore enclosing repositories: a tarball may have been unpacked inside another project.
    if !root.join(".git").exists() {
        return None;
    }

    // Watch the commit only in release builds. Otherwise every commit would force developers to rebuild.
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        let path = git(
            root,
            &[
                "rev-parse",
                "--path-format=absolute",
                "--git-path",
                "logs/HEAD",
            ],
        )?;
        watch(&PathBuf::from(path));
    }

    git(root, &["describe", "--always", "--dirty", "--exclude=*"])
}

/// Tells Cargo to rerun this script when `path` changes. Missing paths are skipped, because Cargo would rerun on every
/// build.
fn watch(path: &Path) {
    if path.exists() {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .arg("--no-optional-locks")
        .arg("-C")
        .arg(root)
        .args(arguments)
        .output()
        .ok()?;
    if !output.status.success() {
        return None;
    }

    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned())
}
