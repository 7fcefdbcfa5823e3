//! Export as STIX 2.1 (OASIS Standard, errata 01) objects.
//!
//! In every returned list, an object follows the objects that it references.

pub(crate) mod indicators;
mod shared;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use uuid::Uuid;
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_schema::alert_elements::{Indicator, Keyed};
use vatra_schema::enums::{AlertKind, ContactStatus, Handling, Party, Tlp};
use vatra_schema::foreign::inventory::ElementKind;
use vatra_schema::response_elements::attribution;
use vatra_schema::view::{ContactView, Contents};

pub use self::indicators::{IndicatorObject, Indicators};
pub use self::shared::all_shared;
use super::{
    History, Publication, Publisher, classification, element_uuid, encode_uri, is_cve, record_uuid,
    strip_empty,
};

/// A STIX object. Objects that almost every record references are built once and borrowed.
pub type Object = Cow<'static, Value>;

/// All types of object that [`responses`] can return.
pub const RESPONSE_TYPES: &[&str] = &[
    "extension-definition",
    "identity",
    "marking-definition",
    "note",
    "opinion",
];
/// All types of object that [`sightings`] can return.
pub const SIGHTING_TYPES: &[&str] = &[
    "extension-definition",
    "identity",
    "marking-definition",
    "sighting",
];
/// All types of object that [`contact`] can return.
pub const CONTACT_TYPES: &[&str] = &["extension-definition", "identity", "marking-definition"];

/// Returns whether [`alert`] can return an object of this type for an alert with the given contents.
///
/// Pass `None` for an alert that may have, or may have had, anything: removed elements are exported as withdrawn.
#[must_use]
pub fn may_contain_type(object_type: &str, contents: Option<Contents>) -> bool {
    match object_type {
        "extension-definition" | "identity" | "marking-definition" | "report" => true,
        "indicator" | "domain-name" | "email-addr" | "file" | "ipv4-addr" | "ipv6-addr" | "url" => {
            contents.is_none_or(|contents| contents.has_indicators)
        }
        "vulnerability" => contents.is_none_or(|contents| contents.has_vulnerabilities),
        "course-of-action" => contents.is_none_or(|contents| contents.has_instruction),
        "language-content" | "location" | "note" => {
            contents.is_none_or(|contents| contents.has_annotations)
        }
        _ => false,
    }
}

/// Returns the TAXII version of an exported object. Observables have no timestamps, so theirs is in the extension.
#[must_use]
pub fn version(object: &Value) -> &str {
    let times = [
        &object["modified"],
        &object["created"],
        &object["extensions"][shared::EXTENSION]["modified"],
    ];
    times
        .into_iter()
        .find_map(Value::as_str)
        .unwrap_or_default()
}

/// Returns the revision that last changed the object of an element, which the alert has now if `is_present` is set.
fn revision_of(history: &History, uuid: Uuid, is_present: bool) -> usize {
    history
        .revision_of(uuid, is_present)
        .max(history.inventory.restyled)
}

/// Builder for the STIX objects of one record, with the properties that they share.
struct ObjectListBuilder<'a> {
    list: Vec<Object>,
    record: RecordId,
    history: &'a History,
    markings: Vec<Value>,
    author: Value,
    is_revoked: bool,
    has_opencti_definition: bool,
}

impl<'a> ObjectListBuilder<'a> {
    fn new(
        record: RecordId,
        history: &'a History,
        tlp: Tlp,
        handling: &[Handling],
        is_revoked: bool,
    ) -> ObjectListBuilder<'a> {
        let mut list = vec![Cow::Borrowed(&shared::TLPS[tlp as usize])];
        list.extend(
            handling
                .iter()
                .copied()
                .map(shared::handling)
                .map(Cow::Owned),
        );

        let markings = list.iter().map(|marking| marking["id"].clone()).collect();
        list.extend(shared::EXTENSION_OBJECTS.iter().map(Cow::Borrowed));
        ObjectListBuilder {
            list,
            record,
            history,
            markings,
            author: Value::Null,
            is_revoked,
            has_opencti_definition: false,
        }
    }

    fn for_alert(publication: Publication<'a>) -> ObjectListBuilder<'a> {
        let Publication { alert, history, .. } = publication;
        ObjectListBuilder::new(
            alert.id,
            history,
            alert.tlp,
            &alert.handling,
            publication.is_cancelled(),
        )
    }

    fn set_author(&mut self, publisher: &Publisher, member: MemberCode) {
        self.author = self.push(Cow::Owned(shared::member(publisher, member)));
    }

    /// Appends `object` unchanged and returns its ID.
    fn push(&mut self, object: Object) -> Value {
        let id = object["id"].clone();
        self.list.push(object);
        id
    }

    /// Appends an object that gets a new version with every change of the record, and returns its ID.
    fn add(&mut self, kind: &str, set: &str, key: &str, fields: Value) -> Value {
        self.add_version(
            kind,
            element_uuid(self.record, set, key),
            self.history.modified,
            fields,
        )
    }

    fn add_sighting(&mut self, member: MemberCode, id: &str, fields: Value) {
        self.add("sighting", "sightings", &format!("{member}/{id}"), fields);
    }

    /// Appends the object for a current or removed element of an alert, and returns its ID.
    fn add_element(&mut self, kind: &str, uuid: Uuid, is_present: bool, fields: Value) -> Value {
        self.add_version(
            kind,
            uuid,
            self.history
                .version(revision_of(self.history, uuid, is_present)),
            fields,
        )
    }

    /// Appends an object, filling in the common properties, and returns its ID.
    fn add_version(&mut self, kind: &str, uuid: Uuid, modified: WallMs, fields: Value) -> Value {
        let object = self.complete(kind, uuid, modified, fields);
        if object["extensions"][shared::OPENCTI_EXTENSION].is_object() {
            self.add_opencti_definition();
        }
        self.push(Cow::Owned(object))
    }

    fn add_opencti_definition(&mut self) {
        if !self.has_opencti_definition {
            self.has_opencti_definition = true;
            self.list.push(Cow::Borrowed(&shared::OPENCTI_DEFINITION));
        }
    }

    /// Returns an object that has `fields` and the common properties.
    fn complete(&self, kind: &str, uuid: Uuid, modified: WallMs, mut fields: Value) -> Value {
        // Importers recognise Vatra's own objects by this extension.
        if fields.get("extensions").is_none() {
            fields["extensions"] = extension(json!({"record": self.record}));
        }

        if fields["x_opencti_detection"].is_boolean() || fields["x_opencti_negative"].is_boolean() {
            fields["extensions"][shared::OPENCTI_EXTENSION] =
                json!({"extension_type": "toplevel-property-extension"});
        }

        fields["type"] = kind.into();
        fields["spec_version"] = "2.1".into();
        fields["id"] = format!("{kind}--{uuid}").into();
        fields["created_by_ref"] = self.author.clone();
        if fields.get("created").is_none() {
            fields["created"] = json!(self.history.created);
        }

        fields["modified"] = json!(modified);
        fields["object_marking_refs"] = self.markings.clone().into();
        fields["revoked"] = self.is_revoked.then_some(true).into();
        strip_empty(fields)
    }
}

fn extension(mut fields: Value) -> Value {
    fields["extension_type"] = "property-extension".into();
    json!({shared::EXTENSION: fields})
}

fn report_id(alert: RecordId) -> String {
    format!("report--{}", record_uuid(alert))
}

/// Returns the objects for an alert: its indicators and observables, the other objects that its report references, the
/// report, the timeline notes and the translations.
pub fn alert(publication: Publication<'_>) -> Vec<Object> {
    let indicators = Indicators::of(publication);
    let objects = AlertObjects::new(publication, &indicators);
    let mut list = objects.shared().to_vec();
    list.extend(indicators.objects.iter().map(|it| objects.render(it)));
    list.extend(objects.render_others());
    list
}

/// The objects of [`alert`], for a caller that renders only some of them.
pub struct AlertObjects<'a> {
    publication: Publication<'a>,
    builder: ObjectListBuilder<'a>,
    indicators: &'a Indicators,
}

impl<'a> AlertObjects<'a> {
    /// Renders only the shared objects of an alert. `indicators` must be those of `publication`.
    #[must_use]
    pub fn new(publication: Publication<'a>, indicators: &'a Indicators) -> AlertObjects<'a> {
        let mut builder = ObjectListBuilder::for_alert(publication);
        builder.set_author(publication.publisher, publication.alert.owner);
        if indicators.objects.iter().any(|it| it.kind == "indicator") {
            builder.add_opencti_definition();
        }

        AlertObjects {
            publication,
            builder,
            indicators,
        }
    }

    /// Returns the markings, definitions and identities that must precede the alert's own objects.
    #[must_use]
    pub fn shared(&self) -> &[Object] {
        &self.builder.list
    }

    /// Renders one of [`Indicators::objects`].
    #[must_use]
    pub fn render(&self, indicator: &IndicatorObject) -> Object {
        Cow::Owned(indicator.render(&self.builder, self.publication))
    }

    /// Renders the objects that follow the indicators, which include the report.
    #[must_use]
    pub fn render_others(self) -> Vec<Object> {
        let AlertObjects {
            publication,
            builder: mut objects,
            indicators,
        } = self;
        let Publication { alert, history, .. } = publication;
        let shared_count = objects.list.len();
        let modified = history.version(history.last());

        let mut refs = Vec::from_iter(indicators.objects.iter().map(|it| Value::from(it.id())));
        let mut present = BTreeSet::new();
        add_subjects(&mut objects, publication, &mut refs, &mut present);
        // STIX requires a non-empty `object_refs`.
        if refs.is_empty() {
            refs.push(objects.author.clone());
        }

        let context = Vec::from_iter(indicators.context.iter().map(|it| &alert.indicators[*it]));
        let fields = report(publication, refs, &context);
        let report_id = objects.add_version("report", record_uuid(alert.id), modified, fields);

        add_notes(&mut objects, publication, &report_id, &mut present);
        if !alert.translations.is_empty() {
            let uuid = publication.uuid(ElementKind::Translations, "");
            present.insert(uuid);
            let fields = translations(publication, &report_id);
            objects.add_version("language-content", uuid, modified, fields);
        }
        overwrite_removed(&mut objects, &report_id, &present);

        objects.list.split_off(shared_count)
    }
}

/// Adds the alert's sectors, countries, vulnerabilities and instruction, and appends their IDs to `refs`.
fn add_subjects(
    objects: &mut ObjectListBuilder<'_>,
    publication: Publication<'_>,
    refs: &mut Vec<Value>,
    present: &mut BTreeSet<Uuid>,
) {
    let alert = publication.alert;
    for sector in &alert.sectors {
        refs.push(objects.push(Cow::Borrowed(&shared::SECTORS[*sector as usize])));
    }
    for code in &alert.countries {
        refs.push(objects.push(Cow::Owned(shared::country(code))));
    }

    for id in &alert.vulnerabilities {
        let uuid = publication.uuid(ElementKind::Vulnerability, id);
        present.insert(uuid);
        let reference = is_cve(id).then(|| json!({"source_name": "cve", "external_id": id}));
        let fields = json!({"name": id, "external_references": [reference]});
        refs.push(objects.add_element("vulnerability", uuid, true, fields));
    }

    if let Some(text) = &alert.instruction {
        let uuid = publication.uuid(ElementKind::Instruction, "");
        present.insert(uuid);
        let fields =
            json!({"name": format!("What to do about {}", alert.code), "description": text});
        refs.push(objects.add_element("course-of-action", uuid, true, fields));
    }
}

/// Adds a note about `report` for each timeline entry.
fn add_notes(
    objects: &mut ObjectListBuilder<'_>,
    publication: Publication<'_>,
    report: &Value,
    present: &mut BTreeSet<Uuid>,
) {
    let Publication { alert, history, .. } = publication;
    for entry in &alert.timeline {
        let uuid = publication.uuid(ElementKind::Note, &entry.key());
        present.insert(uuid);

        let version = history.version(revision_of(history, uuid, true));
        let created = if entry.at <= version {
            entry.at
        } else {
            history.created
        };
        let mut fields =
            json!({"created": created, "content": entry.text, "object_refs": [report]});
        if !publication.publisher.omits_names {
            fields["authors"] = json!([entry.author]);
        }
        objects.add_version("note", uuid, version, fields);
    }
}

/// Returns the fields of the `language-content` object for `report`.
fn translations(publication: Publication<'_>, report: &Value) -> Value {
    let mut contents = BTreeMap::new();
    // Consumers keep an object that is omitted, so an outdated translation is marked instead.
    for text in publication.alert.translated_texts() {
        let name = publication.title_of(text);
        let description =
            Vec::from_iter(text.body.into_iter().chain(text.instruction)).join("\n\n");
        contents.insert(
            text.lang.unwrap_or_default(),
            json!({"name": name, "description": description}),
        );
    }

    json!({"object_ref": report, "contents": contents})
}

/// Overwrites the text of each note, instruction and set of translations that is no longer `present`.
///
/// Vulnerabilities are not overwritten, because platforms merge them by name with those of other sources.
fn overwrite_removed(
    objects: &mut ObjectListBuilder<'_>,
    report: &Value,
    present: &BTreeSet<Uuid>,
) {
    let history = objects.history;
    for kind in [
        ElementKind::Note,
        ElementKind::Instruction,
        ElementKind::Translations,
    ] {
        for uuid in history.removed(kind, |uuid| present.contains(uuid)) {
            let text = json!({"name": "Withdrawn", "description": "Withdrawn"});
            let (kind, fields) = match kind {
                ElementKind::Note => (
                    "note",
                    json!({"content": "Withdrawn", "object_refs": [report]}),
                ),
                ElementKind::Instruction => ("course-of-action", text),
                _ => (
                    "language-content",
                    json!({"object_ref": report, "contents": {"en": text}}),
                ),
            };
            objects.add_element(kind, uuid, false, fields);
        }
    }
}

fn report(publication: Publication<'_>, refs: Vec<Value>, context: &[&Indicator]) -> Value {
    let alert = publication.alert;
    let kind = match alert.kind {
        AlertKind::Incident | AlertKind::Outage => "incident",
        AlertKind::Vulnerability | AlertKind::Campaign => alert.kind.as_str(),
        AlertKind::Threat | AlertKind::Advisory | AlertKind::Request | AlertKind::Note => {
            "threat-report"
        }
    };

    // Repeat the TLP as a label, for consumers that support only TLP 1 markings.
    let mut labels = vec![
        format!("tlp:{}", alert.tlp),
        format!("severity:{}", alert.severity),
        format!("vatra:kind={}", alert.kind),
        publication.origin().mark(),
    ];
    labels.extend(
        alert
            .sectors
            .iter()
            .map(|sector| format!("sector:{sector}"))
            .chain(classification(alert)),
    );

    let mut references = vec![json!({"source_name": "vatra", "external_id": alert.code})];
    references.extend(alert.references.iter().map(|reference| {
        json!({
            "source_name": reference.source.as_deref().unwrap_or("reference"), "url": reference.url.as_deref().map(encode_uri),
            "external_id": reference.id, "hashes": {"SHA-256": reference.hash},
        })
    }));

    let extension_fields = json!({
        "alert": alert.id, "status": publication.status(), "cancel_disputed": alert.cancel_disputed, "class": alert.class,
        "severity": alert.severity, "urgency": alert.urgency, "certainty": alert.certainty, "audience": alert.audience,
        "onset": alert.onset, "expires": alert.expires, "actions": alert.actions, "attachments": alert.attachments,
        "areas": alert.areas,
        "supersedes": alert.supersedes, "related": alert.related, "indicators_total": alert.indicators_total,
        "conflict": !alert.conflicts.is_empty(), "context": context,
    });

    json!({
        "name": publication.title(), "description": alert.body, "report_types": [kind], "lang": alert.lang,
        "published": alert.effective.unwrap_or(publication.history.created), "confidence": alert.confidence,
        "labels": labels, "external_references": references, "object_refs": refs, "extensions": extension(extension_fields),
    })
}

/// Returns a note for each member's response to an alert, and an opinion for each response that includes one.
pub fn responses(publication: Publication<'_>) -> Vec<Object> {
    let Publication {
        alert, publisher, ..
    } = publication;
    if publication.history.is_gone && !publisher.omits_names {
        return withdrawn_responses(publication);
    }
    if alert.responses.is_empty() {
        return Vec::new();
    }

    let mut objects = ObjectListBuilder::for_alert(publication);
    let about = [report_id(alert.id)];
    for (member, response) in &alert.responses {
        objects.set_author(publisher, *member);
        let step = match (&response.acknowledged, response.outdated) {
            (Some(_), false) => "acknowledged",
            (Some(_), true) => "acknowledged an earlier version",
            (None, _) => "responded",
        };
        let summary = match response.assessment {
            Some(assessment) => format!("{member} {step}: {assessment}"),
            None => format!("{member} {step}"),
        };

        let mut extension_fields = json!(response);
        for field in [
            "sightings",
            "version",
            "conflicts",
            "note",
            "comments",
            "cleared",
        ] {
            extension_fields[field] = Value::Null;
        }

        let author = response
            .acknowledged
            .as_ref()
            .map(|it| attribution(&it.by, it.credential.as_deref()));
        let fields = json!({
            "abstract": summary, "content": response.note.as_ref().unwrap_or(&summary), "object_refs": about,
            "authors": [author], "extensions": extension(extension_fields),
        });
        objects.add("note", "responses", member.as_str(), fields);

        if let Some(opinion) = response.agreement {
            objects.add(
                "opinion",
                "opinions",
                member.as_str(),
                json!({"opinion": opinion, "object_refs": about}),
            );
        }
    }

    objects.list
}

/// Overwrites the responses to an alert that is gone. Nothing says any more who has responded, so every member gets a
/// revoked note and opinion.
fn withdrawn_responses(publication: Publication<'_>) -> Vec<Object> {
    let mut objects = ObjectListBuilder::for_alert(publication);
    let about = [report_id(publication.alert.id)];

    for member in publication.publisher.members.keys() {
        objects.set_author(publication.publisher, *member);

        let note = json!({"abstract": "Withdrawn", "content": "Withdrawn", "object_refs": about});
        objects.add("note", "responses", member.as_str(), note);

        let opinion =
            json!({"opinion": "neutral", "explanation": "Withdrawn", "object_refs": about});
        objects.add("opinion", "opinions", member.as_str(), opinion);
    }

    objects.list
}

/// Returns the members' sightings of an alert or its indicators. A sighting that a later one replaces is marked as
/// revoked.
///
/// A negative sighting has `x_opencti_negative`, and a count of 0 for consumers that do not know this property.
pub fn sightings(publication: Publication<'_>) -> Vec<Object> {
    let Publication {
        alert, publisher, ..
    } = publication;
    if !publication.history.gone_sightings.is_empty() {
        return withdrawn_sightings(publication);
    }

    let mut with_sightings = alert
        .responses
        .iter()
        .filter(|(_, response)| !response.sightings.is_empty())
        .peekable();
    if with_sightings.peek().is_none() {
        return Vec::new();
    }
    let mut objects = ObjectListBuilder::for_alert(publication);
    // A sighting cannot refer to an observable, so that of a context value refers to the report.
    let mut indicators = BTreeMap::new();
    for item in &alert.indicators {
        if !alert.is_context(item) {
            indicators.insert(&item.iid, item);
        }
    }

    for (member, response) in with_sightings {
        objects.set_author(publisher, *member);
        for sighting in &response.sightings {
            let of = if let Some(iid) = &sighting.of
                && let Some(item) = indicators.get(iid)
            {
                format!("indicator--{}", publication.indicator_uuid(item))
            } else {
                report_id(alert.id)
            };

            let is_negative = !sighting.is_positive();
            let count = if is_negative { Some(0) } else { sighting.count };
            let fields = json!({
                "sighting_of_ref": of, "first_seen": sighting.first_seen, "last_seen": sighting.last_seen, "count": count,
                "where_sighted_refs": [objects.author], "description": sighting.kind,
                "x_opencti_negative": is_negative.then_some(true),
                "extensions": extension(json!({
                    "iid": sighting.id, "observed": sighting.of, "where": sighting.location, "source": sighting.source,
                    "count": sighting.count.filter(|_| is_negative),
                })),
            });

            objects.is_revoked = publication.is_cancelled()
                || response
                    .sightings
                    .iter()
                    .any(|later| later.replaces.as_ref() == Some(&sighting.id));
            objects.add_sighting(*member, &sighting.id, fields);
        }
    }
    objects.list
}

/// Overwrites the sightings of an alert that is gone with revoked ones that have no content.
fn withdrawn_sightings(publication: Publication<'_>) -> Vec<Object> {
    let mut objects = ObjectListBuilder::for_alert(publication);
    let report = report_id(publication.alert.id);

    let mut author = None;
    for (member, id) in &publication.history.gone_sightings {
        if author.replace(member) != Some(member) {
            objects.set_author(publication.publisher, *member);
        }

        let fields = json!({"sighting_of_ref": report, "count": 0, "description": "Withdrawn"});
        objects.add_sighting(*member, id, fields);
    }

    objects.list
}

/// Returns the identity object for a contact. For a contact that has left or expired, only the name is exported.
pub fn contact(contact: &ContactView, history: &History, publisher: &Publisher) -> Vec<Object> {
    let has_left = contact.status == ContactStatus::Left;
    let mut objects = ObjectListBuilder::new(contact.id, history, contact.tlp, &[], has_left);
    objects.set_author(publisher, contact.owner);

    let class = match contact.party {
        Some(Party::Person) => "individual",
        Some(Party::Organisation) => "organization",
        Some(Party::Team) | None => "group",
    };

    let addresses = contact
        .phones
        .iter()
        .map(|phone| &*phone.number)
        .chain(contact.emails.iter().map(|email| &*email.address));

    let extension_fields = json!({
        "contact": contact.id, "agency": contact.agency, "team": contact.team, "languages": contact.languages,
        "chat": contact.chat, "keys": contact.keys, "valid_until": contact.valid_until, "audience": contact.audience,
    });
    let fields = match has_left || history.is_expired {
        true => json!({"name": format!("ENDED: {}", contact.name), "identity_class": class}),
        false => json!({
            "name": contact.name, "identity_class": class, "roles": [contact.role], "description": contact.note,
            "contact_information": Vec::from_iter(addresses).join("\n"), "extensions": extension(extension_fields),
        }),
    };
    objects.add("identity", "", "", fields);
    objects.list
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;

    use super::*;
    use crate::export::fixtures::{self, Fixture, pretty};

    #[test]
    fn alerts_match_golden_files() {
        assert_snapshot!("active", pretty(alert(Fixture::active().publication())));
        assert_snapshot!(
            "cancelled",
            pretty(alert(Fixture::cancelled().publication()))
        );
    }

    #[test]
    fn responses_and_sightings_match_golden_files() {
        assert_snapshot!(
            "responses",
            pretty(responses(Fixture::active().publication()))
        );
        assert_snapshot!(
            "sightings",
            pretty(sightings(Fixture::active().publication()))
        );
    }

    #[test]
    fn context_values_are_never_live_indicators() {
        let mut fixture = Fixture::active();
        fixture.alert.handling.push(Handling::NoAutomatedAction);
        fixture.history.inventory.elements.clear();

        let of_type = |fixture: &Fixture, kind: &str| {
            Vec::from_iter(
                alert(fixture.publication())
                    .into_iter()
                    .filter(|object| object["type"] == kind),
            )
        };
        let withdrawn = of_type(&fixture, "indicator");
        assert!(
            withdrawn.len() == 3 && withdrawn.iter().all(|object| object["name"] == "Withdrawn")
        );

        fixture.history.revisions.truncate(1);
        assert!(of_type(&fixture, "indicator").is_empty());
        assert_eq!(
            of_type(&fixture, "domain-name")[0]["value"],
            "update.example"
        );
    }

    proptest::proptest! {
        #[test]
        fn every_object_has_a_predicted_type_a_version_and_valid_references(
            keep: [bool; 9],
            value in "192\\.0\\.2\\.1|2001:db8::/32|a\\.example|http://a\\.example/|a@a\\.example|[a-f]{32}|[a-f]{56}|a\\.example:1",
        ) {
            let mut fixture = if keep[0] {
                Fixture::active()
            } else {
                Fixture::cancelled()
            };
            let view = &mut fixture.alert;
            let history = &mut fixture.history;

            view.indicators[1] = Indicator {
                iid: "i-2".into(),
                value: Some(value),
                to_ids: Some(false),
                ..Indicator::default()
            };
            view.indicators[1].normalize().unwrap();
            view.indicators.retain(|_| keep[1]);
            view.indicators_total = view.indicators.len() as u64;
            view.vulnerabilities.retain(|_| keep[2]);
            view.instruction.take_if(|_| !keep[3]);

            view.timeline.retain(|_| keep[4]);
            view.translations.retain(|_, _| keep[5]);
            view.countries.retain(|_| keep[6]);
            history.revisions.truncate(1 + usize::from(keep[7]));
            history
                .inventory
                .elements
                .extend(ElementKind::ALL.map(fixtures::removed));
            history.inventory.elements.retain(|_, _| keep[8]);

            let contents = (!keep[8]).then(|| fixture.alert.contents());
            let publication = fixture.publication();
            let objects = alert(publication);
            let kind = |object: &Object| object["type"].as_str().unwrap().to_owned();
            assert!(
                objects
                    .iter()
                    .all(|object| may_contain_type(&kind(object), contents)
                        && !version(object).is_empty())
            );

            let mut own = objects
                .iter()
                .filter(|object| object.get("object_marking_refs").is_some());
            assert!(own.all(|object| object["extensions"][shared::EXTENSION].is_object()));

            for target in sightings(publication)
                .iter()
                .filter_map(|object| object.get("sighting_of_ref"))
            {
                assert!(objects.iter().any(|object| object["id"] == *target));
            }

            let roster = contact(
                &fixtures::contact(),
                publication.history,
                publication.publisher,
            );
            for (list, types) in [
                (responses(publication), RESPONSE_TYPES),
                (sightings(publication), SIGHTING_TYPES),
                (roster, CONTACT_TYPES),
            ] {
                assert!(list.iter().all(|object| types.contains(&&*kind(object))));
            }

            assert!(
                !may_contain_type("indicator", Some(Contents::default()))
                    && !may_contain_type("malware", None)
            );
        }
    }

    #[test]
    fn contact_matches_golden_file() {
        let Fixture {
            history, publisher, ..
        } = Fixture::active();
        assert_snapshot!(
            "contact",
            pretty(contact(&fixtures::contact(), &history, &publisher))
        );
    }
}
