//! Export as MISP feed events (MISP core format, draft 20).

use md5::{Digest, Md5};
use serde_json::{Value, json};
use vatra_model::schema::alert_elements::{Indicator, Keyed};
use vatra_model::schema::enums::{Handling, Severity};

use super::{Publication, classification, named_uuid, record_uuid, sector_names, strip_empty, timestamp_prefix};
use crate::import::patterns::{is_indicator, parse_simple_pattern};

/// Returns the event's entry in the feed's `manifest.json`.
pub fn manifest_entry(publication: Publication<'_>) -> Value {
    let Publication { alert, history, publisher } = publication;
    let level = match alert.severity {
        Severity::Extreme | Severity::Severe => 1,
        Severity::Moderate => 2,
        Severity::Minor => 3,
        Severity::Unknown => 4,
    };
    let owner = named_uuid(&[b"identity", alert.owner.as_str().as_bytes()]).to_string();
    json!({
        "Orgc": {"name": publisher.name_of(alert.owner), "uuid": owner},
        "Tag": Vec::from_iter(tags(publication).iter().map(|name| json!({"name": name}))),
        "info": publication.title(), "date": timestamp_prefix(10, alert.onset.unwrap_or(history.created)),
        "analysis": if publication.has_ended() { 2 } else { 1 }, "threat_level_id": level,
        "timestamp": history.last_revision().0 / 1000,
    })
}

fn tags(publication: Publication<'_>) -> Vec<String> {
    let alert = publication.alert;
    let vatra_tag = |name: &str, value: &str| format!("vatra:{name}=\"{value}\"");
    let mut tags = vec![
        format!("tlp:{}", alert.tlp),
        vatra_tag("kind", alert.kind.as_str()),
        publication.origin().mark(),
        vatra_tag("severity", alert.severity.as_str()),
        vatra_tag("status", publication.status()),
    ];
    tags.extend(alert.sectors.iter().map(|sector| match sector_names(*sector).1 {
        Some(word) => format!("nis2:impact-sectors-impacted=\"{word}\""),
        None => vatra_tag("sector", sector.as_str()),
    }));
    tags.extend(alert.handling.iter().map(|handling| match handling.as_str() {
        _ if *handling == Handling::ChathamHouse => "tlp:ex:chr".to_owned(),
        word if word.starts_with("pap:") => word.to_uppercase(),
        word => vatra_tag("handling", word),
    }));
    tags.extend(alert.countries.iter().map(|code| vatra_tag("country", code)).chain(classification(alert)));
    tags.extend(alert.urgency.map(|word| vatra_tag("urgency", word.as_str())));
    tags.extend(alert.certainty.map(|word| vatra_tag("certainty", word.as_str())));
    tags
}

/// Returns the contents of the event's file in the feed.
pub fn event(publication: Publication<'_>) -> Value {
    let alert = publication.alert;
    let mut event = manifest_entry(publication);
    let mut text = Vec::from_iter(alert.body.clone());
    text.extend(alert.instruction.iter().map(|instruction| format!("## What to do\n\n{instruction}")));
    text.extend(alert.timeline.iter().map(|entry| format!("- {}: {}", entry.at, entry.text)));
    text.push(format!(
        "Alert {} of {}: {}.",
        alert.serial.as_ref().unwrap_or(&alert.code),
        alert.owner,
        publication.status()
    ));
    // MISP does not pull an event that has neither attributes nor a report.
    event["EventReport"] = json!([{
        "uuid": publication.uuid("body", "").to_string(), "name": publication.origin().report_name(), "content": text.join("\n\n"),
        "timestamp": event["timestamp"],
    }]);
    event["uuid"] = record_uuid(alert.id).to_string().into();
    event["published"] = true.into();
    event["publish_timestamp"] = event["timestamp"].clone();
    // Distribution 0 is "Your organisation only". Without it, MISP would share the event with its community.
    event["distribution"] = alert.audience.as_ref().map(|_| 0).into();
    event["extends_uuid"] = alert.supersedes.first().map(|earlier| record_uuid(*earlier).to_string()).into();
    event["Attribute"] = attributes(publication).into();
    json!({"Event": strip_empty(event)})
}

fn attributes(publication: Publication<'_>) -> Vec<Value> {
    let Publication { alert, history, .. } = publication;
    let attribute = |(set, key): (&str, &str), misp_type: &str, value: &str| {
        json!({
            "uuid": publication.uuid(set, key).to_string(), "type": misp_type, "category": category(misp_type), "value": value,
            "to_ids": false, "deleted": publication.is_cancelled(), "timestamp": history.last_revision().0 / 1000,
        })
    };
    let mut all =
        Vec::from_iter(alert.vulnerabilities.iter().map(|id| attribute(("vulnerabilities", id), "vulnerability", id)));
    for reference in &alert.references {
        let key = reference.key();
        all.push(attribute(("references", &key), if reference.url.is_some() { "link" } else { "text" }, &key));
    }
    for item in &alert.indicators {
        let (misp_type, value) = attribute_type_and_value(item);
        let mut entry = attribute(("indicators", &item.iid), &misp_type, &value);
        entry["to_ids"] = publication.is_actionable(item, publication.time()).into();
        let comment = (misp_type == "other").then_some(&*item.kind).into_iter().chain(item.comment.as_deref());
        entry["comment"] = Vec::from_iter(comment).join(": ").into();
        (entry["first_seen"], entry["last_seen"]) = (json!(item.first_seen), json!(item.last_seen));
        all.push(entry);
    }
    // MISP keeps an attribute that is merely absent from the event, so removed elements need explicit tombstones.
    for (set, key) in history.removed.iter().filter(|(set, _)| !matches!(&**set, "timeline" | "instruction")) {
        let mut tombstone = attribute((set, key), "other", &format!("withdrawn {}", publication.uuid(set, key)));
        tombstone["deleted"] = true.into();
        all.push(tombstone);
    }
    all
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
        "mutex" | "named pipe" | "pdb" | "process-state" | "pattern-in-memory" => "Artifacts dropped",
        _ if kind.starts_with("regkey") || kind.starts_with("windows-") => "Artifacts dropped",
        "AS" | "cookie" | "favicon-mmh3" | "http-method" | "onion-address" | "snort" | "uri" | "url" | "zeek" => {
            "Network activity"
        }
        _ if ["ip-", "domain", "hostname"].iter().any(|start| kind.starts_with(start)) => "Network activity",
        _ => "Payload delivery",
    }
}

/// Returns the event's lines in `hashes.csv`, which let MISP correlate values without fetching the event.
pub fn hashes(publication: Publication<'_>) -> String {
    let (event, mut lines) = (record_uuid(publication.alert.id), String::new());
    for attribute in attributes(publication).iter().filter(|attribute| attribute["deleted"] == false) {
        let [kind, value] = ["type", "value"].map(|field| attribute[field].as_str().unwrap_or_default());
        for part in value.splitn(kind.split('|').count(), '|') {
            lines += &format!("{},{event}\n", hex::encode(Md5::digest(part)));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;

    use super::*;
    use crate::export::fixtures::{Fixture, pretty};

    #[test]
    fn events_match_golden_files() {
        assert_snapshot!("active", pretty(event(Fixture::active().publication())));
        assert_snapshot!("cancelled", pretty(event(Fixture::cancelled().publication())));
    }

    #[test]
    fn detection_flag_follows_the_rule() {
        let mut fixture = Fixture::active();
        fixture.alert.indicators[0].valid_until = Some(fixture.history.created);
        fixture.alert.indicators[2].to_ids = None;
        let flags =
            Vec::from_iter(attributes(fixture.publication()).iter().map(|attribute| attribute["to_ids"] == true));
        assert_eq!(flags[2..5], [false, false, true]);
    }

    #[test]
    fn feed_indexes_match_golden_files() {
        assert_snapshot!("manifest_entry", pretty(manifest_entry(Fixture::active().publication())));
        assert_snapshot!("hashes", hashes(Fixture::active().publication()));
    }
}
