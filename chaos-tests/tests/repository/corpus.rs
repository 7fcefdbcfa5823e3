//! Pins the frozen corpus by its hashes. docs/reference/corpus.md describes it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::docs::read;
use crate::root;

/// Each generation, with the SHA-256 of its lines in `SHA256SUMS`.
///
/// Never change a hash here: nodes that run for years have written these formats. A new format adds a generation.
const GENERATIONS: &[(&str, &str)] = &[(
    "1",
    "20646d627da38639f8999971a49b0503a8e968782912100fd8448865dabf7bbd",
)];

fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Adds the hash of each file below `dir` to `hashes`, under its path relative to `corpus`.
fn hash_files(corpus: &Path, dir: &Path, hashes: &mut BTreeMap<String, String>) {
    for item in fs::read_dir(dir).expect("the directory is readable") {
        let path = item.expect("the directory entry is readable").path();
        if path.is_dir() {
            hash_files(corpus, &path, hashes);
            continue;
        }

        let name = path.strip_prefix(corpus).expect("it is in the corpus");
        let content = fs::read(&path).expect("the file is readable");
        hashes.insert(name.display().to_string(), sha256(&content));
    }
}

/// Returns how the directory `corpus` differs from its `SHA256SUMS`, and how that differs from `generations`.
fn differences(corpus: &Path, generations: &[(&str, &str)]) -> Vec<String> {
    let mut present = BTreeMap::new();
    hash_files(corpus, corpus, &mut present);
    present.remove("README.md");
    present.remove("SHA256SUMS");

    let list = read(&corpus.join("SHA256SUMS"));
    let mut differences = Vec::new();
    let mut lines_by_generation: BTreeMap<&str, String> = BTreeMap::new();
    for line in list.lines() {
        let (hash, name) = line.split_once("  ").expect("a hash and a path");
        match present.remove(name) {
            None => differences.push(format!("{name} is missing")),
            Some(actual) if actual != hash => differences.push(format!("{name} has changed")),
            Some(_) => {}
        }

        let (generation, _) = name.split_once('/').unwrap_or((name, ""));
        let lines = lines_by_generation.entry(generation).or_default();
        lines.push_str(line);
        lines.push('\n');
    }

    differences.extend(present.keys().map(|name| format!("{name} is not listed")));

    for (generation, pinned) in generations {
        let lines = lines_by_generation.remove(generation).unwrap_or_default();
        if sha256(lines.as_bytes()) != *pinned {
            differences.push(format!("the list of generation {generation} has changed"));
        }
    }

    for generation in lines_by_generation.keys() {
        differences.push(format!("generation {generation} is not pinned"));
    }

    differences
}

#[test]
fn frozen_corpus_matches_pinned_hashes() {
    let differences = differences(&root().join("chaos-tests/corpus"), GENERATIONS);
    assert!(
        differences.is_empty(),
        "restore these files, and add a generation as docs/internals/releasing.md describes: {differences:#?}"
    );
}

#[test]
fn frozen_dictionary_is_the_one_in_use() {
    let read = |path| fs::read(root().join(path)).expect("the file is readable");
    let in_use = read("crates/mesh/vatra-protocol/dict/alert-1.zdict");
    assert!(read("chaos-tests/corpus/1/alert-1.zdict") == in_use);
}

#[test]
fn corpus_check_reports_changed_missing_unlisted_and_relisted_files() {
    let dir = tempfile::tempdir().unwrap();
    let corpus = dir.path();
    let write = |name: &str, content: &str| fs::write(corpus.join(name), content).unwrap();
    let line = |name: &str, content: &str| format!("{}  {name}\n", sha256(content.as_bytes()));

    let list = line("1/a", "old");
    let pinned = sha256(list.as_bytes());
    let check = || differences(corpus, &[("1", pinned.as_str())]);

    fs::create_dir(corpus.join("1")).unwrap();
    write("SHA256SUMS", &list);
    assert_eq!(check(), ["1/a is missing"]);

    write("1/a", "old");
    assert!(check().is_empty());

    write("1/a", "new");
    assert_eq!(check(), ["1/a has changed"]);

    write("SHA256SUMS", &line("1/a", "new"));
    assert_eq!(check(), ["the list of generation 1 has changed"]);

    write("1/a", "old");
    write("SHA256SUMS", &list);
    fs::create_dir(corpus.join("2")).unwrap();
    write("2/b", "added");
    assert_eq!(check(), ["2/b is not listed"]);

    write("SHA256SUMS", &[list, line("2/b", "added")].concat());
    assert_eq!(check(), ["generation 2 is not pinned"]);
}
