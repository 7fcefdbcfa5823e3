//! Checks of the documentation: links, the book's table of contents, references from source files, and the
//! console's message catalogue.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use vatra_schema::fields::SectionSchema;

use crate::root;

/// Directories that hold build output rather than sources.
const GENERATED: &[&str] = &[".git", "target", "dist", "bench-out", "chaos-out"];

#[test]
fn relative_links_and_anchors_resolve() {
    let pages = files(root(), &["md"]);
    assert!(pages.contains(&root().join("README.md")));
    let broken: Vec<String> = pages
        .iter()
        .flat_map(|page| broken_links(page, root()))
        .collect();
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// mdBook copies only `docs/`, so a link that leaves it works in the repository but not in the book.
#[test]
fn book_pages_link_only_within_the_book() {
    let book = root().join("docs");
    let broken: Vec<String> = files(&book, &["md"])
        .iter()
        .flat_map(|page| broken_links(page, &book))
        .collect();
    assert!(
        broken.is_empty(),
        "links that are broken in the book:\n{}",
        broken.join("\n")
    );
}

#[test]
fn summary_lists_every_page() {
    let book = root().join("docs");
    let summary = book.join("SUMMARY.md");
    let listed: BTreeSet<PathBuf> = links(&read(&summary))
        .iter()
        .map(|link| book.join(link))
        .collect();
    let mut missing = files(&book, &["md"]);
    missing.retain(|page| *page != summary && !listed.contains(page));
    assert!(
        missing.is_empty(),
        "pages that are missing from docs/SUMMARY.md: {missing:#?}"
    );
}

#[test]
fn specification_gives_every_field_the_rule_of_the_schema() {
    let page = read(&root().join("docs/reference/protocol.md"));

    for (schema, text) in SectionSchema::ALL
        .into_iter()
        .zip(page.split("\n### 11.").skip(1))
    {
        let (_, table) = text.split_once("|---|---|---|\n").unwrap();
        let mut specified = BTreeMap::new();
        for row in table.lines().take_while(|line| line.starts_with('|')) {
            let cells = Vec::from_iter(row.split('|').map(str::trim));
            specified.extend(cells[1].split(", ").map(|field| (field, cells[2])));
        }

        for (field, rule) in schema.rules() {
            let text = specified.remove(field).unwrap_or_default();
            assert!(text.contains(rule.as_str()), "{schema:?} {field}: {text:?}");
        }
        assert!(specified.is_empty(), "not in {schema:?}: {specified:?}");
    }
}

#[test]
#[ignore = "slow"]
fn pages_cited_by_path_exist() {
    let mut missing = Vec::new();
    for path in files(
        root(),
        &[
            "rs", "js", "py", "sh", "toml", "yml", "yaml", "json", "service", "conf", "md",
        ],
    ) {
        let text = read(&path);
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/-_.".contains(c));
        let cited = words
            .map(|word| word.trim_matches(['.', '/']))
            .filter(|word| word.starts_with("docs/"));
        for page in cited.filter(|word| word.ends_with(".md") && !root().join(word).exists()) {
            missing.push(format!("{}: {page}", path.display()));
        }
    }

    assert!(
        missing.is_empty(),
        "references to missing pages:\n{}",
        missing.join("\n")
    );
}

#[test]
fn tests_cited_by_threat_model_exist() {
    let sources: String = files(root(), &["rs"])
        .iter()
        .map(|path| read(path))
        .collect();
    let page = read(&root().join("docs/concepts/threat-model.md"));
    let cited = Vec::from_iter(
        page.split('`')
            .skip(1)
            .step_by(2)
            .filter_map(|code| Some(code.rsplit_once("::")?.1)),
    );
    let missing = Vec::from_iter(
        cited
            .iter()
            .filter(|name| !sources.contains(&format!("fn {name}("))),
    );
    assert!(
        !cited.is_empty() && missing.is_empty(),
        "tests that do not exist: {missing:#?}"
    );
}

#[test]
fn link_check_reports_missing_files_missing_anchors_and_escapes() {
    let dir = tempfile::tempdir().unwrap();
    let top = dir.path().canonicalize().unwrap();
    let book = top.join("book");
    fs::create_dir(&book).unwrap();
    fs::write(top.join("outside.md"), "").unwrap();
    fs::write(
        book.join("b.md"),
        "# Run `vatra node`, twice\n## Again\n## Again\n",
    )
    .unwrap();

    let valid = "[a](b.md) [b](b.md#run-vatra-node-twice) [c](b.md#again-1) [d](https://example.org) `[e](code)`";
    fs::write(
        book.join("a.md"),
        format!("{valid} [f](c.md) ![g](c.png) [h](b.md#no) [i](#no) [j](../outside.md)"),
    )
    .unwrap();

    let broken = broken_links(&book.join("a.md"), &book);
    let targets: Vec<&str> = broken
        .iter()
        .filter_map(|line| line.rsplit(' ').next())
        .collect();
    assert_eq!(
        targets,
        ["c.md", "c.png", "b.md#no", "#no", "../outside.md"]
    );
}

/// Returns the relative links of `page` whose file or anchor does not exist below `boundary`.
fn broken_links(page: &Path, boundary: &Path) -> Vec<String> {
    let resolves = |link: &str| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if file.is_empty() {
            page.to_owned()
        } else {
            page.with_file_name(file)
        };
        target.canonicalize().is_ok_and(|target| {
            target.starts_with(boundary)
                && (anchor.is_empty() || anchors(&read(&target)).contains(anchor))
        })
    };

    let broken = links(&read(page))
        .into_iter()
        .filter(|link| !link.contains(':') && !resolves(link));
    broken
        .map(|link| format!("{}: {link}", page.display()))
        .collect()
}

fn links(markdown: &str) -> Vec<String> {
    let destination = |event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
            Some(dest_url.into_string())
        }
        _ => None,
    };
    Parser::new_ext(markdown, Options::ENABLE_TABLES)
        .filter_map(destination)
        .collect()
}

/// Returns the anchors that GitHub and mdBook derive from the headings of a page.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut text = String::new();
    for event in Parser::new(markdown) {
        match event {
            Event::Start(Tag::Heading { .. }) => text.clear(),
            Event::Text(part) | Event::Code(part) => text.push_str(&part),
            Event::End(TagEnd::Heading(_)) => {
                let mut slug = text.to_lowercase().replace(' ', "-");
                slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
                // Repeated headings get the suffixes -1, -2 and so on.
                let mut candidates =
                    std::iter::once(slug.clone()).chain((1..).map(|n| format!("{slug}-{n}")));
                anchors.extend(candidates.find(|anchor| !anchors.contains(anchor)));
            }
            _ => {}
        }
    }

    anchors
}

/// Returns the files below `dir` that have one of the extensions.
fn files(dir: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for item in fs::read_dir(dir).expect("the directory is readable") {
        let path = item.expect("the directory is readable").path();
        if path.is_dir() && !GENERATED.iter().any(|name| path.ends_with(name)) {
            found.extend(files(&path, extensions));
        } else if extensions
            .iter()
            .any(|extension| path.extension() == Some(extension.as_ref()))
        {
            found.push(path);
        }
    }

    found
}

pub(crate) fn read(path: &Path) -> String {
    fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("failed to read {}: {error}", path.display()))
}
