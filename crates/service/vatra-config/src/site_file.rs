//! The site file, which declares the sinks, sources and subscriptions of a site.
//!
//! This module reads its structure. A node uses only the names and kinds, and never opens the secrets that the file refers
//! to. `vatra site` turns the settings into requests.

use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};
use toml::{Table, Value};
use vatra_api_types::{SiteEntryKind, SourceName, SubscriptionName};
use vatra_site::SUBSCRIPTIONS_MAX;

use crate::error::{ConfigError, line_of};
use crate::read_text_file;

/// Maximum size of a site file in bytes. The most entries that a site can have fit with their largest settings.
pub const SITE_FILE_BYTES_MAX: usize = 1024 * 1024;

/// A site file with a valid structure. It has no `Debug`, because a secret may have been typed into it.
pub struct SiteFile {
    path: PathBuf,
    text: String,
    /// Each entry, with its settings as they are written.
    pub entries: Vec<(DeclaredEntry, Table)>,
}

/// The name and kind of an entry in a site file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredEntry {
    /// The table in which it is declared.
    pub kind: SiteEntryKind,
    /// Its name in the site.
    pub name: String,
    /// Whether it is a sink that pages.
    pub is_pager: bool,
}

/// What a node knows of the file that `node.site_file` names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredSite {
    /// Path of the file.
    pub path: PathBuf,
    /// The entries of the last version that was valid.
    pub entries: Vec<DeclaredEntry>,
    /// The reason why the current version cannot be used.
    pub failure: Option<String>,
}

impl DeclaredSite {
    /// Reads the file at `path`. This cannot fail, because a node must start and page without the file.
    pub(crate) fn load(path: PathBuf) -> DeclaredSite {
        let text = read_text_file(&path, SITE_FILE_BYTES_MAX).map_err(|source| ConfigError::Read {
            file: path.clone(),
            source,
        });

        let mut site = DeclaredSite {
            path,
            entries: Vec::new(),
            failure: None,
        };
        match text.and_then(|text| SiteFile::parse(&site.path, &text)) {
            Ok(file) => site.entries = file.entries.into_iter().map(|(entry, _)| entry).collect(),
            Err(error) => site.failure = Some(format!("{:#}", anyhow::Error::from(error))),
        }
        site
    }

    /// Takes the entries of `previous` if the file has become unusable, so that a typing error cannot hide a lost pager.
    pub(crate) fn or_previous(mut self, previous: Option<&DeclaredSite>) -> DeclaredSite {
        if let Some(previous) = previous
            && self.failure.is_some()
        {
            self.entries.clone_from(&previous.entries);
        }
        self
    }
}

impl SiteFile {
    /// Parses the text of a site file, and checks its tables and names. `path` is used only in errors.
    ///
    /// # Errors
    ///
    /// Returns the first problem with its line. The error quotes no value and no line of the file.
    pub fn parse(path: &Path, text: &str) -> Result<SiteFile, ConfigError> {
        let mut file = SiteFile {
            path: path.to_owned(),
            // A checkout on Windows must not change a template.
            text: text.replace("\r\n", "\n"),
            entries: Vec::new(),
        };

        // An empty file is valid TOML, and is also what a failed export or an interrupted copy leaves.
        if file.text.trim().is_empty() {
            return Err(file.error(&[], "the file is empty; see `vatra site export`"));
        }

        let document: Table = file.text.parse().map_err(|error: toml::de::Error| {
            let offset = error.span().map_or(0, |span| span.start);
            let mut problem = error.message().replace('\n', " ");

            // The line is not quoted, and these characters look right in an editor.
            let line = file.text.lines().nth(line_of(&file.text, offset) - 1);
            if line.is_some_and(|line| line.contains(['\u{a0}', '“', '”', '‘', '’'])) {
                problem +=
                    "; the line has a no-break space or a typographic quote, so type it again";
            }
            file.error_at(offset, format!("invalid TOML: {problem}"))
        })?;

        for (section, entries) in document {
            let mut kinds = SiteEntryKind::ALL.into_iter();
            let kind = kinds.find(|kind| kind.as_str() == section);
            let (Some(kind), Value::Table(entries)) = (kind, entries) else {
                let expected = "expected a table [sink.NAME], [source.NAME] or [subscription.NAME]";
                return Err(file.error(&[&section], expected));
            };

            for (name, settings) in entries {
                file.add(kind, name, settings)?;
            }
        }

        Ok(file)
    }

    fn add(
        &mut self,
        kind: SiteEntryKind,
        name: String,
        settings: Value,
    ) -> Result<(), ConfigError> {
        let error = |problem: &str| self.error(&[kind.as_str(), &name], problem);
        let Value::Table(settings) = settings else {
            return Err(error(&format!("expected a table [{kind}.NAME]")));
        };

        let checked = match kind {
            SiteEntryKind::Source => SourceName(name.clone()).checked(),
            _ => SubscriptionName(name.clone()).checked(),
        };
        if let Err(problem) = checked {
            return Err(error(&problem.detail));
        }

        // TOML reads [sink.soar.eu] as the table `eu` within the sink `soar`.
        if !settings.is_empty() && settings.values().all(is_entry) {
            return Err(error(&format!(
                "a name with a dot needs quotes, as in [{kind}.\"{name}.example\"]"
            )));
        }

        let is_source = kind == SiteEntryKind::Source;
        let is_taken = self.entries.iter().any(|(other, _)| {
            other.name == name && (other.kind == SiteEntryKind::Source) == is_source
        });
        if is_taken {
            return Err(error(&format!(
                "{name} is both a sink and a subscription, which share their names; rename one"
            )));
        }
        if self.entries.len() == SUBSCRIPTIONS_MAX {
            return Err(error(&format!(
                "a site has at most {SUBSCRIPTIONS_MAX} sinks, sources and subscriptions; remove some"
            )));
        }

        let entry = DeclaredEntry {
            kind,
            name,
            is_pager: kind == SiteEntryKind::Sink && settings.contains_key("attention"),
        };
        self.entries.push((entry, settings));
        Ok(())
    }

    /// Returns an error at the line of the nested `keys`, or of as many of them as the file has.
    #[must_use]
    pub fn error(&self, keys: &[&str], message: &str) -> ConfigError {
        let (document, _) = DeTable::parse_recoverable(&self.text);

        let mut offset = 0;
        let mut table = document.get_ref();
        for wanted in keys {
            let Some((key, value)) = table.iter().find(|(key, _)| key.get_ref() == wanted) else {
                break;
            };
            offset = key.span().start;

            let DeValue::Table(inner) = value.get_ref() else {
                break;
            };
            table = inner;
        }

        self.error_at(offset, message.to_owned())
    }

    fn error_at(&self, offset: usize, message: String) -> ConfigError {
        ConfigError::Parse {
            file: self.path.clone(),
            line: line_of(&self.text, offset),
            message,
        }
    }
}

/// Returns whether `value` is a table with the settings of an entry, or with only such tables.
fn is_entry(value: &Value) -> bool {
    value.as_table().is_some_and(|table| {
        let has_only_entries = !table.is_empty() && table.values().all(is_entry);
        table.contains_key("kind") || table.contains_key("token") || has_only_entries
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const PAGER: &str = "[sink.pager]\nurl = { file = 'absent' }\nattention = {}\n";

    fn error_of(text: &str) -> String {
        let error = SiteFile::parse(Path::new("site.toml"), text).err();
        error.expect("the file is invalid").to_string()
    }

    #[test]
    fn invalid_structure_is_located_without_quoting_the_file() {
        for (text, expected) in [
            (" \n", "1: the file is empty"),
            ("[sink.a]\nurl = https://x/marker", "2: invalid TOML"),
            ("[sink.a]\nurl = \"https://x/marker", "2: invalid TOML"),
            ("[sink.a]\nmarker=\n", "2: invalid TOML"),
            ("[sink.a]\nmarker = 1\nmarker = 2", "3: invalid TOML"),
            ("[sink.a]\nurl = “marker”", "2: invalid TOML"),
            ("\n[sinks.marker]", "2: expected a table [sink.NAME]"),
            ("[[sink]]\nname = 'marker'", "1: expected a table"),
            ("[sink]\nurl = 'marker'", "2: expected a table [sink.NAME]"),
            ("[sink.'marker 2']", "1: subscription name must"),
            ("[source._marker]", "1: source name must"),
            (
                "[sink.a.b.c]\nkind = 'marker'",
                "1: a name with a dot needs",
            ),
            ("[sink.a]\n[subscription.a]", "2: a is both a sink and"),
        ] {
            let error = error_of(text);
            let is_expected = error.starts_with(&format!("site.toml:{expected}"));
            assert!(is_expected && !error.contains("marker"), "{text}: {error}");
        }
    }

    #[test]
    fn character_from_a_word_processor_is_named() {
        assert!(error_of("[sink.a]\nkind =\u{a0}'webhook'").contains("no-break space"));
    }

    #[test]
    fn number_of_entries_and_size_are_limited() {
        let entries = |count| String::from_iter((0..count).map(|n| format!("[sink.s{n}]\n")));
        assert!(SiteFile::parse(Path::new(""), &entries(SUBSCRIPTIONS_MAX)).is_ok());
        assert!(error_of(&entries(SUBSCRIPTIONS_MAX + 1)).contains("at most 100"));

        let file = tempfile::NamedTempFile::new().unwrap();
        for (bytes, is_valid) in [
            (SITE_FILE_BYTES_MAX, true),
            (SITE_FILE_BYTES_MAX + 1, false),
        ] {
            fs::write(&file, "#".repeat(bytes)).unwrap();
            let site = DeclaredSite::load(file.path().to_owned());
            assert_eq!(site.failure.is_none(), is_valid);
        }
    }

    #[test]
    fn node_reads_names_and_kinds_without_the_secrets() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!("\u{feff}{PAGER}[source.pager]\n[subscription.'a.b']\n");
        fs::write(&file, text.replace('\n', "\r\n")).unwrap();

        let site = DeclaredSite::load(file.path().to_owned());
        let entries = site.entries.iter();
        let found = Vec::from_iter(entries.map(|it| (it.kind.as_str(), &*it.name, it.is_pager)));
        let expected = [
            ("sink", "pager", true),
            ("source", "pager", false),
            ("subscription", "a.b", false),
        ];
        assert_eq!((found, site.failure.clone()), (expected.to_vec(), None));
    }
}
