//! Repository rules that the compiler does not enforce: the allowed dependencies between crates, and no I/O or clocks
//! in the core crates.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;
use vatra_sim::scenario::verdict::INVARIANTS;

use crate::{FOLDERS, crate_dir, crates_in, root};

/// The workspace crates that each crate may depend on, without the prefix `vatra-`. No crate may depend on `chaos-tests`.
const ALLOWED_DEPENDENCIES: &[(&str, &str)] = &[
    ("vatra-protocol", ""),
    ("vatra-seal", "protocol"),
    ("vatra-replica", "protocol seal"),
    ("vatra-store", "protocol testing"),
    ("vatra-bundle", "protocol"),
    ("vatra-egress", "protocol"),
    ("vatra-transport", "protocol egress"),
    ("vatra-schema", "protocol"),
    ("vatra-record", "protocol schema"),
    ("vatra-stream", "protocol schema store"),
    (
        "vatra-projection",
        "protocol schema record seal replica store stream",
    ),
    (
        "vatra-core",
        "protocol schema record seal replica store stream projection",
    ),
    (
        "vatra-config",
        "protocol schema seal bundle formats store stream core egress transport site api-types",
    ),
    (
        "vatra-runtime",
        "protocol schema seal replica bundle formats store stream projection core search transport \
         site api-types config",
    ),
    (
        "vatra-node",
        "protocol schema seal replica bundle formats store stream projection core search transport \
         site sinks sources api-types config runtime founding",
    ),
    (
        "vatra-founding",
        "protocol seal store transport api-types config",
    ),
    ("vatra-site", "protocol"),
    ("vatra-search", "protocol schema formats"),
    ("vatra-formats", "protocol schema"),
    (
        "vatra-sinks",
        "protocol schema stream egress api-types store",
    ),
    ("vatra-sources", "protocol schema formats egress api-types"),
    ("vatra-api-types", "protocol schema"),
    (
        "vatra-api",
        "protocol schema formats stream egress api-types console config runtime node \
         seal",
    ),
    ("vatra-console", ""),
    ("vatra-client", "protocol schema egress api-types"),
    ("vatra-timeline", ""),
    (
        "vatra",
        "protocol schema seal bundle formats store egress transport client api-types api config runtime \
         node founding timeline testing",
    ),
    ("vatra-testing", ""),
    ("vatra-features", "projection config"),
    (
        "vatra-sim",
        "protocol schema record seal replica bundle formats store stream projection core timeline",
    ),
    (
        "chaos-tests",
        "protocol schema replica formats store client sim testing record bundle stream projection \
         search egress config runtime",
    ),
];

/// Heavy dependencies, each with the only crate that may use it, so that it can be replaced in one place.
const HEAVY_DEPENDENCIES: &[(&str, &str)] = &[
    ("automerge", "vatra-record"),
    ("tantivy", "vatra-search"),
    ("redb", "vatra-store"),
    ("sled", "vatra-store"),
    ("quinn", "vatra-transport"),
    ("axum", "vatra-api"),
    ("rustls-native-certs", "vatra-egress"),
    ("libp2p-core", "vatra-transport"),
    ("hpke", "vatra-seal"),
    ("age", "vatra-config"),
    ("openidconnect", "vatra-api"),
    ("chacha20poly1305", "vatra-seal"),
    ("openraft", "vatra-site"),
    ("async-nats", "vatra-sinks"),
    ("lettre", "vatra-sinks"),
    ("minijinja", "vatra-sinks"),
];

/// The crates that perform no I/O.
const SANS_IO: &[&str] = &[
    "vatra-protocol",
    "vatra-schema",
    "vatra-seal",
    "vatra-record",
    "vatra-projection",
    "vatra-core",
    "vatra-replica",
    "vatra-bundle",
    "vatra-formats",
    "vatra-api-types",
];

/// Identifiers that must not appear in a sans-I/O crate, except in its unit tests.
const IO_NAMES: &[&str] = &[
    "Instant::now",
    "SystemTime",
    "std::time::Instant",
    "std::fs",
    "std::net",
    "std::env",
    "std::thread",
    "std::process",
    "std::sync::mpsc",
    "std::os",
    "tokio",
    "async fn",
    "static mut",
    "rand::rng",
    "rand::random",
    "getrandom",
    "OsRng",
    "println!",
    "eprintln!",
];

/// Identifiers that are banned in the same way, except in `vatra-projection`, whose caches all readers of a node share.
const CACHE_NAMES: &[&str] = &[
    "Mutex",
    "RwLock",
    "std::sync::atomic",
    "thread_local!",
    "HashMap",
    "HashSet",
];

#[test]
fn crate_dependencies_match_allowed_table() {
    let dependencies = declared_dependencies();
    let mut allowed: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (name, used) in ALLOWED_DEPENDENCIES {
        let used = used.split_whitespace().map(|it| format!("vatra-{it}"));
        allowed.insert(name, used.collect());
    }

    let actual: BTreeSet<&str> = dependencies.keys().map(String::as_str).collect();
    let listed: BTreeSet<&str> = allowed.keys().copied().collect();
    assert_eq!(
        actual, listed,
        "the workspace and the dependency table list different crates"
    );

    let mut wrong = Vec::new();
    for (name, used) in &dependencies {
        for other in used
            .iter()
            .filter(|other| allowed.contains_key(other.as_str()))
        {
            if !allowed[name.as_str()].contains(other.as_str()) {
                wrong.push(format!("{name} -> {other}"));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "dependencies that the table does not allow: {wrong:?}"
    );
}

#[test]
fn folder_depends_only_on_lower_folders() {
    let dependencies = declared_dependencies();
    for (level, folder) in FOLDERS.into_iter().enumerate() {
        let higher = Vec::from_iter(FOLDERS[level + 1..].iter().flat_map(|it| crates_in(it)));

        for name in crates_in(folder) {
            for other in &higher {
                assert!(
                    !dependencies[&name].contains(other),
                    "{name} is in crates/{folder}, and must not depend on {other}"
                );
            }
        }
    }
}

/// A crate could also learn of a higher layer by copying its logic, which the dependencies would not show.
#[test]
fn mesh_names_no_alerts_and_records_name_no_foreign_formats() {
    let banned: [(&str, &[&str]); 2] = [
        ("mesh", &["alert", "contact", "indicator", "severity"]),
        ("records", &["stix", "misp", "csaf", "kev", "vcard"]),
    ];

    let mut wrong = Vec::new();
    for (folder, words) in banned {
        for path in rust_files(&root().join("crates").join(folder)) {
            let is_test = path
                .iter()
                .any(|part| part == "tests" || part == "tests.rs");
            if is_test {
                continue;
            }

            let source = fs::read_to_string(&path).unwrap();
            let code = source.split("#[cfg(test)]\nmod tests").next().unwrap();
            for word in words_in_identifiers(code) {
                if words.contains(&word.trim_end_matches('s')) {
                    wrong.push(format!("{}: {word}", path.display()));
                }
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn identifiers_are_split_into_words_without_comments_and_strings() {
    let code = "// misp\nlet AlertView = to_stix(\"a \\\" kev\", '\"', ALERT_1);";
    let words = ["let", "alert", "view", "to", "stix", "alert"];
    assert_eq!(words_in_identifiers(code), words);
}

/// Returns the words of all identifiers in `code`, in lower case.
fn words_in_identifiers(code: &str) -> Vec<String> {
    static SKIPPED: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"//.*|'\\?"'|(?s:"(\\.|[^"\\])*")"#).expect("the pattern is valid")
    });
    static WORD: LazyLock<Regex> =
        LazyLock::new(|| Regex::new("[A-Z]?[a-z]+|[A-Z]{2,}").expect("the pattern is valid"));

    let code = SKIPPED.replace_all(code, " ");
    WORD.find_iter(&code)
        .map(|found| found.as_str().to_lowercase())
        .collect()
}

#[test]
fn heavy_dependency_is_used_by_one_crate() {
    let mut wrong = Vec::new();
    let mut used = BTreeSet::new();
    for (name, dependencies) in declared_dependencies() {
        for (library, owner) in HEAVY_DEPENDENCIES {
            if dependencies.contains(*library) {
                used.insert(*library);
                if name != *owner {
                    wrong.push(format!(
                        "{library} is used by {name}, but only {owner} may use it"
                    ));
                }
            }
        }
    }

    assert!(
        wrong.is_empty(),
        "heavy dependencies outside their designated crate: {wrong:?}"
    );

    for library in ["automerge", "redb", "quinn", "axum"] {
        assert!(
            used.contains(library),
            "no crate uses {library}; check that this test reads the right manifests"
        );
    }
}

/// Someone who works on the protocol should not have to compile the daemon to run the simulator.
#[test]
fn simulator_compiles_without_daemon_dependencies() {
    let tree = cargo(&[
        "tree",
        "--package",
        "vatra-sim",
        "--all-features",
        "--prefix",
        "none",
    ]);
    let compiled: BTreeSet<&str> = tree
        .lines()
        .filter_map(|line| line.split(' ').next())
        .collect();

    assert!(
        compiled.contains("vatra-core"),
        "unexpected output:\n{tree}"
    );
    for library in ["axum", "tantivy", "quinn", "openraft"] {
        assert!(
            !compiled.contains(library),
            "vatra-sim depends on {library}"
        );
    }
}

#[test]
fn http_clients_are_configured_by_egress() {
    const CONSTRUCTORS: [&str; 4] = [
        "Client::builder(",
        "ClientBuilder::new(",
        "reqwest::Client::new(",
        "reqwest::get(",
    ];

    let dependencies = declared_dependencies();
    let users: Vec<&str> = dependencies
        .iter()
        .filter(|(name, used)| *name != "vatra-egress" && used.contains("reqwest"))
        .map(|(name, _)| name.as_str())
        .collect();
    assert_eq!(
        users,
        ["vatra-api", "vatra-client", "vatra-sinks", "vatra-sources"]
    );

    for name in users {
        for path in rust_files(&crate_dir(name).join("src")) {
            let source = fs::read_to_string(&path).unwrap();
            assert!(
                !CONSTRUCTORS.iter().any(|call| source.contains(call)),
                "{} must call vatra_egress::http::client_builder",
                path.display()
            );
        }
    }
}

#[test]
fn sans_io_crates_use_no_io_or_clock() {
    let mut wrong = Vec::new();
    for name in SANS_IO {
        let files = rust_files(&crate_dir(name).join("src"));
        assert!(!files.is_empty(), "{name} has no sources");

        // A file named `tests.rs` is the body of a test module.
        for path in files.into_iter().filter(|path| !path.ends_with("tests.rs")) {
            wrong.extend(
                io_names_in(&fs::read_to_string(&path).unwrap())
                    .into_iter()
                    .filter(|(_, word)| *name != "vatra-projection" || !CACHE_NAMES.contains(word))
                    .map(|(line, word)| {
                        format!(
                            "{}:{line}: {word}",
                            path.strip_prefix(root()).unwrap_or(&path).display()
                        )
                    }),
            );
        }
    }

    assert!(
        wrong.is_empty(),
        "I/O in a sans-I/O crate:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn production_code_signs_only_with_ed25519() {
    let mut injected = Vec::new();
    for path in rust_files(&root().join("crates")) {
        let source = fs::read_to_string(&path).unwrap();
        let code = source.split("#[cfg(test)]").next().unwrap_or_default();
        let injects_scheme = ["Scheme for", "with_scheme(Some"]
            .iter()
            .any(|word| code.contains(word));
        if injects_scheme && !path.components().any(|part| part.as_os_str() == "tests") {
            injected.push(path);
        }
    }

    assert!(
        injected.is_empty(),
        "a signature scheme other than Ed25519 in production code: {injected:?}"
    );
}

#[test]
fn sans_io_crates_share_clippy_bans() {
    let shared = root().join("crates/clippy-sans-io.toml");
    for name in SANS_IO {
        let link = crate_dir(name).join("clippy.toml");
        assert_eq!(link.canonicalize().ok().as_ref(), Some(&shared), "{name}");
    }

    let text = fs::read_to_string(shared).unwrap();
    for banned in [
        "std::time::Instant::now",
        "std::time::SystemTime::now",
        "std::collections::HashMap",
        "std::fs::File",
    ] {
        assert!(
            text.contains(banned),
            "clippy.toml of the sans-IO crates does not ban {banned}"
        );
    }

    // A crate's clippy.toml replaces the root one, so it must repeat the root's settings.
    for line in fs::read_to_string(root().join("clippy.toml"))
        .unwrap()
        .lines()
    {
        assert!(
            text.contains(line),
            "the root clippy.toml's {line:?} is missing in the sans-IO crates"
        );
    }
}

#[test]
fn io_scan_skips_comments_and_test_modules() {
    let source = "//! std::fs in a comment\nfn a() { let t = std::time::Instant::now(); } // tokio\n\
        let s = \"std::net\";\n#[cfg(test)]\nmod tests {\n    use std::fs;\n}\nuse std::env;\n";
    let found: Vec<(usize, &str)> = io_names_in(source);
    assert_eq!(
        found,
        [
            (2, "Instant::now"),
            (2, "std::time::Instant"),
            (3, "std::net"),
            (8, "std::env")
        ]
    );
}

/// Runs cargo on the workspace, without network access, and returns its output.
fn cargo(arguments: &[&str]) -> String {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(arguments)
        .args(["--offline", "--manifest-path"])
        .arg(root().join("Cargo.toml"))
        .output()
        .expect("cargo runs");
    assert!(
        output.status.success(),
        "cargo {arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );

    String::from_utf8(output.stdout).expect("cargo prints UTF-8")
}

/// Returns the dependencies in the manifest of each workspace crate, including development dependencies.
fn declared_dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let metadata = cargo(&["metadata", "--no-deps", "--format-version", "1"]);
    let metadata: Value = serde_json::from_str(&metadata).expect("cargo metadata prints JSON");
    let packages = metadata["packages"].as_array().expect("packages is a list");
    packages
        .iter()
        .map(|package| {
            let names = package["dependencies"]
                .as_array()
                .expect("dependencies is a list")
                .iter();
            let names = names
                .map(|dependency| {
                    dependency["name"]
                        .as_str()
                        .expect("a dependency has a name")
                        .to_owned()
                })
                .collect();
            (
                package["name"]
                    .as_str()
                    .expect("a package has a name")
                    .to_owned(),
                names,
            )
        })
        .collect()
}

/// Returns the line number and name of each banned identifier in `source`, ignoring comments and test modules.
fn io_names_in(source: &str) -> Vec<(usize, &'static str)> {
    let mut found = Vec::new();
    let mut lines = source.lines().enumerate().peekable();
    while let Some((index, line)) = lines.next() {
        if line.trim_start().starts_with("#[cfg(test)]") {
            skip_item(&mut lines);
            continue;
        }

        let code = line.split("//").next().unwrap_or_default();
        found.extend(
            IO_NAMES
                .iter()
                .chain(CACHE_NAMES)
                .filter(|name| code.contains(**name))
                .map(|name| (index + 1, *name)),
        );
    }

    found
}

/// Skips the item that follows an attribute, up to its closing brace or the end of its line.
fn skip_item<'a>(lines: &mut impl Iterator<Item = (usize, &'a str)>) {
    let mut depth = 0usize;
    for (_, line) in lines {
        depth += line.matches('{').count();
        depth = depth.saturating_sub(line.matches('}').count());
        if depth == 0 && !line.trim_start().starts_with("#[") {
            return;
        }
    }
}

/// Checks that the documented guarantees match the invariant descriptions in the simulator's reports.
#[test]
fn every_invariant_is_documented() {
    let page = fs::read_to_string(root().join("docs/concepts/guarantees.md"))
        .expect("the guarantees page is readable");
    for invariant in INVARIANTS.iter().filter(|invariant| invariant.id != "P2") {
        let row = format!("| {} | {}", invariant.id, invariant.statement);
        assert!(
            page.contains(&row),
            "docs/concepts/guarantees.md lacks the line {row:?}"
        );
    }
}

/// Every module has a place in an order, so there is no import cycle between the folders of these crates.
#[test]
fn modules_use_only_lower_layers() {
    for name in ["vatra-runtime", "vatra-node", "vatra-api"] {
        for import in Layers::of(name).imports() {
            assert!(import.used < import.own, "{name}: {}", import.location);
        }
    }
}

/// The layers of a crate: the groups of `mod` declarations in its `lib.rs`, lowest first.
struct Layers {
    src: PathBuf,
    root: String,
}

/// A use of another top-level module, with the layers of both.
struct Import {
    own: usize,
    used: usize,
    location: String,
}

impl Layers {
    fn of(name: &str) -> Layers {
        let src = crate_dir(name).join("src");
        let root = fs::read_to_string(src.join("lib.rs")).expect("the crate has a root");
        Layers { src, root }
    }

    fn layer_of(&self, module: &str) -> Option<usize> {
        let declaration = format!("mod {module};");
        self.root
            .split("\n\n")
            .position(|group| group.contains(&declaration))
    }

    fn imports(&self) -> Vec<Import> {
        let mut imports = Vec::new();

        for path in rust_files(&self.src) {
            let relative = path
                .strip_prefix(&self.src)
                .expect("the file is in src")
                .to_string_lossy();
            let module = relative.split(['/', '.']).next().unwrap_or_default();
            if module == "lib" {
                continue;
            }

            let own = self.layer_of(module).expect("the root declares the module");
            let text = fs::read_to_string(&path).expect("the file is readable");

            for line in text.lines() {
                for used in modules_named_in(line).filter(|used| *used != module) {
                    let location = format!("{relative}: {line}");
                    let Some(used) = self.layer_of(used) else {
                        panic!("import from a module instead of the crate root: {location}");
                    };
                    imports.push(Import {
                        own,
                        used,
                        location,
                    });
                }
            }
        }

        assert!(!imports.is_empty());
        imports
    }
}

/// Returns the name after each `crate::` in a line of code.
fn modules_named_in(line: &str) -> impl Iterator<Item = &str> {
    let code = if line.trim_start().starts_with("//") {
        ""
    } else {
        line
    };
    let is_separator = |character: char| !character.is_alphanumeric() && character != '_';

    code.split("crate::")
        .skip(1)
        .filter_map(move |rest| rest.split(is_separator).next())
}

fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for item in fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()))
        {
            let path = item.expect("the directory entry is readable").path();
            if path.is_dir() && path.file_name().is_some_and(|name| name != "target") {
                pending.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.push(path);
            }
        }
    }

    files.sort();
    files
}
