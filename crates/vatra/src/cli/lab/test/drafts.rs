//! The alerts that the test publishes. Each has a title of its own, and so has each edit.

use std::path::Path;

use anyhow::Context;
use serde_json::{Map, Value, json};
use vatra_schema::draft::AlertDraft;

use crate::cli::input;

/// Whether an alert is sealed. One whose label requires an audience is always sealed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sealing {
    Open,
    Sealed,
}

/// A source of drafts that match the service's filter.
pub(super) struct Drafts {
    fields: Map<String, Value>,
    /// Number of titles so far.
    count: usize,
}

impl Drafts {
    /// Takes the fields in the file at `path`, and defaults for the others. Fails if they make no valid alert.
    pub(super) fn new(path: Option<&Path>) -> anyhow::Result<Drafts> {
        let mut fields: Map<String, Value> = serde_json::from_value(json!({
            "kind": "threat", "title": "Lab test", "severity": "severe", "sectors": ["energy"], "tlp": "green",
        }))?;
        fields.extend(input::read_object(path).context("--alert")?);

        let drafts = Drafts { fields, count: 0 };
        for sealing in [Sealing::Open, Sealing::Sealed] {
            drafts.draft(sealing).context("--alert")?;
        }
        Ok(drafts)
    }

    /// Returns a new alert, and its idempotency key.
    pub(super) fn next_alert(&mut self, sealing: Sealing) -> anyhow::Result<(AlertDraft, String)> {
        self.count += 1;
        Ok((self.draft(sealing)?, format!("lab-test-{}", self.count)))
    }

    /// Returns a title that no alert has had.
    pub(super) fn next_title(&mut self) -> Value {
        self.count += 1;
        self.numbered(&self.fields["title"], ' ')
    }

    fn draft(&self, sealing: Sealing) -> anyhow::Result<AlertDraft> {
        let mut fields = self.fields.clone();
        for (name, separator) in [("title", ' '), ("external_id", '-')] {
            if let Some(value) = fields.get_mut(name) {
                *value = self.numbered(value, separator);
            }
        }

        // The file may name members that the lab does not have.
        fields.remove("audience");
        let needs_audience = !matches!(fields["tlp"].as_str(), Some("clear" | "green"));
        if sealing == Sealing::Sealed || needs_audience {
            fields.insert("audience".to_owned(), json!(["LT", "UA"]));
        }

        Ok(input::parse_draft(fields, AlertDraft::from_json)?)
    }

    /// Appends the current number to a text. It has a fixed width, so the first draft is as long as any other.
    fn numbered(&self, value: &Value, separator: char) -> Value {
        match value {
            Value::String(text) => format!("{text}{separator}{:03}", self.count).into(),
            invalid => invalid.clone(),
        }
    }
}
