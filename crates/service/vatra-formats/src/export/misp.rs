//! Export as MISP feed events (MISP core format, draft 20).

use std::collections::BTreeSet;

use md5::{Digest, Md5};
use serde_json::{Value, json};
use uuid::Uuid;
use vatra_protocol::WallMs;
use vatra_schema::alert_elements::{Indicator, Keyed};
use vatra_schema::enums::{Handling, Sector, Severity, Tlp};
use vatra_schema::fields::ID_CHARS_MAX;
use vatra_schema::foreign::inventory::ElementKind;
use vatra_schema::foreign::named_uuid;
use vatra_schema::view::AlertView;

use super::{
    Publication, classification, element_uuid, is_cve, is_reserved_code, record_uuid, sector_names,
    strip_empty, timestamp_prefix,
};
use crate::import::patterns::{is_indicator, parse_simple_pattern};

/// The distribution of an attribute or report that inherits that of its event.
const INHERIT: u8 = 5;

/// Returns the event's entry in the feed's `manifest.json`.
pub fn manifest_entry(publication: Publication<'_>) -> Value {
    let Publication {
        alert,
        history,
        publisher,
    } = publication;
    let level = match alert.severity {
        Severity::Extreme | Severity::Severe => 1,
        Severity::Moderate => 2,
        Severity::Minor => 3,
        Severity::Unknown => 4,
    };

    let owner = named_uuid(&[b"identity", alert.owner.as_str().as_bytes()]).to_string();
    let changed = history
        .last_revision()
        .max(passed_bound(publication, &alert.indicators));
    let mut entry = json!({
        "Orgc": {"name": publisher.name_of(alert.owner), "uuid": owner},
        "Tag": Vec::from_iter(tags(publication).iter().map(|name| json!({"name": name}))),
        "info": publication.title(), "date": timestamp_prefix(10, alert.onset.unwrap_or(history.created)),
        "analysis": if publication.has_ended() { 2 } else { 1 }, "threat_level_id": level,
        "timestamp": changed.0 / 1000,
    });
    fit_all(&mut entry);
    entry
}

/// Replaces the characters beyond U+FFFF. With its default database settings, MISP silently drops what contains them.
fn fit(text: &str) -> String {
    text.replace(|c| c > '\u{ffff}', "\u{fffd}")
}

fn fit_all(value: &mut Value) {
    match value {
        Value::String(text) if !text.is_ascii() => *text = fit(text),
        Value::Array(items) => {
            for item in items {
                fit_all(item);
            }
        }
        Value::Object(fields) => {
            for field in fields.values_mut() {
                fit_all(field);
            }
        }
        _ => {}
    }
}

/// Returns the tag for one value of a field.
///
/// MISP handles tags that change badly, so there is none for the status `active` or for what the threat level says.
pub(crate) fn tag(field: &str, word: &str) -> Option<String> {
    let vatra_tag = |name: &str| format!("vatra:{name}=\"{word}\"");
    Some(match field {
        _ if word.chars().count() > ID_CHARS_MAX => return None,
        "severity" if word != "extreme" => return None,
        "status" if word == "active" => return None,
        "tlp" => format!("tlp:{word}"),
        "sectors" => match sector_names(Sector::find(word)?).1 {
            Some(name) => format!("nis2:impact-sectors-impacted=\"{name}\""),
            None => vatra_tag("sector"),
        },
        "handling" if Handling::find(word)? == Handling::ChathamHouse => "tlp:ex:chr".to_owned(),
        "handling" if word.starts_with("pap:") => word.to_uppercase(),
        "countries" => vatra_tag("country"),
        "classification" if is_reserved_code(word) => return None,
        "classification" => word.to_owned(),
        _ => vatra_tag(field),
    })
}

fn tags(publication: Publication<'_>) -> Vec<String> {
    let alert = publication.alert;
    let mut words = vec![
        ("tlp", alert.tlp.as_str()),
        ("kind", alert.kind.as_str()),
        ("severity", alert.severity.as_str()),
        ("status", publication.status()),
    ];
    words.extend(
        alert
            .sectors
            .iter()
            .map(|sector| ("sectors", sector.as_str())),
    );

    words.extend(
        alert
            .handling
            .iter()
            .map(|handling| ("handling", handling.as_str())),
    );
    words.extend(
        alert
            .countries
            .iter()
            .map(|code| ("countries", code.as_str())),
    );
    words.extend(alert.urgency.map(|word| ("urgency", word.as_str())));
    words.extend(alert.certainty.map(|word| ("certainty", word.as_str())));

    let tags = words
        .into_iter()
        .filter_map(|(field, word)| tag(field, word));
    tags.chain([publication.origin().mark()])
        .chain(classification(alert))
        .collect()
}

/// Returns the contents of the event's file in the feed.
///
/// An imported alert does not keep the UUID of its source, because MISP would overwrite the original with it.
pub fn event(publication: Publication<'_>) -> Value {
    let alert = publication.alert;
    let mut event = manifest_entry(publication);

    // MISP does not pull an event that has neither attributes nor a report.
    event["EventReport"] = json!([{
        "uuid": element_uuid(alert.id, "body", "").to_string(), "name": publication.origin().report_name(),
        "content": report_text(publication), "timestamp": event["timestamp"], "distribution": INHERIT,
    }]);
    event["uuid"] = record_uuid(alert.id).to_string().into();
    event["published"] = true.into();
    event["publish_timestamp"] = event["timestamp"].clone();
    event["distribution"] = distribution(publication).into();
    event["extends_uuid"] = alert
        .supersedes
        .first()
        .map(|earlier| record_uuid(*earlier).to_string())
        .into();
    event["Tag"] = current_and_former_tags(publication).into();
    event["Attribute"] = attributes(publication).into();

    fit_all(&mut event);
    let mut event = strip_empty(event);

    // MISP keeps a comment that a later version omits.
    if let Some(Value::Array(attributes)) = event.get_mut("Attribute") {
        for attribute in attributes {
            if attribute.get("comment").is_none() {
                attribute["comment"] = "".into();
            }
        }
    }

    json!({"Event": event})
}

/// Returns the time at which the event next changes without a revision, because a validity period begins or ends.
pub fn next_change(publication: Publication<'_>) -> Option<WallMs> {
    later_bounds(publication, &publication.alert.indicators)
        .map(takes_effect_at)
        .filter(|at| *at > publication.history.now)
        .min()
}

/// Returns the starts and ends of validity periods that follow the last revision, rounded up to whole seconds.
fn later_bounds<'a>(
    publication: Publication<'a>,
    indicators: impl IntoIterator<Item = &'a Indicator>,
) -> impl Iterator<Item = WallMs> {
    let revised = publication.history.time_of(publication.history.last());
    indicators
        .into_iter()
        .flat_map(|item| [item.valid_from, item.valid_until])
        .flatten()
        .filter(move |bound| *bound > revised && !publication.has_ended())
        .map(|bound| WallMs(bound.0.next_multiple_of(1000)))
}

/// Returns the latest of those bounds that has taken effect, or 0.
fn passed_bound<'a>(
    publication: Publication<'a>,
    indicators: impl IntoIterator<Item = &'a Indicator>,
) -> WallMs {
    later_bounds(publication, indicators)
        .filter(|bound| takes_effect_at(*bound) <= publication.history.now)
        .max()
        .unwrap_or_default()
}

/// A bound is exported once its second is over, so that any later revision has a greater timestamp.
fn takes_effect_at(bound: WallMs) -> WallMs {
    bound.plus(1000)
}

/// Returns the Markdown content of the event's report.
fn report_text(publication: Publication<'_>) -> String {
    let alert = publication.alert;
    let mut paragraphs = Vec::from_iter(alert.body.clone());
    if let Some(instruction) = &alert.instruction {
        paragraphs.push(format!("## What to do\n\n{instruction}"));
    }
    for entry in &alert.timeline {
        paragraphs.push(format!("- {}: {}", entry.at, entry.text));
    }
    paragraphs.push(format!(
        "Alert {} of {}: {}.",
        alert.code,
        alert.owner,
        publication.status()
    ));

    paragraphs.join("\n\n")
}

/// Returns the distribution level: 0 for "Your organisation only", 1 for "This community only" and 3 for "All
/// communities".
fn distribution(publication: Publication<'_>) -> u8 {
    let alert = publication.alert;
    if alert.audience.is_some() || publication.history.is_sealed {
        return 0;
    }

    match alert.tlp {
        Tlp::Clear => 3,
        Tlp::Green => 1,
        Tlp::Amber | Tlp::AmberStrict | Tlp::Red => 0,
    }
}

/// Returns the event's tags, followed by its former tags marked as deleted. MISP keeps a tag that is merely absent.
fn current_and_former_tags(publication: Publication<'_>) -> Vec<Value> {
    let current = tags(publication);
    let mut all: Vec<Value> = current.iter().map(|name| json!({"name": name})).collect();
    for name in &publication.history.inventory.tags {
        if !current.contains(name) {
            all.push(json!({"name": name, "deleted": true}));
        }
    }

    all
}

/// Returns the kind, attribute type and value of each vulnerability and reference.
fn links(alert: &AlertView) -> impl Iterator<Item = (ElementKind, &'static str, String)> {
    // MISP drops a `vulnerability` attribute with another kind of identifier, such as GHSA or EUVD.
    let vulnerability = |id: &String| {
        (
            ElementKind::Vulnerability,
            if is_cve(id) { "vulnerability" } else { "text" },
            id.clone(),
        )
    };

    let references = alert.references.iter().map(|reference| {
        (
            ElementKind::Reference,
            if reference.url.is_some() {
                "link"
            } else {
                "text"
            },
            reference.key(),
        )
    });
    alert
        .vulnerabilities
        .iter()
        .map(vulnerability)
        .chain(references)
}

/// Returns the attributes. Each has the time of its own last change, because a newer one overrides local edits in MISP.
fn attributes(publication: Publication<'_>) -> Vec<Value> {
    let Publication { alert, history, .. } = publication;
    let attribute = |uuid: Uuid, revision: usize, misp_type: &str, value: &str| {
        json!({
            "uuid": uuid.to_string(), "type": misp_type, "category": category(misp_type), "value": value,
            "to_ids": false, "deleted": publication.is_cancelled(), "distribution": INHERIT,
            "timestamp": history.revision_time(revision).0 / 1000,
        })
    };
    let revised = history.time_of(history.last());
    let now = revised.max(passed_bound(publication, &alert.indicators));

    let mut all = Vec::new();
    let mut present = BTreeSet::new();
    for (kind, misp_type, value) in links(alert) {
        let uuid = publication.uuid(kind, &value);
        present.insert(uuid);
        let revision = history.revision_of(uuid, true);
        all.push(attribute(uuid, revision, misp_type, &value));
    }

    for (uuid, group) in publication.indicators() {
        let Some(item) = publication.representative(&group, now) else {
            continue;
        };

        let revision =
            history
                .revision_of(uuid, true)
                .max(validity_revision(publication, &group, revised));
        let (misp_type, value) = attribute_type_and_value(item);
        let mut comment = Vec::new();
        if misp_type == "other" {
            comment.push(item.kind.as_str());
        }
        comment.extend(item.comment.as_deref());

        let mut entry = attribute(uuid, revision, &misp_type, &value);
        let changed = history
            .revision_time(revision)
            .max(passed_bound(publication, group));
        entry["timestamp"] = (changed.0 / 1000).into();
        entry["to_ids"] = publication.is_actionable(item, now).into();
        entry["comment"] = comment.join(": ").into();
        entry["first_seen"] = json!(item.first_seen);
        entry["last_seen"] = json!(item.last_seen);
        present.insert(uuid);
        all.push(entry);
    }

    // MISP keeps an attribute that is merely absent from the event, so removed elements need explicit tombstones.
    for kind in [
        ElementKind::Indicator,
        ElementKind::Vulnerability,
        ElementKind::Reference,
    ] {
        for uuid in history.removed(kind, |uuid| present.contains(uuid)) {
            let revision = history.revision_of(uuid, false);
            let mut tombstone = attribute(uuid, revision, "other", &format!("withdrawn {uuid}"));
            tombstone["deleted"] = true.into();
            all.push(tombstone);
        }
    }
    all
}

/// Returns the first revision after the latest start or end of a validity period in `group`, or 0 if none has passed.
///
/// The detection flag changes with that revision.
fn validity_revision(publication: Publication<'_>, group: &[&Indicator], now: WallMs) -> usize {
    let Publication { alert, history, .. } = publication;
    let bounds = group
        .iter()
        .flat_map(|item| [item.valid_from, item.valid_until, alert.expires])
        .flatten();
    let Some(bound) = bounds.filter(|bound| *bound <= now).max() else {
        return 0;
    };

    let by_version = history.versions.partition_point(|at| *at < bound);
    let by_revision = history.revisions.partition_point(|at| *at < bound);
    by_version.min(by_revision).min(history.last())
}

/// Returns the identity of an indicator. It uses MISP's types, because MISP drops an attribute that repeats one of them
/// with the same value under another UUID.
pub(crate) fn indicator_key(indicator: &Indicator) -> String {
    let (kind, value) = attribute_type_and_value(indicator);
    format!("{kind}\0{value}")
}

/// Returns the MISP attribute type and value for an indicator.
fn attribute_type_and_value(item: &Indicator) -> (String, String) {
    let pattern = item.pattern.clone().unwrap_or_default();
    let plain = item.value.clone().map(|value| (item.kind.as_str(), value));
    let Some((kind, value)) = plain.or_else(|| parse_simple_pattern(&pattern)) else {
        return ("stix2-pattern".to_owned(), pattern);
    };

    let kind = match kind {
        "ipv4-addr" | "ipv6-addr" => "ip-dst",
        "named-pipe" => "named pipe",
        // The alert carries the name and hash of the sample, not the sample itself.
        "malware-sample" => "filename|md5",
        known if is_indicator(known) && known != "ja4" => known,
        _ => "other",
    };
    (kind.to_owned(), value)
}

/// Returns a category in which MISP allows the attribute type `kind`.
fn category(kind: &str) -> &'static str {
    match kind {
        "vulnerability" | "link" | "text" => "External analysis",
        "other" => "Other",
        "btc" | "xmr" | "iban" => "Financial fraud",
        "mutex" | "named pipe" | "pdb" | "process-state" | "pattern-in-memory" => {
            "Artifacts dropped"
        }
        _ if kind.starts_with("regkey") || kind.starts_with("windows-") => "Artifacts dropped",
        "AS" | "cookie" | "favicon-mmh3" | "http-method" | "onion-address" | "snort" | "uri"
        | "url" | "zeek" => "Network activity",
        _ if ["ip-", "domain", "hostname"]
            .iter()
            .any(|start| kind.starts_with(start)) =>
        {
            "Network activity"
        }
        _ => "Payload delivery",
    }
}

/// Returns the MD5 hashes of the event's values for `hashes.csv`, which lets MISP correlate without fetching the event.
pub fn hashes(publication: Publication<'_>) -> Vec<[u8; 16]> {
    let alert = publication.alert;
    let mut hashes = Vec::new();
    if publication.is_cancelled() {
        return hashes;
    }

    let links = links(alert).map(|(_, kind, value)| (kind.to_owned(), value));
    for (kind, value) in links.chain(alert.indicators.iter().map(attribute_type_and_value)) {
        let value = fit(&value);
        hashes.extend(
            value
                .splitn(kind.split('|').count(), '|')
                .map(|part| <[u8; 16]>::from(Md5::digest(part))),
        );
    }

    hashes
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;
    use vatra_schema::foreign::inventory::Element;

    use super::*;
    use crate::export::fixtures::{Fixture, pretty};

    #[test]
    fn events_match_golden_files() {
        assert_snapshot!("active", pretty(event(Fixture::active().publication())));
        assert_snapshot!(
            "cancelled",
            pretty(event(Fixture::cancelled().publication()))
        );
    }

    /// Returns a field of the attribute of each indicator.
    fn of_indicators(fixture: &Fixture, field: &str) -> Vec<Value> {
        let all = attributes(fixture.publication());
        let find = |item: &Indicator| {
            all.iter()
                .find(|attribute| attribute["value"] == json!(item.value))
                .unwrap()
        };
        fixture
            .alert
            .indicators
            .iter()
            .map(|item| find(item)[field].clone())
            .collect()
    }

    #[test]
    fn detection_flag_follows_the_rule() {
        let mut fixture = Fixture::active();
        fixture.alert.indicators[0].valid_until = Some(fixture.history.created);
        fixture.alert.indicators[2].to_ids = None;
        assert_eq!(of_indicators(&fixture, "to_ids"), [false, false, true]);
    }

    #[test]
    fn attribute_is_dated_again_only_when_its_validity_has_ended() {
        let mut fixture = Fixture::active();
        fixture.alert.indicators[0].valid_until = Some(fixture.history.revisions[0].plus(60_000));
        let element = Element {
            kind: ElementKind::Indicator,
            label: Tlp::Amber,
            revision: 0,
            is_held: true,
        };

        let uuids = Vec::from_iter(fixture.publication().indicators().into_keys());
        fixture
            .history
            .inventory
            .elements
            .extend(uuids.into_iter().map(|uuid| (uuid, element)));

        let [first, second] = [0, 1].map(|revision| fixture.history.revisions[revision].0 / 1000);
        assert_eq!(of_indicators(&fixture, "timestamp"), [second, first, first]);
    }

    #[test]
    fn event_has_nothing_that_misp_drops() {
        let mut fixture = Fixture::active();
        fixture.alert.title = "\u{1f525} Пожежа".into();
        fixture.alert.body = Some("\u{1f525}".into());
        fixture.alert.vulnerabilities = vec!["GHSA-2222-3333-4444".into()];

        let pattern = Some("[ipv4-addr:value = '192.0.2.7']".to_owned());
        fixture.alert.indicators.push(Indicator {
            kind: "stix".into(),
            pattern,
            ..Indicator::default()
        });

        let event = event(fixture.publication())["Event"].take();
        assert!(
            event["info"] == "\u{fffd} Пожежа" && !event.to_string().contains('\u{1f525}'),
            "{event}"
        );
        assert_eq!(event["Attribute"][0]["type"], "text");

        let same = event["Attribute"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|attribute| attribute["value"] == "192.0.2.7");
        assert_eq!(
            Vec::from_iter(same.map(|attribute| attribute["to_ids"] == true)),
            [true]
        );
    }

    #[test]
    fn distribution_follows_label_and_audience() {
        let mut fixture = Fixture::active();
        fixture.alert.audience = None;
        for (tlp, is_sealed, expected) in [
            (Tlp::Clear, false, 3),
            (Tlp::Green, false, 1),
            (Tlp::Clear, true, 0),
        ] {
            fixture.alert.tlp = tlp;
            fixture.history.is_sealed = is_sealed;
            let event = event(fixture.publication())["Event"].take();
            assert!(
                event["distribution"] == expected && event["EventReport"][0]["distribution"] == 5,
                "{event}"
            );
        }
    }

    #[test]
    fn feed_indexes_match_golden_files() {
        assert_snapshot!(
            "manifest_entry",
            pretty(manifest_entry(Fixture::active().publication()))
        );

        let hashes = Vec::from_iter(
            hashes(Fixture::active().publication())
                .into_iter()
                .map(hex::encode),
        );
        assert_snapshot!("hashes", hashes.join("\n"));
    }
}
