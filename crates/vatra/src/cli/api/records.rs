//! Resolution of record ID prefixes and reference codes to full IDs.

use anyhow::{Context, bail};
use serde_json::{Map, Value};
use vatra_api_types::routes::{ListAlerts, ListContacts, ReadErasure};
use vatra_api_types::{Filters, ListParameters, PageLimit};
use vatra_client::Error;
use vatra_protocol::{RecordId, RecordPrefix};

use super::Api;
use crate::cli::{print, tlp};

/// Maximum number of candidates listed for an ambiguous prefix.
const CANDIDATES_MAX: usize = 5;
/// Maximum length of a candidate's title or name, in characters.
const TITLE_CHARS_MAX: usize = 60;

impl Api {
    /// Resolves an ID prefix to an alert ID, searching the operational and exercise realms.
    pub(crate) fn alert_id(&self, prefix: RecordPrefix) -> anyhow::Result<RecordId> {
        if let Some(id) = prefix.full_id() {
            return Ok(id);
        }

        only_match("alert", prefix, &self.matching_alerts(prefix)?)
    }

    /// Resolves an ID prefix to a contact ID, including expired and removed contacts.
    pub(crate) fn contact_id(&self, prefix: RecordPrefix) -> anyhow::Result<RecordId> {
        if let Some(id) = prefix.full_id() {
            return Ok(id);
        }

        only_match("contact", prefix, &self.matching_contacts(prefix)?)
    }

    /// Resolves an ID prefix to the ID of an alert, a contact or an erased record. Requires the operator role.
    pub(crate) fn record_id(&self, prefix: RecordPrefix) -> anyhow::Result<RecordId> {
        if let Some(id) = prefix.full_id() {
            return Ok(id);
        }

        let mut candidates = self.matching_alerts(prefix)?;
        candidates.extend(self.matching_contacts(prefix)?);

        // An erased record counts too, so that repeating an erasure cannot hit another record with the same prefix.
        match self.call(ReadErasure { id: prefix }) {
            Ok(erasure) if candidates.iter().any(|(id, _)| *id == erasure.id) => {}
            Ok(erasure) => candidates.push((erasure.id, "(erased)".to_owned())),
            Err(Error::Rejected(problem)) if problem.status == 404 => {}
            Err(error) => return Err(error.into()),
        }

        only_match("record", prefix, &candidates)
    }

    /// Replaces the prefixes and reference codes in `supersedes` and `related` of a draft or patch with full IDs.
    pub(crate) fn resolve_linked_alerts(
        &self,
        fields: &mut Map<String, Value>,
    ) -> anyhow::Result<()> {
        for name in ["supersedes", "related"] {
            if let Some(value) = fields.get_mut(name) {
                self.resolve_alerts(value, false)
                    .with_context(|| format!("invalid {name}"))?;
            }
        }

        Ok(())
    }

    /// Resolves the alerts in a list, or in the lists `add` and `remove`. Invalid values are left to the validation.
    fn resolve_alerts(&self, value: &mut Value, is_removal: bool) -> anyhow::Result<()> {
        match value {
            Value::String(text) => {
                if let Ok(prefix) = text.parse() {
                    *text = self.linked_id(prefix, is_removal)?.to_string();
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.resolve_alerts(item, is_removal)?;
                }
            }
            Value::Object(lists) => {
                for (name, list) in lists {
                    self.resolve_alerts(list, name == "remove")?;
                }
            }
            _ => {}
        }

        Ok(())
    }

    fn linked_id(&self, prefix: RecordPrefix, is_removal: bool) -> anyhow::Result<RecordId> {
        let result = self.alert_id(prefix);

        // A link outlives the erasure of the alert that it names.
        if result.is_err()
            && is_removal
            && let Ok(erasure) = self.call(ReadErasure { id: prefix })
        {
            return Ok(erasure.id);
        }
        result
    }

    /// Replaces `text` with a contact's full ID if it is the prefix or reference code of one.
    pub(crate) fn resolve_contact_or_name(&self, text: &mut String) -> anyhow::Result<()> {
        let Ok(prefix) = text.parse() else {
            return Ok(());
        };

        // A name such as Anna-Mari has the form of a reference code.
        let candidates = self.matching_contacts(prefix)?;
        if !candidates.is_empty() {
            *text = only_match("contact", prefix, &candidates)?.to_string();
        }

        Ok(())
    }

    /// Returns the IDs and titles of the alerts that match `prefix`.
    fn matching_alerts(&self, prefix: RecordPrefix) -> anyhow::Result<Vec<(RecordId, String)>> {
        let filters = || Filters::default().with("realm", "ops,exercise");
        let query = search(prefix, filters());
        let mut page = self.call(ListAlerts { query })?;

        // Desk notes are listed only if the filter names their kind.
        if page.items.is_empty() {
            let query = search(prefix, filters().with("kind", "note"));
            page = self.call(ListAlerts { query })?;
        }

        let candidates = page
            .items
            .iter()
            .map(|item| (item.alert.id, tlp::alert_title(&item.alert)));
        Ok(candidates.collect())
    }

    /// Returns the IDs and names of the contacts that match `prefix`.
    fn matching_contacts(&self, prefix: RecordPrefix) -> anyhow::Result<Vec<(RecordId, String)>> {
        let query = search(
            prefix,
            Filters::default().with("status", "active,expired,left"),
        );
        let page = self.call(ListContacts { query })?;
        let candidates = page
            .items
            .iter()
            .map(|contact| (contact.id, tlp::contact_name(contact)));
        Ok(candidates.collect())
    }
}

fn search(prefix: RecordPrefix, filters: Filters) -> ListParameters {
    ListParameters {
        id: Some(prefix),
        limit: Some(PageLimit(CANDIDATES_MAX)),
        filters,
        ..ListParameters::default()
    }
}

/// Returns the ID of the only candidate. If there are several, the error lists their IDs and titles.
pub(crate) fn only_match(
    kind: &str,
    prefix: RecordPrefix,
    candidates: &[(RecordId, String)],
) -> anyhow::Result<RecordId> {
    match candidates {
        [] => bail!("no {kind} matches ID {prefix} on this node"),
        [(id, _)] => Ok(*id),
        _ => {
            let lines = candidates.iter().map(|(id, title)| {
                format!("\n  {id}  {}", print::truncate(title, TITLE_CHARS_MAX))
            });
            bail!(
                "ID {prefix} is ambiguous; use the full ID of one of these {kind}s:{}",
                String::from_iter(lines)
            )
        }
    }
}
