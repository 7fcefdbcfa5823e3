//! The checks of `vatra verify` as JUnit XML: one suite for each phase, and one case for each check.

use std::fs;
use std::path::Path;

use anyhow::Context;
use askama::Template;

use super::verdict::{Check, Phase};
use crate::cli::print;

#[derive(Template)]
#[template(path = "verify_junit.xml")]
struct Suites<'a> {
    suites: Vec<Suite<'a>>,
}

struct Suite<'a> {
    name: &'a str,
    checks: Vec<Check>,
}

impl Suite<'_> {
    fn failures(&self) -> usize {
        let checks = self.checks.iter();
        checks.filter(|check| !check.problems.is_empty()).count()
    }
}

/// Writes the named `phases` to `path`.
pub(super) fn save(path: &Path, phases: &[(&str, &Phase)]) -> anyhow::Result<()> {
    let suites = phases.iter().map(|(name, phase)| Suite {
        name,
        checks: phase.checks(),
    });
    let suites = Suites {
        suites: suites.collect(),
    };

    fs::write(path, suites.to_string() + "\n")
        .with_context(|| format!("failed to write {}", path.display()))
}

/// Removes the characters that a node's error may contain, but XML cannot.
fn printable(text: &str) -> String {
    print::sanitize(text).replace(['\u{fffe}', '\u{ffff}'], "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_check_is_a_failure_whose_text_stays_text() {
        let check = |name, problems| Check {
            name,
            summary: "a \"summary\"".to_owned(),
            problems,
        };
        let suite = Suite {
            name: "healed",
            checks: vec![
                check("probes", vec![]),
                check("partition", vec!["</failure>\u{1b}".to_owned()]),
            ],
        };

        let xml = Suites {
            suites: vec![suite],
        }
        .to_string();
        assert!(
            xml.contains(r#"name="healed" tests="2" failures="1""#),
            "{xml}"
        );
        assert_eq!(xml.matches("</failure>").count(), 1, "{xml}");
        assert!(
            !xml.contains('\u{1b}') && !xml.contains("\"summary"),
            "{xml}"
        );
    }
}
