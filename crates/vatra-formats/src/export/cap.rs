//! Export as Common Alerting Protocol 1.2 (OASIS Standard) messages, and the Atom feed (RFC 4287) that lists them.

use std::collections::BTreeSet;

use vatra_model::WallMs;
use vatra_model::schema::area::Area;
use vatra_model::schema::enums::{Action, AlertStatus, Handling, Tlp};
use vatra_model::view::AlertView;

use super::{
    Publication, Publisher, classification, encode_uri, named_uuid, sector_names, timestamp_prefix,
    tlp_label,
};

const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
/// Maximum number of earlier messages that an update lists in `<references>`.
const REFERENCES_MAX: usize = 100;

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

/// Returns the message identifier, `<record>.<revision>`.
fn identifier(publication: Publication<'_>) -> String {
    format!(
        "{}.{}",
        publication.alert.id,
        publication.history.revisions.len()
    )
}

/// Returns the CAP message for the latest revision of an alert.
pub fn message(publication: Publication<'_>) -> String {
    let Publication {
        alert,
        history,
        publisher,
    } = publication;
    let earlier = earlier_messages(publication);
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
        elements("identifier", [identifier(publication)]),
        elements("sender", [&publisher.sender]),
        elements("sent", [time(history.last_revision())]),
        elements("status", [status]),
        elements("msgType", [kind]),
        elements("source", [alert.owner.as_str()]),
        elements("scope", [scope]),
        elements("restriction", restriction),
        elements("code", handling),
        elements("code", [publication.origin().mark()]),
        elements("note", alert.timeline.last().map(|entry| &entry.text)),
        elements("references", references),
        elements("incidents", &alert.serial),
        info(
            publication,
            alert.lang.as_deref(),
            &publication.title(),
            alert.body.as_deref(),
        ),
    ];

    for (lang, text) in &alert.translations {
        // A warning system would broadcast an outdated translation beside the corrected original.
        if !text.outdated {
            parts.push(info(
                publication,
                Some(lang),
                &text.title,
                text.body.as_deref(),
            ));
        }
    }

    format!(
        "{DECLARATION}<alert xmlns=\"urn:oasis:names:tc:emergency:cap:1.2\">\n{}</alert>\n",
        parts.concat()
    )
}

/// Returns `sender,identifier,sent` for the most recent earlier revisions, newest first.
fn earlier_messages(publication: Publication<'_>) -> Vec<String> {
    let Publication {
        alert,
        history,
        publisher,
    } = publication;

    let mut messages = Vec::new();
    let revisions = history.revisions.iter().enumerate();
    for (index, at) in revisions.rev().skip(1).take(REFERENCES_MAX) {
        let number = index + 1;
        messages.push(format!(
            "{},{}.{number},{}",
            publisher.sender,
            alert.id,
            time(*at)
        ));
    }

    messages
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
fn info(
    publication: Publication<'_>,
    lang: Option<&str>,
    title: &str,
    body: Option<&str>,
) -> String {
    let Publication {
        alert,
        history,
        publisher,
    } = publication;
    let mut categories =
        BTreeSet::from_iter(alert.sectors.iter().map(|sector| sector_names(*sector).2));
    if categories.is_empty() {
        categories.insert("Other");
    }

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
        elements("language", lang),
        elements("category", categories),
        elements("event", capitalize(Some(alert.kind.as_str()))),
        elements("responseType", response_types(publication)),
        elements("urgency", capitalize(urgency)),
        elements("severity", capitalize(Some(alert.severity.as_str()))),
        elements("certainty", capitalize(certainty)),
        pairs("eventCode", "classification", classification(alert)),
        elements("effective", [time(effective)]),
        elements("onset", alert.onset.map(time)),
        elements("expires", alert.expires.map(time)),
        elements("senderName", [publisher.name_of(alert.owner)]),
        elements("headline", [title]),
        elements("description", body),
        elements("instruction", &alert.instruction),
        elements("web", web.map(encode_uri)),
        parameters(alert),
        alert.areas.iter().map(area_block).collect(),
        countries_block(alert),
    ];
    format!("<info>\n{}</info>\n", parts.concat())
}

fn response_types(publication: Publication<'_>) -> BTreeSet<&'static str> {
    let alert = publication.alert;
    let response = |action: &Action| match action {
        Action::Monitor => "Monitor",
        Action::AcknowledgeBy | Action::ReportSightings => "Assess",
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
    let has_shape = alert
        .areas
        .iter()
        .any(|area| !area.polygons.is_empty() || !area.circles.is_empty());
    let mut countries = alert.countries.clone();
    countries.retain(|country| !has_shape && !has_subdivision(country));
    if countries.is_empty() {
        return String::new();
    }

    let description = elements("areaDesc", [countries.join(", ")]);
    let codes = pairs("geocode", "ISO 3166-1", &countries);
    format!("<area>\n{description}{codes}</area>\n")
}

fn area_block(area: &Area) -> String {
    let parts = [
        elements("areaDesc", [&area.description]),
        elements("polygon", &area.polygons),
        elements("circle", &area.circles),
        pairs("geocode", "ISO 3166-2", &area.codes),
    ];
    format!("<area>\n{}</area>\n", parts.concat())
}

/// Returns the Atom entry for an alert, which links to `<directory>/<identifier>.xml`.
///
/// Each revision has its own entry ID, because feed readers skip IDs that they have already seen.
pub fn entry(publication: Publication<'_>, directory: &str) -> String {
    let name = identifier(publication);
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
            [named_uuid(&[publisher.sender.as_bytes(), name.as_bytes()])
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

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;

    use super::*;
    use crate::export::fixtures::Fixture;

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
}
