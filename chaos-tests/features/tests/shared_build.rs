//! Checks that the demo, the tests and the edit cycle share one build (docs/design/simulator.md).

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

const MANIFEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../Cargo.toml");

#[test]
fn tests_change_no_feature_of_another_build() {
    let tests = packages("--workspace --edges normal,build,dev");
    let builds = [
        ("cargo run", "--workspace --edges normal,build"),
        (
            "cargo unit",
            "--package vatra --package vatra-features --edges normal,build",
        ),
    ];

    for (command, selection) in builds {
        let built = packages(selection);
        assert!(built.iter().any(|it| it.starts_with("tokio ")), "{built:?}");

        let recompiled: Vec<&String> = built.difference(&tests).collect();
        assert!(
            recompiled.is_empty(),
            "`cargo test` gives these packages more features than `{command}`; request them in \
             chaos-tests/features/Cargo.toml: {recompiled:#?}"
        );
    }
}

#[test]
fn tests_have_no_profile_of_their_own() {
    let manifest = fs::read_to_string(MANIFEST).expect("the manifest is readable");
    assert!(!manifest.contains("[profile.test"));
}

/// Returns the name, version and features of each package that `cargo tree` lists with the options in `selection`.
fn packages(selection: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--manifest-path", MANIFEST])
        .args(["--prefix", "none", "--format", "{p} {f}"])
        .args(selection.split(' '))
        .output()
        .expect("cargo runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");

    // Cargo marks the packages that it has already listed.
    let tree = String::from_utf8_lossy(&output.stdout);
    tree.lines()
        .map(|line| line.trim_end_matches("(*)").trim_end().to_owned())
        .filter(|line| !line.is_empty())
        .collect()
}
