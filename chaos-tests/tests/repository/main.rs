//! Checks of the repository itself: documentation, dependency policy and the rules between crates.

mod docs;
mod policy;
mod workspace;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Returns the canonical path of the workspace.
fn root() -> &'static Path {
    static ROOT: LazyLock<PathBuf> = LazyLock::new(|| {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        root.canonicalize().expect("the workspace exists")
    });

    &ROOT
}
