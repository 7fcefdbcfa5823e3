//! A subscriber's copy of the alerts, and how it differs from the node's list.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Context, bail, ensure};
use serde::Serialize;
use serde_json::{Map, Value};
use vatra_protocol::RecordId;

use crate::cli::print;

/// The field of a list that differs between the nodes of a site.
const LOCAL_FIELD: &str = "received_at";
/// Maximum length of a value in a message, in characters.
const VALUE_CHARS_MAX: usize = 60;

/// The alerts that a node lists, as JSON objects.
pub(super) type List = BTreeMap<RecordId, Value>;

/// The alerts that a subscriber holds.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Replica {
    alerts: BTreeMap<RecordId, Map<String, Value>>,
    /// The alerts that it holds more than once.
    repeated: BTreeSet<RecordId>,
}

/// One alert that is wrong in a copy.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Difference {
    pub(super) alert: RecordId,
    /// The title in the list, or else in the copy.
    title: Value,
    #[serde(flatten)]
    pub(super) kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Kind {
    Repeated,
    Missing,
    Extra,
    Different {
        field: String,
        held: Value,
        listed: Value,
    },
}

impl Replica {
    /// Parses the output of a dump command, which is a sequence of objects or of arrays of them.
    pub(super) fn parse(text: &str) -> anyhow::Result<Replica> {
        let mut copy = Replica::default();
        for value in serde_json::Deserializer::from_str(text).into_iter() {
            match value.context("invalid JSON")? {
                Value::Array(alerts) => alerts.into_iter().try_for_each(|it| copy.add(it))?,
                alert => copy.add(alert)?,
            }
        }

        Ok(copy)
    }

    pub(super) fn add(&mut self, alert: Value) -> anyhow::Result<()> {
        let Value::Object(fields) = alert else {
            bail!("expected an object for each alert, found {}", show(&alert));
        };

        let id = fields.get("id").unwrap_or(&Value::Null);
        let Some(Ok(id)) = id.as_str().map(str::parse::<RecordId>) else {
            bail!("expected an alert's whole ID in `id`, found {}", show(id));
        };
        ensure!(fields.contains_key("title"), "alert {id} has no `title`");

        if self.alerts.insert(id, fields).is_some() {
            self.repeated.insert(id);
        }
        Ok(())
    }

    /// Returns at most one difference for each alert. Only the fields that the copy has are compared.
    pub(super) fn differences(&self, list: &List) -> Vec<Difference> {
        let ids = BTreeSet::from_iter(list.keys().chain(self.alerts.keys()));

        let mut differences = Vec::new();
        for &alert in ids {
            let (title, kind) = match (self.alerts.get(&alert), list.get(&alert)) {
                (Some(held), _) if self.repeated.contains(&alert) => {
                    (&held["title"], Some(Kind::Repeated))
                }
                (Some(held), Some(listed)) => (&listed["title"], different_field(held, listed)),
                (Some(held), None) => (&held["title"], Some(Kind::Extra)),
                (None, listed) => (
                    &listed.unwrap_or(&Value::Null)["title"],
                    Some(Kind::Missing),
                ),
            };

            differences.extend(kind.map(|kind| Difference {
                alert,
                title: title.clone(),
                kind,
            }));
        }

        differences
    }
}

/// Returns the first field that differs, starting with the title. A field that the list omits equals `null`.
fn different_field(held: &Map<String, Value>, listed: &Value) -> Option<Kind> {
    let mut names = ["title"].into_iter().chain(held.keys().map(String::as_str));
    let field = names.find(|&name| name != LOCAL_FIELD && held[name] != listed[name])?;

    Some(Kind::Different {
        field: field.to_owned(),
        held: held[field].clone(),
        listed: listed[field].clone(),
    })
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.alert.to_string();
        let alert = format!("{id:.8} ({})", show(&self.title));

        match &self.kind {
            Kind::Repeated => write!(f, "holds {alert} more than once"),
            Kind::Missing => write!(f, "lacks {alert}, which the node lists"),
            Kind::Extra => write!(f, "still holds {alert}, which the node does not list"),
            Kind::Different {
                field,
                held,
                listed,
            } => write!(
                f,
                "holds {id:.8} with `{field}` {}, but the node has {}",
                show(held),
                show(listed)
            ),
        }
    }
}

fn show(value: &Value) -> String {
    print::truncate(&value.to_string(), VALUE_CHARS_MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ID: &str = "57aad73414553069771070ea5ae4262f";

    fn problems(dump: &str) -> Vec<String> {
        let listed = json!({"id": ID, "title": "Outage", "severity": "severe", "received_at": 1});
        let list = List::from([(ID.parse().unwrap(), listed)]);

        match Replica::parse(&dump.replace("ID", ID)) {
            Ok(copy) => Vec::from_iter(copy.differences(&list).iter().map(ToString::to_string)),
            Err(error) => vec![error.to_string()],
        }
    }

    #[test]
    fn dump_may_have_any_layout_and_any_of_the_fields() {
        for dump in [
            "{\"id\":\"ID\",\"title\":\"Outage\"}\r\n\r\n",
            "[{\n \"id\": \"ID\",\n \"title\": \"Outage\", \"severity\": \"severe\"\n}]",
            r#"{"id":"ID","title":"Outage","expires":null,"received_at":2}"#,
        ] {
            assert_eq!(problems(dump), [""; 0], "{dump}");
        }
    }

    #[test]
    fn each_fault_of_a_dump_is_named() {
        let right = r#"{"id":"ID","title":"Outage"}"#;
        let other = right.replace("ID", &"f".repeat(32));

        for (dump, problem) in [
            ("", r#"lacks 57aad734 ("Outage"), which"#),
            (&right.repeat(2), "more than once"),
            (&format!("{right}{other}"), "still holds ffffffff"),
            (
                r#"{"id":"ID","title":"Outage","severity":"minor"}"#,
                r#"`severity` "minor", but the node has "severe""#,
            ),
            (r#"{"id":"ID"}"#, "has no `title`"),
            (r#"{"id":"57aad734","title":"Outage"}"#, "whole ID"),
            ("[1]", "expected an object"),
            ("ID Outage", "invalid JSON"),
        ] {
            let found = problems(dump);
            assert!(found.len() == 1 && found[0].contains(problem), "{found:?}");
        }
    }
}
