//! Conversion of a site file into API requests, with the secrets that it refers to.
//!
//! The file has the fields of the requests, whose schemas tell a reference from a table. No error quotes a value, because
//! any of them can be a secret.

use std::env;
use std::fs::File;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use serde_json::{Map, Value, json};
use toml::Value as Toml;
use vatra_api_types::{
    Schemas, SinkConfig, SiteDeclaration, SiteEntryKind, SourceConfig, SubscriptionRequest,
};
use vatra_config::privileges::as_owner;
use vatra_config::site_file::{DeclaredEntry, SITE_FILE_BYTES_MAX, SiteFile};
use vatra_protocol::{FieldError, WallMs};
use vatra_schema::draft::json;

use crate::cli::input::read_text;

/// Maximum size in bytes of a file that a site file refers to.
const REFERENCED_BYTES_MAX: u64 = 64 * 1024;

/// The keys of a sink that belong to its request, and not to its configuration.
const REQUEST_KEYS: [&str; 2] = ["filter", "from_start"];

/// A site file whose entries are well-formed requests.
pub(super) struct Declaration {
    file: SiteFile,
    pub(super) requests: SiteDeclaration,
}

impl Declaration {
    /// Reads the site file at `path`, and the files and variables that it refers to. Fails with all errors that it finds.
    pub(super) fn read(path: &Path) -> Result<Declaration, Vec<String>> {
        Declaration::read_with(path, &|name| env::var(name).ok())
    }

    fn read_with(path: &Path, variable: Variables<'_>) -> Result<Declaration, Vec<String>> {
        let text = read_text(path, SITE_FILE_BYTES_MAX as u64);
        let text = text.map_err(|error| vec![format!("{error:#}")])?;
        let file = SiteFile::parse(path, &text).map_err(|error| vec![error.to_string()])?;

        let mut schemas = Schemas::new();
        schemas.request::<SiteDeclaration>();
        let components = schemas.into_components();

        let mut requests = SiteDeclaration::default();
        let mut errors = Vec::new();
        for (entry, settings) in &file.entries {
            let mut resolver = Resolver {
                path,
                variable,
                components: &components,
                entry,
                settings,
                keys: Vec::new(),
                errors: Vec::new(),
            };
            resolver.add_to(&mut requests);

            for (keys, problem) in resolver.errors {
                let keys = Vec::from_iter(keys.iter().map(String::as_str));
                errors.push(locate(&file, entry.kind, &entry.name, &keys, &problem));
            }
        }

        if !errors.is_empty() {
            return Err(errors);
        }
        Ok(Declaration { file, requests })
    }

    /// Returns whether the file declares no entry.
    pub(super) fn is_empty(&self) -> bool {
        self.file.entries.is_empty()
    }

    /// Returns the message for a `problem` that the node has found in `field` of an entry.
    pub(super) fn error(
        &self,
        kind: SiteEntryKind,
        name: &str,
        field: &str,
        problem: &str,
    ) -> String {
        // The node names the fields of a paging policy without their table.
        let keys = match field {
            "escalate_seconds" | "recipients" | "console_url" => vec!["attention", field],
            _ => keys_of(field),
        };
        locate(&self.file, kind, name, &keys, problem)
    }
}

fn locate(
    file: &SiteFile,
    kind: SiteEntryKind,
    name: &str,
    keys: &[&str],
    problem: &str,
) -> String {
    let keys = [&[kind.as_str(), name], keys].concat();
    let message = format!("{kind} {name}: {problem}");
    file.error(&keys, &message).to_string()
}

/// Splits the path of a field, such as `attention.recipients` or `sectors[1]`.
fn keys_of(field: &str) -> Vec<&str> {
    field.split(['.', '[']).collect()
}

/// Looks up an environment variable.
type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Converts the settings of one entry.
struct Resolver<'a> {
    /// Path of the site file.
    path: &'a Path,
    variable: Variables<'a>,
    components: &'a Map<String, Value>,
    entry: &'a DeclaredEntry,
    settings: &'a toml::Table,
    /// The keys that lead to the current value.
    keys: Vec<String>,
    /// Each problem, with the keys that lead to it.
    errors: Vec<(Vec<String>, String)>,
}

impl<'a> Resolver<'a> {
    fn add_to(&mut self, requests: &mut SiteDeclaration) {
        let kind = self.entry.kind;
        let mut request = Map::new();
        let mut config = Map::new();

        for (key, value) in self.settings {
            let is_of_request = kind != SiteEntryKind::Source && REQUEST_KEYS.contains(&&**key);
            let (fields, type_name) = match kind {
                _ if is_of_request => (&mut request, "SubscriptionRequest"),
                SiteEntryKind::Sink => (&mut config, "SinkConfig"),
                SiteEntryKind::Source => (&mut config, "SourceConfig"),
                SiteEntryKind::Subscription if key == "token" => {
                    (&mut request, "SubscriptionRequest")
                }
                SiteEntryKind::Subscription => {
                    let problem = format!(
                        "{key} is not a known field; valid fields are token, filter, from_start"
                    );
                    self.errors.push((vec![key.clone()], problem));
                    continue;
                }
            };

            let schema = &self.components[type_name]["properties"][key];
            fields.insert(key.clone(), self.member(key, value, schema));
        }

        if self.errors.is_empty()
            && let Err(error) = self.parse(request, config, requests)
        {
            // The parser ends a problem with the value that it has found.
            let problem = error.problem.split(", not ").next().unwrap_or_default();
            let keys = keys_of(&error.field).into_iter().map(str::to_owned);
            let message = format!("{} {problem}; {}", error.field, error.remedy);
            self.errors.push((keys.collect(), message));
        }
    }

    fn parse(
        &self,
        request: Map<String, Value>,
        config: Map<String, Value>,
        requests: &mut SiteDeclaration,
    ) -> Result<(), FieldError> {
        let name = self.entry.name.clone();
        let config = Value::Object(config).to_string();
        if self.entry.kind == SiteEntryKind::Source {
            let source: SourceConfig = json::parse(config.as_bytes(), &[])?;
            requests.sources.insert(name, source);
            return Ok(());
        }

        let request = Value::Object(request).to_string();
        let mut request: SubscriptionRequest = json::parse(request.as_bytes(), &[])?;
        if self.entry.kind == SiteEntryKind::Sink {
            request.sink = Some(json::parse::<SinkConfig>(config.as_bytes(), &[])?);
        } else if request.token.is_none() {
            return Err(FieldError::new(
                "token",
                "is missing",
                "add the name of the client's token",
            ));
        }

        requests.subscriptions.insert(name, request);
        Ok(())
    }

    /// Converts the value of `key`. An error is recorded, and the result is then `null`.
    fn member(&mut self, key: &str, value: &Toml, schema: &'a Value) -> Value {
        self.keys.push(key.to_owned());
        let converted = self.convert(value, schema).unwrap_or_else(|error| {
            let problem = format!("{}: {error:#}", self.keys.join("."));
            self.errors.push((self.keys.clone(), problem));
            Value::Null
        });
        self.keys.pop();
        converted
    }

    fn convert(&mut self, value: &Toml, schema: &'a Value) -> anyhow::Result<Value> {
        let field = self.keys.join(".");
        ensure!(
            field != "attention.contacts",
            "the node derives this; remove it"
        );

        let schema = self.definition(schema);
        let expected = schema["type"].get(0).unwrap_or(&schema["type"]);
        let text = match (value, expected.as_str()) {
            (Toml::Table(reference), Some("string")) => self.dereference(reference)?,
            (Toml::Table(reference), Some("array")) => {
                let text = self.dereference(reference)?;
                let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
                return Ok(lines.collect());
            }
            (Toml::Table(table), _) => {
                let is_reference =
                    table.len() == 1 && table.keys().all(|it| it == "file" || it == "env");
                ensure!(
                    !is_reference || field != "attention.recipients",
                    "give each recipient a reference of its own, as in primary = {{ file = \"PATH\" }}"
                );

                let mut members = Map::new();
                for (key, value) in table {
                    let member = schema["properties"].get(key);
                    let member = member.unwrap_or(&schema["additionalProperties"]);
                    members.insert(key.clone(), self.member(key, value, member));
                }
                return Ok(members.into());
            }
            (Toml::Array(items), _) => {
                let items = items.iter().map(|it| self.convert(it, &schema["items"]));
                return items.collect();
            }
            (Toml::String(text), _) => {
                ensure!(
                    !self.is_credential(text),
                    "this is a credential, which must not be in the site file; move it to a file or a variable, and \
                     write {{ file = \"PATH\" }} or {{ env = \"NAME\" }}"
                );

                // A multi-line string means the same as a file with its text.
                if text.contains('\n') {
                    text.trim()
                } else {
                    text
                }
                .to_owned()
            }
            (Toml::Datetime(time), _) => {
                let mut time = *time;
                if let Some(clock) = &mut time.time {
                    clock.second.get_or_insert(0);
                }
                time.to_string()
            }
            (Toml::Integer(_) | Toml::Float(_) | Toml::Boolean(_), _) => return Ok(json!(value)),
        };

        if schema["format"] == "date-time" {
            return Ok(json!(absolute_time(&text)?));
        }
        Ok(text.into())
    }

    /// Follows the references of `schema`, and takes the first of its alternatives. The other one is `null`.
    fn definition(&self, schema: &'a Value) -> &'a Value {
        let name = schema["$ref"].as_str().and_then(|it| it.rsplit('/').next());
        let inner = name.and_then(|name| self.components.get(name));
        match inner.or(schema["anyOf"].get(0)) {
            Some(inner) => self.definition(inner),
            None => schema,
        }
    }

    /// Returns whether `text`, as the current value, is certain to give access to something. The site file goes to
    /// version control and to every node.
    fn is_credential(&self, text: &str) -> bool {
        let preset = self.settings.get("preset").and_then(Toml::as_str);
        match Vec::from_iter(self.keys.iter().map(String::as_str))[..] {
            ["secret" | "secrets" | "certificate" | "headers"] => true,
            ["proxy"] => text.contains('@'),
            ["url"] => preset == Some("slack"),
            ["attention", "recipients", _] => preset == Some("pagerduty"),
            _ => false,
        }
    }

    /// Returns the text that `{ file = PATH }` or `{ env = NAME }` stands for, without surrounding white space.
    fn dereference(&self, reference: &toml::Table) -> anyhow::Result<String> {
        let (text, origin) = match Vec::from_iter(reference)[..] {
            [(key, Toml::String(path))] if key == "file" => {
                let directory = self.path.parent().filter(|it| !it.as_os_str().is_empty());
                let file = directory.unwrap_or(Path::new(".")).join(path);

                // The secret itself may have been pasted in place of its path.
                let is_path = |c: char| c.is_alphanumeric() || "/._- ".contains(c);
                let text = self.read_file(&file);
                if path.chars().all(is_path) {
                    (text?, file.display().to_string())
                } else {
                    let text = text
                        .ok()
                        .context("the file cannot be read; check its path")?;
                    (text, "the file".to_owned())
                }
            }
            [(key, Toml::String(name))] if key == "env" => {
                let is_name = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
                let origin = if name.chars().all(is_name) {
                    format!("the variable {name}")
                } else {
                    "the variable".to_owned()
                };

                let text = (self.variable)(name);
                (
                    text.with_context(|| format!("{origin} is not set"))?,
                    origin,
                )
            }
            _ => bail!("expected {{ file = \"PATH\" }} or {{ env = \"NAME\" }}"),
        };

        let text = text.trim_start_matches('\u{feff}').trim();
        ensure!(!text.is_empty(), "{origin} is empty; fill it in");
        Ok(text.replace("\r\n", "\n"))
    }

    fn read_file(&self, file: &Path) -> anyhow::Result<String> {
        // Otherwise a user who can edit the site file could have root send any file to a receiver of that user's choice.
        as_owner(self.path, || {
            File::open(file).with_context(|| file.display().to_string())
        })?;
        read_text(file, REFERENCED_BYTES_MAX)
    }
}

/// Parses a time or a date, which is in UTC unless it has an offset.
fn absolute_time(text: &str) -> anyhow::Result<WallMs> {
    let endings = ["", "Z", ":00Z", "T00:00:00Z"];
    let mut times = endings
        .iter()
        .map(|it| WallMs::parse(&format!("{text}{it}")));
    times.find_map(|time| time).context(
        "expected a date or a time, such as 2026-12-17 or 2026-12-17T22:00:00Z; a duration would differ on every run",
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const SINK: &str = "[sink.a]\nkind = 'webhook'\ntlp = 'green'\n";
    const SOURCE: &str =
        "[source.a]\nkind = 'document'\ntlp = 'green'\nurl = 'https://a.example'\n";

    /// Reads the site file `text` beside the file `value`, whose content is also that of the variable `VALUE`.
    fn read(text: &str, value: &str) -> Result<Value, String> {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("site.toml"), text).unwrap();
        fs::write(dir.path().join("value"), value).unwrap();

        let variable = |name: &str| (name == "VALUE").then(|| value.to_owned());
        match Declaration::read_with(&dir.path().join("site.toml"), &variable) {
            Ok(declaration) => Ok(json!(declaration.requests)),
            Err(errors) => Err(errors
                .join("\n")
                .replace(&format!("{}/", dir.path().display()), "")),
        }
    }

    fn sink(lines: &str, value: &str) -> Value {
        read(&format!("{SINK}{lines}"), value).unwrap()["subscriptions"]["a"]["sink"].take()
    }

    fn source(lines: &str) -> Value {
        read(&format!("{SOURCE}{lines}"), "").unwrap()["sources"]["a"].take()
    }

    #[test]
    fn secret_is_the_same_however_it_was_saved() {
        for saved in ["secret", "secret\n", "\u{feff}secret\r\n", " secret \n\n"] {
            for reference in ["{ file = 'value' }", "{ env = 'VALUE' }"] {
                let sink = sink(
                    &format!("url = {reference}\nsecrets = [{reference}]"),
                    saved,
                );
                assert_eq!(
                    (&sink["url"], &sink["secrets"]),
                    (&json!("secret"), &json!(["secret"]))
                );
            }
        }
    }

    #[test]
    fn reference_in_place_of_a_list_has_one_item_on_each_line() {
        let sink = sink(
            "url = 'u'\nheaders = { file = 'value' }",
            "A: 1\r\n\r\nB: 2\r\n",
        );
        assert_eq!(sink["headers"], json!(["A: 1", "B: 2"]));
    }

    #[test]
    fn template_is_the_same_as_a_string_and_as_a_file() {
        for template in ["'''\r\n{\r\n}\r\n'''", "{ file = 'value' }"] {
            let sink = sink(&format!("url = 'u'\ntemplate = {template}"), "{\r\n}\r\n");
            assert_eq!(sink["template"], "{\n}");
        }
    }

    #[test]
    fn column_named_file_is_not_a_reference() {
        let source = source("columns = { file = 'sha256' }");
        assert_eq!(source["columns"], json!({"file": "sha256"}));
    }

    #[test]
    fn since_is_any_date_or_time() {
        for since in [
            "2026-12-17",
            "'2026-12-17'",
            "2026-12-17 00:00:00",
            "2026-12-17T02:00+02:00",
            "'2026-12-17T00:00'",
            "'2026-12-17T00:00:00Z'",
        ] {
            let source = source(&format!("since = {since}"));
            assert_eq!(
                source["since"],
                json!(WallMs::parse("2026-12-17T00:00:00Z")),
                "{since}"
            );
        }

        let error = read(&format!("{SOURCE}since = '30d'"), "").unwrap_err();
        assert!(
            error.starts_with("site.toml:5: source a: since: expected a date"),
            "{error}"
        );
    }

    #[test]
    fn error_names_the_line_and_the_field_but_no_value() {
        let policy = "[sink.a.attention]\nescalate_seconds = 1";
        for (lines, expected) in [
            ("", "1: sink a: url is missing"),
            ("url = 731973", "4: sink a: url must be a string"),
            (
                "url = 'u'\nwhole = '731973'",
                "5: sink a: whole must be true or false",
            ),
            (
                "url = 'u'\npreset = { file = 'value' }",
                "5: sink a: preset must be one of",
            ),
            (
                "url = 'u'\nulr = { file = 'value' }",
                "5: sink a: ulr is not a known field",
            ),
            (
                "url = 'u'\nreplace = true",
                "5: sink a: replace is not a known field",
            ),
            (
                "url = { file = 'absent' }",
                "4: sink a: url: absent: No such file",
            ),
            (
                "url = { file = 'https://a/731973' }",
                "4: sink a: url: the file cannot be read",
            ),
            (
                "url = { env = 'ABSENT' }",
                "4: sink a: url: the variable ABSENT is not set",
            ),
            (
                "url = { env = 'whsec_731973' }",
                "4: sink a: url: the variable is not set",
            ),
            (
                "url = { path = '731973' }",
                "4: sink a: url: expected { file",
            ),
            (
                "secrets = ['731973']",
                "4: sink a: secrets: this is a credential",
            ),
            (
                "headers = ['A: 731973']",
                "4: sink a: headers: this is a credential",
            ),
            (
                "proxy = 'http://a:731973@b'",
                "4: sink a: proxy: this is a credential",
            ),
            (
                "preset = 'slack'\nurl = '731973'",
                "5: sink a: url: this is a credential",
            ),
            (
                &format!("preset = 'pagerduty'\n{policy}\nrecipients.primary = '731973'"),
                "7: sink a: attention.recipients.primary: this is a credential",
            ),
            (
                &format!("url = 'u'\n{policy}\nrecipients.primary = +731973"),
                "7: sink a: attention.recipients.primary must be a string",
            ),
            (
                &format!("{policy}\nrecipients = {{ file = 'value' }}"),
                "6: sink a: attention.recipients: give each recipient",
            ),
            (
                "url = 'u'\n[subscription.b]",
                "5: subscription b: token is missing",
            ),
            (
                "url = 'u'\n[subscription.b]\nfor = '731973'",
                "6: subscription b: for is not a known",
            ),
        ] {
            let error = read(&format!("{SINK}{lines}"), "731973").unwrap_err();
            let is_expected = error.starts_with(&format!("site.toml:{expected}"));
            assert!(is_expected && !error.contains("731973"), "{lines}: {error}");
        }
    }

    #[test]
    fn every_secret_that_is_not_filled_in_is_reported() {
        let text =
            format!("{SINK}url = {{ file = 'value' }}\n{SOURCE}secret = {{ env = 'VALUE' }}");
        let expected = "site.toml:4: sink a: url: value is empty; fill it in\n\
                        site.toml:9: source a: secret: the variable VALUE is empty; fill it in";
        assert_eq!(read(&text, "\n").unwrap_err(), expected);
    }

    #[test]
    fn size_of_a_referenced_file_is_limited() {
        let text = format!("{SINK}url = {{ file = 'value' }}");
        let largest = "a".repeat(usize::try_from(REFERENCED_BYTES_MAX).unwrap());
        assert!(read(&text, &largest).is_ok());
        assert!(
            read(&text, &(largest + "a"))
                .unwrap_err()
                .contains("exceeds the limit")
        );
    }
}
