//! Resolution of record ID prefixes to full IDs.

use anyhow::{bail, ensure};
use serde_json::Value;
use vatra_model::{RecordId, RecordPrefix};

use super::{Api, query};
use crate::cli::print;
use crate::cli::status::text;
use crate::cli::tlp::labelled;

/// Maximum number of candidates listed for an ambiguous prefix.
const CANDIDATES_MAX: usize = 5;
/// Maximum length of a candidate's title or name, in characters.
const TITLE_CHARS_MAX: usize = 60;

impl Api {
    /// Resolves an ID prefix to an alert ID, searching the operational and exercise realms.
    pub(crate) fn alert_id(&self, id: RecordPrefix) -> anyhow::Result<RecordId> {
        self.record_id("alert", ("realm", "ops,exercise"), id)
    }

    /// Resolves an ID prefix to a contact ID, including expired and removed contacts.
    pub(crate) fn contact_id(&self, id: RecordPrefix) -> anyhow::Result<RecordId> {
        self.record_id("contact", ("status", "active,expired,left"), id)
    }

    fn record_id(&self, kind: &str, (filter, any): (&str, &str), id: RecordPrefix) -> anyhow::Result<RecordId> {
        if let Some(id) = id.full_id() {
            return Ok(id);
        }
        let parameters = query(&[
            ("id", Some(id.to_string())),
            (filter, Some(any.to_owned())),
            ("limit", Some(CANDIDATES_MAX.to_string())),
        ]);
        let page = self.get(&format!("/api/v1/{kind}s{parameters}"))?;
        let candidates = page["items"].as_array().map_or(&[][..], Vec::as_slice);
        let Some(first) = candidates.first() else { bail!("no {kind} matches ID {id} on this node") };
        ensure!(
            candidates.len() == 1,
            "ID {id} is ambiguous; use the full ID of one of these {kind}s:{}",
            format_candidates(candidates)
        );
        text(first, "id").parse().map_err(|_| self.unexpected("record has no valid ID".to_owned()).into())
    }
}

/// Formats one line per record, with its ID and its title or name.
fn format_candidates(records: &[Value]) -> String {
    let line = |record: &Value| {
        let name = ["title", "name"].into_iter().find_map(|field| record[field].as_str()).unwrap_or_default();
        format!("\n  {}  {}", text(record, "id"), print::truncate(&labelled(record, name), TITLE_CHARS_MAX))
    };
    records.iter().map(line).collect()
}
