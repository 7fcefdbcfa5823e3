//! The commands of the services under test, from the arguments or from a file.

use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context, ensure};
use serde::Deserialize;

use crate::cli::input;

/// Maximum size of a file of services, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum number of services in one lab.
const SERVICES_MAX: usize = 32;
/// Maximum length of the name of a service, in bytes.
const NAME_BYTES_MAX: usize = 32;

/// How to run one service, and how to read its copy.
#[derive(Debug)]
pub(super) struct Commands {
    /// Usable as the name of a file, a token and a subscription.
    pub(super) name: String,
    /// The program and its arguments. Not empty.
    pub(super) run: Vec<OsString>,
    pub(super) dump: Vec<OsString>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    service: Vec<Table>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    name: String,
    run: String,
    dump: String,
}

impl Commands {
    pub(super) fn single(program: &[OsString], dump: &str) -> Commands {
        Commands {
            name: "service".to_owned(),
            run: program.to_vec(),
            dump: shell(dump),
        }
    }
}

/// Reads the file of `--services`.
pub(super) fn read(path: &Path) -> anyhow::Result<Vec<Commands>> {
    let text = input::read_text(path, FILE_BYTES_MAX)?;
    parse(&text).with_context(|| path.display().to_string())
}

fn parse(text: &str) -> anyhow::Result<Vec<Commands>> {
    let tables = toml::from_str::<File>(text)?.service;
    ensure!(
        (1..=SERVICES_MAX).contains(&tables.len()),
        "expected 1 to {SERVICES_MAX} [[service]] tables, found {}",
        tables.len()
    );

    let mut services: Vec<Commands> = Vec::new();
    for Table { name, run, dump } in tables {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        ensure!(
            (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed),
            "invalid name {name:?}: use 1 to {NAME_BYTES_MAX} lower-case letters, digits, hyphens and underscores"
        );
        ensure!(
            services.iter().all(|other| other.name != name),
            "two services have the name {name:?}; rename one"
        );

        services.push(Commands {
            name,
            run: shell(&run),
            dump: shell(&dump),
        });
    }

    Ok(services)
}

fn shell(line: &str) -> Vec<OsString> {
    // A multi-line string from a file with CRLF keeps its carriage returns, which the shell takes for letters.
    let line = line.replace("\r\n", "\n");
    vec!["sh".into(), "-c".into(), line.into()]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file<T: std::fmt::Display>(names: impl IntoIterator<Item = T>) -> String {
        let table = |name| format!("[[service]]\nname = '{name}'\nrun = './a'\ndump = './b'\n");
        names.into_iter().map(table).collect()
    }

    #[test]
    fn file_is_refused_with_the_cause() {
        assert_eq!(parse(&file(0..SERVICES_MAX)).unwrap().len(), SERVICES_MAX);
        assert!(parse(&file(["a".repeat(NAME_BYTES_MAX)])).is_ok());

        for (text, cause) in [
            (String::new(), "found 0"),
            (file(0..=SERVICES_MAX), "found 33"),
            (file(["a", "a"]), "two services"),
            (file(["../a"]), "invalid name"),
            (file(["a".repeat(NAME_BYTES_MAX + 1)]), "invalid name"),
            (file(["a"]).replace("dump", "dunp"), "dunp"),
        ] {
            let error = parse(&text).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
