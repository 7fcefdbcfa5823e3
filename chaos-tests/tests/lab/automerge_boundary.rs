//! Trust boundary around Automerge: no bytes from a peer, a client or a file reach its parser.
//!
//! Records are derived from typed changes, and text is merged in documents that exist only in memory.

use std::fs;
use std::path::{Path, PathBuf};

/// The items in Automerge's API that parse bytes.
const PARSERS: &[&str] = &[
    "load(",
    "load_with(",
    "load_with_options(",
    "load_incremental(",
    "load_incremental_log_patches(",
    "load_unverified_heads(",
    "from_bytes(",
    "Change::try_from(",
    "import(",
    "import_obj(",
    "rescue(",
    "apply_changes(",
    "apply_encoded_changes(",
    "apply_changes_batch(",
    "receive_sync_message(",
    "SyncDoc",
    "ExpandedChange",
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the crate is inside the workspace")
}

fn collect_sources(dir: &Path, files: &mut Vec<(PathBuf, String)>) {
    let mut items: Vec<_> = fs::read_dir(dir)
        .expect("the directory is readable")
        .map(|item| item.expect("the directory entry is readable").path())
        .collect();
    items.sort();

    for path in items {
        if path.is_dir() {
            collect_sources(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(&path).expect("the source file is readable");
            let code = code
                .lines()
                .map(|line| line.split("//").next().unwrap_or_default())
                .collect::<Vec<_>>();
            files.push((
                path.strip_prefix(root())
                    .expect("the path is inside the workspace")
                    .to_owned(),
                code.join("\n"),
            ));
        }
    }
}

fn all_sources() -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    for folder in ["mesh", "records", "service"] {
        let crates = fs::read_dir(root().join("crates").join(folder));
        for item in crates.expect("the directory is readable") {
            let path = item.expect("the directory entry is readable").path();
            if path.is_dir() {
                collect_sources(&path.join("src"), &mut files);
            }
        }
    }

    collect_sources(&root().join("crates/vatra/src"), &mut files);
    collect_sources(&root().join("chaos-tests/src"), &mut files);
    collect_sources(&root().join("chaos-tests/sim/src"), &mut files);
    assert!(files.len() > 100, "only {} sources were found", files.len());

    files
}

#[test]
fn automerge_is_used_in_one_file_and_parses_nothing() {
    let mut users = all_sources();
    users.retain(|(_, code)| code.contains("automerge::"));

    let paths = Vec::from_iter(users.iter().map(|(path, _)| path));
    assert_eq!(
        paths,
        [Path::new(
            "crates/records/vatra-record/src/text/three_way.rs"
        )]
    );
    for parser in PARSERS {
        assert!(!users[0].1.contains(parser), "{parser}");
    }
}
