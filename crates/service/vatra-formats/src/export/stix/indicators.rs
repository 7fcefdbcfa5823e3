//! STIX objects for the indicators of an alert.
//!
//! Consumers act on every valid `indicator` object, so context values become cyber-observable objects instead.
//! Consumers also merge what they receive, so an indicator that they may hold is replaced and never just omitted.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde_json::{Value, json};
use uuid::Uuid;
use vatra_protocol::WallMs;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::foreign::inventory::ElementKind;
use vatra_schema::observable::{Observable, ValueType};

use super::{ObjectListBuilder, extension, revision_of};
use crate::export::{Publication, strip_empty};
use crate::import::patterns::{from_observable, hash_name, quote};
use crate::indicators::observables;

/// Suffix of the domain name in the pattern of a withdrawn indicator (`.invalid`, RFC 6761 section 6.4).
pub(crate) const WITHDRAWN_SUFFIX: &str = ".withdrawn.invalid";

/// Returns whether an exported object stands for an indicator. Observables are the only objects without `created`.
pub fn is_indicator_or_observable(object: &Value) -> bool {
    object["type"] == "indicator" || object.get("created").is_none()
}

/// Returns the index of the last revision that changed any indicator or observable of an alert.
pub fn indicators_revision(publication: Publication<'_>) -> usize {
    let history = publication.history;
    if history.last() == 0 {
        return 0;
    }

    let groups = publication.indicators();
    let removed = history.removed(ElementKind::Indicator, |uuid| groups.contains_key(uuid));
    let all = groups.keys().chain(&removed);
    all.map(|uuid| revision_of(history, *uuid, groups.contains_key(uuid)))
        .max()
        .unwrap_or(history.last())
}

/// Appends the objects for all current and removed indicators in the order of their UUIDs, and their IDs to `refs`.
///
/// Returns the context values that no single observable represents.
pub(super) fn add<'a>(
    objects: &mut ObjectListBuilder<'_>,
    publication: Publication<'a>,
    refs: &mut Vec<Value>,
) -> Vec<&'a Indicator> {
    let Publication { alert, history, .. } = publication;
    let mut context = BTreeSet::new();
    let mut others = Vec::new();
    let groups = publication.indicators();
    for (&uuid, group) in &groups {
        let revision = revision_of(history, uuid, true);
        let Some(item) = publication.representative(group, history.time_of(revision)) else {
            continue;
        };
        let is_context = alert.is_context(item);
        if is_context && !publication.is_cancelled() {
            let values = observables(item);
            let is_plain = ValueType::of(&item.kind).is_some()
                && matches!(&values[..], [only] if fields(only).is_some());
            if !is_plain {
                others.push(item);
            }

            let version = history.version(revision);
            for value in &values {
                if context.insert(value.clone()) {
                    refs.extend(observable(objects, publication, item, value, version));
                }
            }
        }

        let fields = if !is_context && !publication.is_cancelled() {
            indicator(publication, item, uuid, revision)
        } else if publication.is_cancelled() || revision > 0 {
            // An earlier revision may have served the value as a live indicator.
            withdrawn(publication, uuid)
        } else {
            continue;
        };
        refs.push(objects.add_element("indicator", uuid, true, fields));
    }

    for uuid in history.removed(ElementKind::Indicator, |uuid| groups.contains_key(uuid)) {
        refs.push(objects.add_element("indicator", uuid, false, withdrawn(publication, uuid)));
    }

    others
}

/// Returns the type and properties of the cyber-observable object (STIX 2.1 section 6) for a value.
fn fields(value: &Observable) -> Option<Value> {
    Some(match value {
        Observable::Address(_) | Observable::Network(_) | Observable::Url(_) => {
            json!({"type": value.type_name(), "value": value.to_string()})
        }
        Observable::Domain(name) => json!({"type": "domain-name", "value": name}),
        Observable::Email(address) => json!({"type": "email-addr", "value": address}),
        Observable::FileName(name) => json!({"type": "file", "name": name}),
        Observable::Hash(algorithm, hash) => {
            json!({"type": "file", "hashes": {hash_name(algorithm.as_str())?.trim_matches('\''): hash}})
        }
    })
}

/// Appends an observable and returns its ID, which derives from the value because observables cannot be updated.
fn observable(
    objects: &mut ObjectListBuilder<'_>,
    publication: Publication<'_>,
    item: &Indicator,
    value: &Observable,
    modified: WallMs,
) -> Option<Value> {
    let mut object = fields(value)?;
    let uuid = publication.uuid(
        ElementKind::Indicator,
        &format!("observable {} {value}", value.type_name()),
    );
    object["id"] = format!("{}--{uuid}", object["type"].as_str()?).into();
    object["spec_version"] = "2.1".into();
    object["object_marking_refs"] = objects.markings.clone().into();
    object["extensions"] = extension(json!({
        "modified": modified, "comment": item.comment, "first_seen": item.first_seen, "last_seen": item.last_seen,
    }));
    Some(objects.push(Cow::Owned(strip_empty(object))))
}

fn indicator(publication: Publication<'_>, item: &Indicator, uuid: Uuid, revision: usize) -> Value {
    let Publication { alert, history, .. } = publication;
    let (language, pattern) = language_and_pattern(item);
    let from = item.valid_from.unwrap_or(history.created);
    let ends = [
        item.valid_until,
        alert.expires,
        publication
            .has_ended()
            .then(|| history.revision_time(revision)),
    ];
    // STIX carries the validity period, so an indicator whose period has yet to start keeps its flag.
    let is_actionable = publication.is_actionable(item, history.time_of(revision).max(from));
    // A rule or pattern is too long for a name.
    let name = match &item.value {
        Some(value) if language == "stix" => value.clone(),
        _ => format!("{} {:012x}", item.kind, uuid.as_u128() & 0xffff_ffff_ffff),
    };

    json!({
        "name": name, "pattern": pattern,
        "pattern_type": language, "description": item.comment, "valid_from": from,
        "labels": alert.exercise.as_ref().map(|exercise| [format!("exercise:{}", exercise.name)]),
        "valid_until": ends.into_iter().flatten().min().map(|until| until.max(from.plus(1))),
        // OpenCTI keeps its own end of validity unless the score changes.
        "x_opencti_detection": is_actionable, "x_opencti_score": (!is_actionable).then_some(0),
        "extensions": extension(json!({
            "to_ids": is_actionable, "first_seen": item.first_seen, "last_seen": item.last_seen,
        })),
    })
}

/// Returns the `pattern_type` and the `pattern` of an indicator.
fn language_and_pattern(item: &Indicator) -> (&str, String) {
    if let Some(pattern) = &item.pattern {
        return ("stix", pattern.clone());
    }

    let kind = item.kind.as_str();
    let value = item.value.as_deref().unwrap_or_default();
    if let Some(pattern) = from_observable(kind, value) {
        return ("stix", pattern);
    }
    if matches!(kind, "pcre" | "sigma" | "snort" | "suricata" | "yara") {
        return (kind, value.to_owned());
    }

    let pattern = format!(
        "[x-vatra-value:kind = {} AND x-vatra-value:value = {}]",
        quote(kind),
        quote(value)
    );
    ("stix", pattern)
}

/// Returns a new version of an indicator whose pattern matches nothing.
///
/// Some consumers ignore both `revoked` and `valid_until`, and would otherwise keep blocking the original value.
fn withdrawn(publication: Publication<'_>, uuid: Uuid) -> Value {
    let pattern = format!("[domain-name:value = '{uuid}{WITHDRAWN_SUFFIX}']");
    let from = publication.history.created;
    json!({
        "name": "Withdrawn", "pattern": pattern, "pattern_type": "stix", "valid_from": from, "valid_until": from.plus(1),
        "x_opencti_detection": false, "x_opencti_score": 0,
    })
}
