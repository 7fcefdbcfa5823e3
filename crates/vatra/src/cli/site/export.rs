//! `vatra site export`: writes the site's entries as a site file.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use vatra_api_types::ExportedEntry;
use vatra_api_types::routes::ExportSite;

use super::{NO_QUORUM, explain_missing_route, pause, with_remedy};
use crate::cli::api::Api;
use crate::cli::exit::Exit;
use crate::cli::print::{self, Printer};

const HEADER: &str = "\
# The sinks, sources and subscriptions of a Vatra site. Put each secret into the file that is named here, keep those
# files out of version control, and check them with `vatra site diff`.";

/// The member of a pager's settings in which the node names the recipients that it has left out.
const DEPARTED: &str = "departed_recipients";

pub(super) fn run(api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let export = api.call(ExportSite {}).map_err(explain_missing_route)?;
    if out.is_json() {
        out.json(&export)?;
    } else {
        out.raw(render(&export.items).as_bytes())?;
    }

    let mut exit = Exit::Success;
    if !export.has_quorum {
        print::warning(NO_QUORUM);
        exit = Exit::Partial;
    }
    for entry in &export.items {
        if let Some(problem) = &entry.problem {
            let (kind, name, reason) = (entry.kind, &entry.name, with_remedy(problem));
            print::warning(&format!("{kind} {name} was not exported: {reason}"));
            exit = Exit::Partial;
        }
        for omission in omissions(entry) {
            let (kind, name) = (entry.kind, &entry.name);
            print::warning(&print::sanitize(&format!("{kind} {name}: {omission}")));
            exit = Exit::Partial;
        }
    }
    Ok(exit)
}

/// Describes each recipient of `entry` that a site file cannot have.
fn omissions(entry: &ExportedEntry) -> Vec<String> {
    let departed = entry.settings.get(DEPARTED).and_then(Value::as_array);
    let names = departed.into_iter().flatten().filter_map(Value::as_str);
    names
        .map(|name| format!("recipient {name} is left out, because it is not an active contact"))
        .collect()
}

fn render(entries: &[ExportedEntry]) -> String {
    let mut writer = Writer {
        lines: vec![HEADER.to_owned()],
        secret_files: BTreeSet::new(),
    };

    for entry in entries {
        let ExportedEntry { kind, name, .. } = entry;
        writer.lines.push(String::new());
        if let Some(problem) = &entry.problem {
            writer.comment(&format!(
                "{kind} {name} was not exported: {}",
                problem.detail
            ));
            continue;
        }

        if let Some(pause) = pause(entry.paused.as_deref(), entry.needs_approval) {
            writer.comment(&pause);
        }
        for omission in omissions(entry) {
            writer.comment(&omission);
        }

        let mut settings = entry.settings.clone();
        settings.remove(DEPARTED);
        writer.table(&format!("{kind}.{}", key(name)), name, &settings);
    }

    writer.lines.join("\n") + "\n"
}

struct Writer {
    lines: Vec<String>,
    /// The names of the files that stand for secrets so far.
    secret_files: BTreeSet<String>,
}

impl Writer {
    fn comment(&mut self, text: &str) {
        let line = print::escape(text).replace('\n', " ");
        self.lines.push(format!("# {line}"));
    }

    /// Writes a table and those within it. The files of its secrets are named after `stem`.
    fn table(&mut self, header: &str, stem: &str, fields: &Map<String, Value>) {
        self.lines.push(format!("[{header}]"));

        // TOML requires the values of a table before the tables within it.
        let mut fields = Vec::from_iter(fields);
        fields.sort_by_key(|(name, value)| (value.is_object(), *name != "kind"));

        for (name, value) in fields {
            let stem = format!("{stem}.{name}");
            let text = match value {
                Value::Object(inner) => {
                    self.lines.push(String::new());
                    self.table(&format!("{header}.{}", key(name)), &stem, inner);
                    continue;
                }
                Value::Null => format!("{{ file = {} }}", quoted(&self.secret_file(&stem))),
                value => literal(value),
            };
            self.lines.push(format!("{} = {text}", key(name)));
        }
    }

    /// Returns a path that no other secret has, even on a file system that ignores case.
    fn secret_file(&mut self, stem: &str) -> String {
        let is_plain = |c: char| c.is_alphanumeric() || "._".contains(c);
        let stem = stem.to_lowercase().replace(|c| !is_plain(c), "-");

        let mut name = stem.clone();
        let mut number = 1;
        while !self.secret_files.insert(name.clone()) {
            number += 1;
            name = format!("{stem}-{number}");
        }
        format!("secrets/{name}")
    }
}

fn literal(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(literal)).join(", "))
        }
        other => other.to_string(),
    }
}

fn key(name: &str) -> String {
    let is_bare = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if !name.is_empty() && name.chars().all(is_bare) {
        name.to_owned()
    } else {
        quoted(name)
    }
}

/// Returns `text` as a TOML string on one line. Unlike the library's, it is also safe to print in a terminal.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        let text = character.to_string();
        if matches!(character, '"' | '\\') {
            quoted.extend(['\\', character]);
        } else if character.is_control() || print::escape(&text) != text {
            quoted += &format!("\\U{:08X}", u32::from(character));
        } else {
            quoted.push(character);
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vatra_api_types::Problem;

    use super::*;

    #[test]
    fn any_name_is_exported_as_text_and_gets_a_file_of_its_own() {
        let odd = "a\"\\\n\u{1b}\u{202e}]";
        let recipients = json!({"Олена К.": null, "a/b": null, "A b": null});
        let entries = json!([
            {"kind": "sink", "name": "soar.eu", "needs_approval": false, "paused": format!("by\n{odd}"), "settings": {
                "attention": {"recipients": recipients}, "filter": [odd], "url": null,
            }},
            {"kind": "sink", "name": "red", "needs_approval": false, "settings": {}, "problem": Problem::forbidden("no")},
            {"kind": "source", "name": "list", "needs_approval": false, "settings": {"columns": {odd: "ip"}}},
        ]);
        let text = render(&serde_json::from_value::<Vec<ExportedEntry>>(entries).unwrap());
        assert_eq!(print::escape(&text), text);
        assert!(text.contains("# sink red was not exported: no\n"), "{text}");

        let file = |name: &str| json!({"file": format!("secrets/soar.eu.{name}")});
        let recipients = json!({
            "A b": file("attention.recipients.a-b"),
            "a/b": file("attention.recipients.a-b-2"),
            "Олена К.": file("attention.recipients.олена-к."),
        });
        let expected = json!({
            "sink": {"soar.eu": {"attention": {"recipients": recipients}, "filter": [odd], "url": file("url")}},
            "source": {"list": {"columns": {odd: "ip"}}},
        });
        assert_eq!(json!(text.parse::<toml::Table>().unwrap()), expected);
    }
}
