//! Recognition of the events that MISP has pulled from a feed of the importing federation (ADR 0083).
//!
//! Such an event is either a *copy* that MISP created from the feed, or the *original* of an imported alert, into which
//! MISP has merged the export. A copy is skipped. An original may still change, so it is imported without what the
//! export added, and only to update an existing alert.

use serde_json::value::RawValue;

use crate::import::ImportDefaults;
use crate::import::json::{Fields, parse_object};
use crate::import::misp::entries::Event;
use crate::origin::{self, Origin};

/// Length of the text that the UUIDs of all exported objects of one alert start with: six bytes and a hyphen.
const UUID_PREFIX_CHARS: usize = 13;
/// Prefixes that an export adds to the title of an alert that has ended.
const STATUS_PREFIXES: [&str; 4] = ["EXPIRED: ", "RESOLVED: ", "CANCELLED: ", "SUPERSEDED: "];

/// Removes what the importing federation added to `event`. Returns `None` if the event is a copy.
pub(super) fn without_own_content<'a>(
    mut event: Event<'a>,
    defaults: &ImportDefaults,
) -> Option<Event<'a>> {
    let tags = event.tags().classification;
    let importing = defaults.federation.as_deref();
    let origins = Vec::from_iter(tags.iter().filter_map(|tag| Origin::from_mark(tag)));
    if origins.is_empty() && is_exported_selection(&event) {
        return None;
    }
    if !origin::is_own(&tags, importing) {
        return Some(event);
    }

    let own = Vec::from_iter(origins.into_iter().filter(|origin| origin.is_in(importing)));

    // MISP never changes the creator of an event.
    let creator = event.fields.object("Orgc").text("uuid").unwrap_or_default();
    if own
        .iter()
        .any(|origin| origin.organisation_uuid().eq_ignore_ascii_case(&creator))
    {
        return None;
    }

    let reports = event.fields.objects("EventReport");
    let prefixes = reports
        .iter()
        .filter(|report| is_own_report(report, defaults))
        .filter_map(uuid_prefix);
    let prefixes = std::collections::BTreeSet::from_iter(prefixes);
    let total = event.attributes.len();
    event
        .attributes
        .retain(|attribute| !prefix_of(attribute).is_some_and(|prefix| prefixes.contains(&prefix)));

    // MISP may attribute a copy to a local organisation of the same name.
    if total > 0 && event.attributes.is_empty() && event.objects.is_empty() {
        return None;
    }

    Some(Event {
        is_returned: true,
        own_marks: own.into_iter().map(Origin::mark).collect(),
        ..event
    })
}

/// Returns whether an event report holds the text of an alert of the importing federation.
pub(super) fn is_own_report(report: &Fields<'_>, defaults: &ImportDefaults) -> bool {
    let name = report.text("name").unwrap_or_default();
    Origin::from_report_name(&name)
        .is_some_and(|origin| origin.is_in(defaults.federation.as_deref()))
}

/// Returns a title without the status that an export added.
pub(super) fn without_status(title: &str) -> &str {
    STATUS_PREFIXES
        .iter()
        .find_map(|prefix| title.strip_prefix(prefix))
        .unwrap_or(title)
}

/// Returns whether the results of an attribute search, which may lack the event's tags, all come from an export.
///
/// Random (version 4) UUIDs do not otherwise share their first six bytes.
fn is_exported_selection(event: &Event<'_>) -> bool {
    if !event.is_selection {
        return false;
    }
    let Some(prefix) = uuid_prefix(&event.fields) else {
        return false;
    };

    let is_exported = |attribute: &&RawValue| prefix_of(attribute).as_ref() == Some(&prefix);
    event.objects.is_empty() && event.attributes.iter().all(is_exported)
}

fn prefix_of(attribute: &RawValue) -> Option<String> {
    uuid_prefix(&parse_object(attribute)?)
}

fn uuid_prefix(part: &Fields<'_>) -> Option<String> {
    let uuid = part.text("uuid")?;
    let (prefix, rest) = uuid.split_at_checked(UUID_PREFIX_CHARS)?;
    rest.starts_with("-4").then(|| prefix.to_ascii_lowercase())
}
