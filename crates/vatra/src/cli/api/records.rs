//! Resolution of record ID prefixes to full IDs.

use anyhow::bail;
use vatra_api_types::routes::{ListAlerts, ListContacts};
use vatra_api_types::{Filters, ListParameters, PageLimit};
use vatra_model::{RecordId, RecordPrefix};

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

        let page = self.call(ListAlerts {
            query: search(prefix, Filters::default().with("realm", "ops,exercise")),
        })?;
        let candidates = page
            .items
            .iter()
            .map(|item| (item.alert.id, tlp::alert_title(&item.alert)));
        only_match("alert", prefix, &Vec::from_iter(candidates))
    }

    /// Resolves an ID prefix to a contact ID, including expired and removed contacts.
    pub(crate) fn contact_id(&self, prefix: RecordPrefix) -> anyhow::Result<RecordId> {
        if let Some(id) = prefix.full_id() {
            return Ok(id);
        }

        let query = search(
            prefix,
            Filters::default().with("status", "active,expired,left"),
        );
        let page = self.call(ListContacts { query })?;
        let candidates = page
            .items
            .iter()
            .map(|contact| (contact.id, tlp::contact_name(contact)));
        only_match("contact", prefix, &Vec::from_iter(candidates))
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
fn only_match(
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
