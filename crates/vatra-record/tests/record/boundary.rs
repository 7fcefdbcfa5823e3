//! Architectural rules, checked against the crate's source text.

/// The source files that must not use Automerge directly.
const SOURCES: &[(&str, &str)] = &[
    ("authority", include_str!("../../src/authority.rs")),
    ("graph", include_str!("../../src/graph.rs")),
    ("budget", include_str!("../../src/budget.rs")),
    ("effect", include_str!("../../src/effect.rs")),
    ("project", include_str!("../../src/project.rs")),
    ("record", include_str!("../../src/record.rs")),
    ("snapshot", include_str!("../../src/snapshot.rs")),
    ("section", include_str!("../../src/section.rs")),
    ("unedited", include_str!("../../src/unedited.rs")),
];

/// Automerge must parse only data that this node saved. It is used in one file, that file has one parsing call, and
/// only the snapshot loader reaches it.
#[test]
fn automerge_parses_only_local_snapshots() {
    let document = include_str!("../../src/document.rs");
    let parsers = [
        "load",
        "load_with",
        "load_incremental",
        "load_unverified_heads",
        "from_bytes",
        "import",
        "rescue",
    ];
    let calls: Vec<&str> = parsers
        .iter()
        .filter(|name| {
            document.contains(&format!("::{name}(")) || document.contains(&format!(".{name}("))
        })
        .copied()
        .collect();
    assert_eq!(calls, ["load_unverified_heads"]);

    for (name, source) in SOURCES {
        assert!(
            !source.contains("automerge::"),
            "{name}.rs uses automerge directly"
        );
        assert_eq!(
            source.contains("Document::load("),
            *name == "snapshot",
            "{name}.rs"
        );
    }
}
