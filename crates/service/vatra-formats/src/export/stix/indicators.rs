//! STIX objects for the indicators of an alert.
//!
//! Consumers act on every valid `indicator` object, so context values become cyber-observable objects instead.
//! Consumers also merge what they receive, so an indicator that they may hold is replaced and never just omitted.

use std::collections::BTreeMap;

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

/// An indicator or observable of an alert that has not been rendered yet.
pub struct IndicatorObject {
    /// The STIX type.
    pub kind: &'static str,
    /// The UUID in the object's ID.
    pub uuid: Uuid,
    /// Index of the revision that last changed the object.
    pub revision: usize,
    content: Content,
}

/// What an object is rendered from. Each number is an index into the alert's indicators.
enum Content {
    Live(usize),
    Withdrawn,
    Observable(usize, Box<Observable>),
}

/// The current and removed indicators of an alert. It is valid only together with that alert and its history.
#[derive(Default)]
pub struct Indicators {
    pub(super) objects: Vec<IndicatorObject>,
    /// The indexes of the context values that no single observable represents.
    pub(super) context: Vec<usize>,
    /// The index of each observable in `objects`.
    observables: BTreeMap<Uuid, usize>,
}

impl IndicatorObject {
    /// Returns the STIX ID.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{}--{}", self.kind, self.uuid)
    }

    pub(super) fn render(
        &self,
        objects: &ObjectListBuilder<'_>,
        publication: Publication<'_>,
    ) -> Value {
        let modified = publication.history.version(self.revision);
        let items = &publication.alert.indicators;
        let fields = match &self.content {
            Content::Live(index) => {
                indicator(publication, &items[*index], self.uuid, self.revision)
            }
            Content::Withdrawn => withdrawn(publication, self.uuid),
            Content::Observable(index, value) => {
                return observable(objects, self.id(), &items[*index], value, modified);
            }
        };
        objects.complete(self.kind, self.uuid, modified, fields)
    }
}

impl Indicators {
    /// Lists the indicators of an alert, without rendering them.
    #[must_use]
    pub fn of(publication: Publication<'_>) -> Indicators {
        let Publication { alert, history, .. } = publication;
        let mut all = Indicators::default();
        let groups = publication.indicators();
        for (&uuid, group) in &groups {
            let revision = revision_of(history, uuid, true);
            let Some(item) = publication.representative(group, history.time_of(revision)) else {
                continue;
            };
            let index = alert
                .indicators
                .element_offset(item)
                .expect("a group has only indicators of its alert");

            if publication.is_cancelled() {
                all.add(uuid, revision, Content::Withdrawn);
            } else if alert.is_context(item) {
                all.add_context(publication, index, revision);
                // An earlier revision may have served the value as a live indicator.
                if revision > 0 {
                    all.add(uuid, revision, Content::Withdrawn);
                }
            } else {
                all.add(uuid, revision, Content::Live(index));
            }
        }

        for uuid in history.removed(ElementKind::Indicator, |uuid| groups.contains_key(uuid)) {
            all.add(uuid, revision_of(history, uuid, false), Content::Withdrawn);
        }
        all
    }

    /// Returns the current and withdrawn indicators, and the observables.
    #[must_use]
    pub fn objects(&self) -> &[IndicatorObject] {
        &self.objects
    }

    fn add(&mut self, uuid: Uuid, revision: usize, content: Content) {
        self.objects.push(IndicatorObject {
            kind: "indicator",
            uuid,
            revision,
            content,
        });
    }

    /// Adds the observables of a context value. Their IDs derive from their values, because they cannot be updated.
    fn add_context(&mut self, publication: Publication<'_>, index: usize, revision: usize) {
        let item = &publication.alert.indicators[index];
        let values = observables(item);
        let is_plain = ValueType::of(&item.kind).is_some()
            && matches!(&values[..], [only] if observable_type(only).is_some());
        if !is_plain {
            self.context.push(index);
        }

        for value in values {
            let Some(kind) = observable_type(&value) else {
                continue;
            };
            let key = format!("observable {} {value}", value.type_name());
            let object = IndicatorObject {
                kind,
                uuid: publication.uuid(ElementKind::Indicator, &key),
                revision,
                content: Content::Observable(index, Box::new(value)),
            };

            // The oldest indicator that has the value dates it, so that no removal moves it behind a client's cursor.
            match self.observables.get(&object.uuid) {
                Some(&slot) if revision < self.objects[slot].revision => {
                    self.objects[slot] = object
                }
                Some(_) => {}
                None => {
                    self.observables.insert(object.uuid, self.objects.len());
                    self.objects.push(object);
                }
            }
        }
    }
}

/// Returns the type of the cyber-observable object (STIX 2.1 section 6) for a value, if it has one.
fn observable_type(value: &Observable) -> Option<&'static str> {
    match value {
        Observable::Address(_) | Observable::Network(_) | Observable::Url(_) => {
            Some(value.type_name())
        }
        Observable::Domain(_) => Some("domain-name"),
        Observable::Email(_) => Some("email-addr"),
        Observable::FileName(_) => Some("file"),
        Observable::Hash(algorithm, _) => hash_name(algorithm.as_str()).map(|_| "file"),
    }
}

fn observable(
    objects: &ObjectListBuilder<'_>,
    id: String,
    item: &Indicator,
    value: &Observable,
    modified: WallMs,
) -> Value {
    let mut object = json!({"type": observable_type(value)});
    match value {
        Observable::FileName(name) => object["name"] = json!(name),
        Observable::Hash(algorithm, hash) => {
            let name = hash_name(algorithm.as_str()).unwrap_or_default();
            object["hashes"] = json!({name.trim_matches('\''): hash});
        }
        _ => object["value"] = value.to_string().into(),
    }

    object["id"] = id.into();
    object["spec_version"] = "2.1".into();
    object["object_marking_refs"] = objects.markings.clone().into();
    object["extensions"] = extension(json!({
        "modified": modified, "comment": item.comment, "first_seen": item.first_seen, "last_seen": item.last_seen,
    }));
    strip_empty(object)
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
