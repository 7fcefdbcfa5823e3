//! Enforces the dependency policy in `deny.toml`: sources, versions and licences.
//!
//! `cargo deny` checks the same rules, but takes longer to build than Vatra itself. `make audit` runs it to check for
//! known vulnerabilities.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use toml::{Table, Value};

use crate::{FOLDERS, crates_in, root};

const REGISTRY: &str = "registry+https://github.com/rust-lang/crates.io-index";

#[test]
fn all_packages_come_from_crates_io() {
    let foreign: Vec<String> = locked()
        .into_iter()
        .filter(|package| {
            package
                .source
                .as_ref()
                .is_some_and(|source| source != REGISTRY)
        })
        .map(|package| {
            format!(
                "{} {} from {}",
                package.name,
                package.version,
                package.source.unwrap_or_default()
            )
        })
        .collect();
    assert!(
        foreign.is_empty(),
        "packages from other sources: {foreign:#?}"
    );
}

#[test]
fn duplicate_crate_versions_are_listed_with_reason() {
    let mut versions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in locked() {
        versions
            .entry(package.name)
            .or_default()
            .push(package.version);
    }

    // The order of the versions does not matter: all but one of them must be listed with a reason.
    let several = versions
        .into_iter()
        .filter(|(_, versions)| versions.len() > 1);
    let skipped = skipped();
    let mut older = BTreeSet::new();
    for (name, versions) in several {
        let named: Vec<String> = versions
            .iter()
            .map(|version| format!("{name}@{version}"))
            .filter(|package| skipped.contains(package))
            .collect();
        assert!(
            named.len() + 1 >= versions.len(),
            "{name} is locked in versions {versions:?}, but deny.toml lists only {named:?}"
        );
        older.extend(named);
    }

    assert_eq!(
        skipped, older,
        "deny.toml lists versions that are no longer duplicates"
    );
}

#[test]
fn dependencies_have_no_wildcard_versions() {
    let manifest = table("Cargo.toml");
    let dependencies = manifest["workspace"]["dependencies"]
        .as_table()
        .expect("workspace.dependencies is a table");
    let loose: Vec<&String> = dependencies
        .iter()
        .filter(|(_, wanted)| match wanted {
            Value::Table(wanted) => wanted
                .get("version")
                .map_or(!wanted.contains_key("path"), is_wildcard),
            wanted => is_wildcard(wanted),
        })
        .map(|(name, _)| name)
        .collect();
    assert!(
        loose.is_empty(),
        "dependencies without a version: {loose:?}"
    );

    // Workspace members must inherit every dependency from that table.
    for member in members() {
        let manifest = table(&member);
        for kind in ["dependencies", "dev-dependencies", "build-dependencies"] {
            for (name, wanted) in manifest
                .get(kind)
                .and_then(Value::as_table)
                .into_iter()
                .flatten()
            {
                assert_eq!(
                    wanted.get("workspace"),
                    Some(&Value::Boolean(true)),
                    "{member}: {name}"
                );
            }
        }
    }
}

#[test]
fn all_licences_are_allowed() {
    let policy = table("deny.toml");
    let allowed = policy["licenses"]["allow"]
        .as_array()
        .expect("licenses.allow is an array");
    let allowed: BTreeSet<&str> = allowed
        .iter()
        .map(|licence| licence.as_str().expect("a licence is a string"))
        .collect();

    let mut disallowed = BTreeSet::new();
    let mut count = 0;
    for line in packages_with_licences()
        .lines()
        .filter(|line| !line.is_empty())
    {
        let (package, licence) = line.split_once('|').expect("the line has two columns");
        let licence = licence.trim_end_matches("(*)").trim();
        count += 1;
        if !permits(licence, &allowed) {
            disallowed.insert(format!("{package}: {licence:?}"));
        }
    }

    assert!(
        count > 100,
        "found only {count} packages; check the arguments of `cargo tree`"
    );
    assert!(
        disallowed.is_empty(),
        "licences that deny.toml does not allow: {disallowed:#?}"
    );
}

#[test]
fn spdx_expressions_are_evaluated_conservatively() {
    let allowed = BTreeSet::from(["MIT", "ISC"]);
    for (expression, expected) in [
        ("MIT", true),
        ("GPL-3.0", false),
        ("", false),
        ("GPL-3.0 OR MIT", true),
        ("GPL-3.0/MIT", true),
        ("GPL-3.0 / Apache-2.0", false),
        ("GPL-3.0 AND MIT", false),
        ("ISC AND (GPL-3.0 OR Apache-2.0)", false),
        ("(MIT OR ISC) AND GPL-3.0", false),
        ("(MIT OR ISC) AND MIT", true),
        // A licence with an exception counts as a separate licence.
        ("MIT WITH LLVM-exception", false),
        ("MIT ISC", false),
    ] {
        assert_eq!(permits(expression, &allowed), expected, "{expression:?}");
    }
}

/// Returns whether the `allowed` licences satisfy an SPDX expression. `/` is the legacy spelling of `OR`.
///
/// Parentheses are not parsed. To stay conservative, every licence in an expression that contains `AND` must be
/// allowed.
fn permits(expression: &str, allowed: &BTreeSet<&str>) -> bool {
    let flat = expression.replace('/', " OR ").replace(['(', ')'], " ");
    let alternatives = if flat.contains(" AND ") {
        flat.replace(" OR ", " AND ")
    } else {
        flat
    };
    alternatives.split(" OR ").any(|all| {
        all.split(" AND ")
            .all(|licence| allowed.contains(licence.trim()))
    })
}

/// Lists the normal and build dependencies for all targets, one `<package>|<licence>` line each.
///
/// Cargo must download the manifests of packages for other targets. If it cannot, only the host's packages are listed,
/// except in CI.
fn packages_with_licences() -> String {
    let listed = tree("all").unwrap_or_else(|error| {
        assert!(std::env::var_os("CI").is_none(), "{error}");
        println!("checking only the packages for the host target: {error}");
        tree("host").unwrap_or_else(|error| panic!("{error}"))
    });
    assert!(!listed.is_empty());
    listed
}

fn tree(target: &str) -> Result<String, String> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args([
        "tree",
        "--locked",
        "--workspace",
        "--all-features",
        "--edges",
        "no-dev",
        "--prefix",
        "none",
    ]);
    cargo
        .args(["--format", "{p}|{l}", "--manifest-path"])
        .arg(root().join("Cargo.toml"));

    if target == "all" {
        cargo.args(["--target", "all"]);
    } else {
        cargo.arg("--offline");
    }

    let output = cargo
        .output()
        .map_err(|error| format!("failed to run cargo: {error}"))?;
    if !output.status.success() {
        return Err(format!(
            "cargo tree: {}",
            String::from_utf8_lossy(&output.stderr)
        ));
    }

    String::from_utf8(output.stdout).map_err(|error| error.to_string())
}

struct Package {
    name: String,
    version: String,
    /// The registry or repository, or `None` for the crates of this workspace.
    source: Option<String>,
}

/// Returns every package in `Cargo.lock`, for all targets and features.
fn locked() -> Vec<Package> {
    let lock = table("Cargo.lock");
    let packages = lock["package"].as_array().expect("package is an array");
    let text =
        |package: &Value, key: &str| package.get(key).and_then(Value::as_str).map(str::to_owned);
    packages
        .iter()
        .map(|package| Package {
            name: text(package, "name").expect("a package has a name"),
            version: text(package, "version").expect("a package has a version"),
            source: text(package, "source"),
        })
        .collect()
}

/// Returns the duplicate versions that `deny.toml` allows, as `<crate>@<version>`.
fn skipped() -> BTreeSet<String> {
    let policy = table("deny.toml");
    let skipped = policy["bans"]["skip"]
        .as_array()
        .expect("bans.skip is an array")
        .iter();
    skipped
        .map(|item| {
            assert!(
                item["reason"]
                    .as_str()
                    .is_some_and(|reason| !reason.is_empty()),
                "{item} has no reason"
            );
            item["crate"]
                .as_str()
                .expect("crate is a string")
                .to_owned()
        })
        .collect()
}

fn is_wildcard(version: &Value) -> bool {
    version.as_str().is_none_or(|version| version.contains('*'))
}

/// Returns the manifest paths of the workspace's crates, relative to its root.
fn members() -> Vec<String> {
    let mut members = vec!["crates/vatra/Cargo.toml".to_owned()];
    for folder in FOLDERS {
        for name in crates_in(folder) {
            members.push(format!("crates/{folder}/{name}/Cargo.toml"));
        }
    }

    members.push("chaos-tests/Cargo.toml".to_owned());
    members.push("chaos-tests/sim/Cargo.toml".to_owned());
    members
}

fn table(path: &str) -> Table {
    let text =
        fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    text.parse()
        .unwrap_or_else(|error| panic!("{path}: {error}"))
}
