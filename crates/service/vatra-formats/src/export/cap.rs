//! Export as Common Alerting Protocol 1.2 (OASIS Standard) messages, and the Atom feed (RFC 4287) that lists them.

mod identity;

use std::collections::BTreeSet;

use vatra_protocol::WallMs;
use vatra_schema::alert_text::AlertText;
use vatra_schema::area::Area;
use vatra_schema::enums::{Action, AlertStatus, Handling, Tlp};
use vatra_schema::foreign::named_uuid;
use vatra_schema::view::AlertView;

use self::identity::Identity;
pub use self::identity::{Cause, NodeSender, Step};
use super::{
    Publication, Publisher, classification, encode_uri, sector_names, timestamp_prefix, tlp_label,
};
use crate::import::cap::{CATEGORIES, CATEGORY_PREFIX};

const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";

fn escape_xml(text: &str) -> String {
    // XML 1.0 cannot represent these characters, even as character references.
    let text = text.replace(
        |c: char| matches!(c, '\u{fffe}' | '\u{ffff}') || (c < ' ' && !"\t\n\r".contains(c)),
        "\u{fffd}",
    );
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

/// Writes one `<name>` element for each of `texts`.
fn elements<T: AsRef<str>>(name: &str, texts: impl IntoIterator<Item = T>) -> String {
    texts
        .into_iter()
        .map(|text| format!("<{name}>{}</{name}>\n", escape_xml(text.as_ref())))
        .collect()
}

/// Writes one `<valueName>`/`<value>` pair, wrapped in `element`, for each of `values`.
fn pairs<T: AsRef<str>>(element: &str, name: &str, values: impl IntoIterator<Item = T>) -> String {
    let name = escape_xml(name);
    let pair = |value: T| {
        format!(
            "<{element}><valueName>{name}</valueName><value>{}</value></{element}>\n",
            escape_xml(value.as_ref())
        )
    };
    values.into_iter().map(pair).collect()
}

/// Formats a timestamp as CAP 1.2 section 3.3.2 requires: whole seconds, with UTC written as `-00:00`.
fn time(at: WallMs) -> String {
    timestamp_prefix(19, at) + "-00:00"
}

fn capitalize(word: Option<&str>) -> [String; 1] {
    let (first, rest) = word.unwrap_or("unknown").split_at(1);
    [first.to_uppercase() + rest]
}

/// Returns the CAP message for the latest revision of an alert.
pub fn message(publication: Publication<'_>) -> String {
    let alert = publication.alert;
    let identity = Identity::of(publication);
    let earlier = Vec::from_iter(Identity::earlier(publication).iter().map(reference));
    let kind = match alert.status {
        AlertStatus::Cancelled | AlertStatus::Superseded => "Cancel",
        _ if earlier.is_empty() => "Alert",
        _ => "Update",
    };

    let status = if alert.exercise.is_some() {
        "Exercise"
    } else {
        "Actual"
    };

    let restriction = restriction(alert);
    let scope = if restriction.is_some() {
        "Restricted"
    } else {
        "Public"
    };

    let references = if earlier.is_empty() {
        None
    } else {
        Some(earlier.join(" "))
    };
    let handling = alert.handling.iter().map(|handling| handling.as_str());

    let mut parts = vec![
        elements("identifier", [&identity.identifier]),
        elements("sender", [identity.sender]),
        elements("sent", [time(identity.sent)]),
        elements("status", [status]),
        elements("msgType", [kind]),
        elements("source", [alert.owner.as_str()]),
        elements("scope", [scope]),
        elements("restriction", restriction),
        elements("code", handling),
        elements("code", [publication.origin().mark()]),
        elements("note", alert.timeline.last().map(|entry| &entry.text)),
        elements("references", references),
        elements("incidents", [&alert.code]),
        info(publication, alert.text()),
    ];

    // A warning system would broadcast an outdated translation beside the corrected original.
    for text in alert.translated_texts().filter(|text| !text.is_outdated) {
        parts.push(info(publication, text));
    }

    format!(
        "{DECLARATION}<alert xmlns=\"urn:oasis:names:tc:emergency:cap:1.2\">\n{}</alert>\n",
        parts.concat()
    )
}

/// Returns `sender,identifier,sent`.
fn reference(message: &Identity<'_>) -> String {
    format!(
        "{},{},{}",
        message.sender,
        message.identifier,
        time(message.sent)
    )
}

/// Describes who may read the alert. Returns `None` if it is public.
fn restriction(alert: &AlertView) -> Option<String> {
    let label = tlp_label(alert.tlp);
    match &alert.audience {
        Some(audience) => Some(format!("{label}, only for {audience}")),
        None if alert.tlp > Tlp::Clear => Some(label),
        None => None,
    }
}

/// Writes the `<info>` block for one language.
fn info(publication: Publication<'_>, text: AlertText<'_>) -> String {
    let Publication {
        alert,
        history,
        publisher,
    } = publication;
    let [kind] = capitalize(Some(alert.kind.as_str()));
    let event = text.event.or(alert.event.as_deref()).unwrap_or(&kind);
    let translation = text.lang.and_then(|lang| alert.translations.get(lang));
    let areas = alert.areas.iter().map(|area| {
        let translated = translation.and_then(|text| text.areas.get(&area.description));
        area_block(area, translated.unwrap_or(&area.description))
    });

    let urgency = if publication.has_ended() {
        Some("past")
    } else {
        alert.urgency.map(|word| word.as_str())
    };

    let certainty = alert.certainty.map(|word| word.as_str());
    let effective = alert.effective.unwrap_or(history.created);
    let web = alert
        .references
        .iter()
        .find_map(|reference| reference.url.as_deref());

    let parts = [
        elements("language", text.lang),
        elements("category", categories(alert)),
        elements("event", [event]),
        elements("responseType", response_types(publication)),
        elements("urgency", capitalize(urgency)),
        elements("severity", capitalize(Some(alert.severity.as_str()))),
        elements("certainty", capitalize(certainty)),
        event_codes(alert),
        elements("effective", [time(effective)]),
        elements("onset", alert.onset.map(time)),
        elements("expires", alert.expires.map(time)),
        elements("senderName", [publisher.name_of(alert.owner)]),
        elements("headline", [publication.title_of(text)]),
        elements("description", text.body),
        elements(
            "instruction",
            text.instruction.or(alert.instruction.as_deref()),
        ),
        elements("web", web.map(encode_uri)),
        parameters(alert),
        areas.collect(),
        countries_block(alert),
    ];
    format!("<info>\n{}</info>\n", parts.concat())
}

fn response_types(publication: Publication<'_>) -> BTreeSet<&'static str> {
    let alert = publication.alert;
    let response = |action: &Action| match action {
        Action::Monitor => "Monitor",
        Action::Shelter => "Shelter",
        Action::Evacuate => "Evacuate",
        Action::Prepare => "Prepare",
        Action::Execute => "Execute",
        Action::Avoid => "Avoid",
        Action::NoAction => "None",
        Action::Assess | Action::ReportSightings => "Assess",
        Action::Patch | Action::Isolate
            if alert.handling.contains(&Handling::NoAutomatedAction) =>
        {
            "Assess"
        }
        Action::Patch | Action::Isolate => "Execute",
    };

    match alert.status {
        AlertStatus::Resolved => BTreeSet::from(["AllClear"]),
        _ if publication.has_ended() => BTreeSet::from(["None"]),
        _ => alert.actions.iter().map(response).collect(),
    }
}

/// Writes the `<parameter>` elements, for the fields that CAP has no element for.
fn parameters(alert: &AlertView) -> String {
    let sectors = alert.sectors.iter().map(|sector| sector.as_str());
    let confidence = alert.confidence.map(|percent| percent.to_string());
    let indicators = alert.indicators_total.to_string();

    [
        pairs("parameter", "sector", sectors),
        pairs("parameter", "vulnerability", &alert.vulnerabilities),
        pairs("parameter", "confidence", confidence),
        pairs("parameter", "indicators", [indicators]),
    ]
    .concat()
}

/// Writes the `<area>` block for the countries that the alert concerns as a whole, if there are any.
fn countries_block(alert: &AlertView) -> String {
    // CAP unites the areas of a block, so listing a country would extend a local warning to all of it.
    let has_subdivision = |country: &String| {
        alert
            .areas
            .iter()
            .flat_map(|area| &area.codes)
            .any(|code| code.starts_with(country))
    };
    let is_local = alert.areas.iter().any(|area| {
        !area.polygons.is_empty() || !area.circles.is_empty() || !area.geocodes.is_empty()
    });
    let mut countries = alert.countries.clone();
    countries.retain(|country| !is_local && !has_subdivision(country));
    if countries.is_empty() {
        return String::new();
    }

    let description = elements("areaDesc", [countries.join(", ")]);
    let codes = pairs("geocode", "ISO 3166-1", &countries);
    format!("<area>\n{description}{codes}</area>\n")
}

fn area_block(area: &Area, description: &str) -> String {
    let parts = [
        elements("areaDesc", [description]),
        elements("polygon", &area.polygons),
        elements("circle", &area.circles),
        pairs("geocode", "ISO 3166-2", &area.codes),
        area.geocodes
            .iter()
            .map(|(scheme, codes)| pairs("geocode", scheme, codes))
            .collect(),
    ];
    format!("<area>\n{}</area>\n", parts.concat())
}

/// Returns the Atom entry for an alert, which links to `<directory>/<identifier>.xml`.
///
/// Each message has its own entry ID, because feed readers skip IDs that they have already seen.
pub fn entry(publication: Publication<'_>, directory: &str) -> String {
    let identity = Identity::of(publication);
    let name = &identity.identifier;
    let directory = escape_xml(directory);
    let publisher = publication.publisher;
    let tlp = publication.alert.tlp;
    let title = publication.title();

    // Feed readers display the title, but not `<rights>`.
    let title = if tlp > Tlp::Green {
        format!("{} {title}", tlp_label(tlp))
    } else {
        title
    };
    let parts = [
        elements(
            "id",
            [named_uuid(&[identity.sender.as_bytes(), name.as_bytes()])
                .urn()
                .to_string()],
        ),
        elements("title", [title]),
        elements("updated", [publication.history.last_revision().to_string()]),
        elements("rights", [tlp_label(tlp)]),
        format!(
            "<author>{}</author>\n",
            elements("name", [publisher.name_of(publication.alert.owner)])
        ),
    ];
    format!(
        "<entry>\n{}<link type=\"application/cap+xml\" href=\"{directory}/{name}.xml\"/>\n</entry>\n",
        parts.concat()
    )
}

/// Returns one page of the Atom feed. `tlp` is the strictest label of `entries`, and `next` is the URL of the following
/// page (RFC 5005 section 3).
pub fn feed(
    publisher: &Publisher,
    tlp: Tlp,
    updated: WallMs,
    next: Option<&str>,
    entries: &str,
) -> String {
    let parts = [
        elements(
            "id",
            [named_uuid(&[publisher.sender.as_bytes()]).urn().to_string()],
        ),
        elements("title", ["Vatra alerts"]),
        elements("rights", [tlp_label(tlp)]),
        elements("updated", [updated.to_string()]),
        next.map(|next| format!("<link rel=\"next\" href=\"{}\"/>\n", escape_xml(next)))
            .unwrap_or_default(),
    ];
    format!(
        "{DECLARATION}<feed xmlns=\"http://www.w3.org/2005/Atom\">\n{}{entries}</feed>\n",
        parts.concat()
    )
}

/// Returns the categories that the alert names, or else those of its sectors.
fn categories(alert: &AlertView) -> BTreeSet<&str> {
    let named = alert
        .classification
        .iter()
        .filter_map(|code| code.strip_prefix(CATEGORY_PREFIX));
    let mut categories = BTreeSet::from_iter(named.filter(|name| CATEGORIES.contains(name)));
    if categories.is_empty() {
        categories.extend(alert.sectors.iter().map(|sector| sector_names(*sector).2));
    }
    if categories.is_empty() {
        categories.insert("Other");
    }

    categories
}

/// Writes the `<eventCode>` elements. An imported code, `cap:<scheme>=<value>`, gets its scheme back.
fn event_codes(alert: &AlertView) -> String {
    let mut text = String::new();
    for code in classification(alert) {
        match code
            .strip_prefix(CATEGORY_PREFIX)
            .map(|rest| rest.split_once('='))
        {
            Some(Some((scheme, value))) => text += &pairs("eventCode", scheme, [value]),
            Some(None) => {}
            None => text += &pairs("eventCode", "classification", [code]),
        }
    }

    text
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;
    use proptest::prelude::*;
    use proptest::sample::subsequence;
    use serde_json::{Value, json};

    use super::*;
    use crate::export::fixtures::Fixture;
    use crate::{Format, ImportDefaults, ImportedItem};

    #[test]
    fn messages_match_golden_files() {
        assert_snapshot!("update", message(Fixture::active().publication()));
        assert_snapshot!("cancel", message(Fixture::cancelled().publication()));
    }

    #[test]
    fn atom_feed_matches_golden_file() {
        let fixture = Fixture::active();
        let entries = entry(fixture.publication(), "/feeds/cap");
        assert_snapshot!(
            "feed",
            feed(
                &fixture.publisher,
                Tlp::Amber,
                fixture.history.modified,
                Some("?after=1&limit=2"),
                &entries
            )
        );
    }

    /// Imports a message with one warning, and returns the fields that a relay must preserve.
    fn meaning(xml: &str) -> Value {
        let defaults = ImportDefaults {
            federation: Some("another".to_owned()),
            ..ImportDefaults::default()
        };
        let items = Vec::from_iter(
            crate::import::import(xml.as_bytes(), Format::Cap, &defaults).map(|item| item.result),
        );
        let [Ok(ImportedItem::Alert(draft))] = &items[..] else {
            panic!("{items:?}");
        };

        let codes = Vec::from_iter(
            draft
                .classification
                .iter()
                .filter(|code| code.starts_with(CATEGORY_PREFIX)),
        );
        json!({
            "title": draft.title, "event": draft.event, "instruction": draft.instruction,
            "lang": draft.lang, "translations": draft.translations, "severity": draft.severity,
            "classification": codes, "actions": draft.actions, "areas": draft.areas,
        })
    }

    fn any_area() -> impl Strategy<Value = String> {
        let shapes = (-80..80, -170..170, 1..500);
        (
            shapes,
            "[A-Z_]{3,8}",
            "[A-Z0-9]{1,8}",
            subsequence(vec![0, 1, 2], 0..=3),
        )
            .prop_map(|((lat, lon, km), scheme, code, used)| {
                let ring = format!("{lat},{lon} {lat}.5,{lon} {lat}.25,{lon}.75 {lat},{lon}");
                let parts = [
                    elements("polygon", [ring]),
                    elements("circle", [format!("{lat},{lon} {km}")]),
                    pairs("geocode", &scheme, [code]),
                ];
                used.into_iter()
                    .map(|index| parts[index].as_str())
                    .collect()
            })
    }

    const RESPONSES: [&str; 7] = [
        "Shelter", "Evacuate", "Prepare", "Execute", "Avoid", "Monitor", "Assess",
    ];

    proptest! {
        #[test]
        #[ignore = "slow"]
        fn relayed_warning_keeps_its_meaning(
            text in "[A-Za-zА-яąčž][A-Za-zА-я&<']{0,20}",
            categories in subsequence(CATEGORIES.to_vec(), 1..4),
            responses in subsequence(RESPONSES.to_vec(), 0..4),
            languages in subsequence(vec!["de", "en", "es", "fr", "lt", "pl", "uk"], 1..=7),
            areas in prop::collection::vec(any_area(), 1..6),
        ) {
            let mut xml = "<alert xmlns='urn:oasis:names:tc:emergency:cap:1.2'>\
                <identifier>1</identifier><sender>desk</sender><sent>2026-11-02T01:00:00Z</sent>\
                <status>Actual</status><msgType>Alert</msgType><scope>Public</scope>".to_owned();
            for lang in &languages {
                xml += &format!("<info><language>{lang}</language><severity>Severe</severity>");
                xml += &elements("category", &categories);
                xml += &elements("responseType", &responses);
                for field in ["event", "headline", "description", "instruction"] {
                    xml += &elements(field, [format!("{text} {field} {lang}")]);
                }
                for (number, area) in areas.iter().enumerate() {
                    xml += &format!("<area><areaDesc>{lang} {number}</areaDesc>{area}</area>");
                }
                xml += "</info>";
            }
            let imported = meaning(&(xml + "</alert>"));

            let mut fixture = Fixture::active();
            fixture.alert.tlp = Tlp::Clear;
            fixture.alert.audience = None;
            fixture.alert.countries.clear();
            fixture.alert.handling.clear();
            let mut view = json!(fixture.alert);
            for (field, value) in imported.as_object().unwrap() {
                view[field] = value.clone();
            }
            fixture.alert = serde_json::from_value(view).unwrap();

            prop_assert_eq!(fixture.alert.translations.len(), languages.len() - 1);
            prop_assert_eq!(fixture.alert.classification.len(), categories.len());
            prop_assert_eq!(fixture.alert.actions.len(), responses.len());
            prop_assert_eq!(fixture.alert.areas.len(), areas.len());
            prop_assert_eq!(meaning(&message(fixture.publication())), imported);
        }
    }
}
