//! Recognition of the events that MISP or IntelMQ has pulled from a feed of the importing federation
//! (docs/design/outputs.md).

use serde_json::value::RawValue;

use super::entries::Event;
use super::intelmq::Record;
use crate::import::ImportDefaults;
use crate::import::json::{Fields, parse_object};
use crate::origin::{self, Origin};

/// Length of the text that the UUIDs of all exported objects of one alert start with: six bytes and a hyphen.
const UUID_PREFIX_CHARS: usize = 13;

/// Returns whether `event` is a copy of an alert of the importing federation.
pub(super) fn is_own(event: &Event<'_>, defaults: &ImportDefaults) -> bool {
    let tags = event.tags().classification;
    let importing = defaults.federation.as_deref();
    let has_mark = tags.iter().any(|tag| Origin::from_mark(tag).is_some());
    let is_own_report = |report: &Fields<'_>| {
        let name = report.text("name").unwrap_or_default();
        Origin::from_report_name(&name).is_some_and(|origin| origin.is_in(importing))
    };

    origin::is_own(&tags, importing)
        || event
            .fields
            .objects("EventReport")
            .iter()
            .any(is_own_report)
        || (!has_mark && is_exported_selection(event))
        || has_only_own_records(event, importing)
}

/// Returns whether IntelMQ has filled `event` with nothing but values of the `importing` federation.
fn has_only_own_records(event: &Event<'_>, importing: Option<&str>) -> bool {
    let is_own_record = |object: &&RawValue| {
        let record = parse_object(object).and_then(|object| Record::read(&object));
        record.is_some_and(|record| record.is_own(importing))
    };

    event.attributes.is_empty()
        && !event.objects.is_empty()
        && event.objects.iter().all(is_own_record)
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
