//! STIX objects that are shared between records: markings, members, sectors, countries and the Vatra extension
//! definition.

use std::sync::LazyLock;

use serde_json::{Value, json};
use vatra_protocol::MemberCode;
use vatra_schema::enums::{Handling, Sector, Tlp};
use vatra_schema::foreign::named_uuid;

use crate::export::{Publisher, sector_names, strip_empty, tlp_label};

/// ID of the extension that carries the fields for which STIX has no property.
pub(super) const EXTENSION: &str = "extension-definition--7b0f6c1e-52d4-4a9b-9c37-e18a4d65f2b0";
/// ID of the extension that declares the OpenCTI properties, so that strict parsers accept them.
pub(super) const OPENCTI_EXTENSION: &str =
    "extension-definition--3d5a9c47-8e21-4b6f-a0d3-6c17f4b29e85";
/// Fixed creation time of the shared objects.
const CREATED: &str = "2026-01-01T00:00:00.000Z";

fn object(kind: &str, name: &str, mut fields: Value) -> Value {
    fields["type"] = kind.into();
    fields["spec_version"] = "2.1".into();
    fields["id"] = format!(
        "{kind}--{}",
        named_uuid(&[kind.as_bytes(), name.as_bytes()])
    )
    .into();
    fields["created"] = CREATED.into();
    fields["modified"] = (kind != "marking-definition").then_some(CREATED).into();
    strip_empty(fields)
}

/// The identity that authored the Vatra extension, followed by the extension definition.
pub(super) static EXTENSION_OBJECTS: LazyLock<[Value; 2]> = LazyLock::new(extension);

pub(super) static OPENCTI_DEFINITION: LazyLock<Value> = LazyLock::new(|| {
    let fields = json!({
        "name": "OpenCTI properties", "created_by_ref": EXTENSION_OBJECTS[0]["id"], "version": "1.0.0",
        "extension_types": ["toplevel-property-extension"], "schema": "The properties have the same meaning as in OpenCTI.",
        "extension_properties": ["x_opencti_detection", "x_opencti_negative", "x_opencti_score"],
    });
    let mut definition = object("extension-definition", "", fields);
    definition["id"] = OPENCTI_EXTENSION.into();
    definition
});

pub(super) static TLPS: LazyLock<Vec<Value>> =
    LazyLock::new(|| Tlp::ALL.iter().copied().map(tlp).collect());
pub(super) static SECTORS: LazyLock<Vec<Value>> =
    LazyLock::new(|| Sector::ALL.iter().copied().map(sector).collect());

fn extension() -> [Value; 2] {
    let project = object(
        "identity",
        "vatra",
        json!({"name": "Vatra", "identity_class": "system"}),
    );
    let fields = json!({
        "name": "Vatra", "created_by_ref": project["id"], "version": "1.0.0", "extension_types": ["property-extension"],
        "schema": "Fields of alerts, responses and contacts, as defined in the OpenAPI description of a Vatra node.",
    });
    let mut definition = object("extension-definition", "", fields);
    definition["id"] = EXTENSION.into();
    [project, definition]
}

/// Returns a TLP 2.0 marking definition, as published by OASIS.
fn tlp(tlp: Tlp) -> Value {
    let uuid = match tlp {
        Tlp::Clear => "94868c89-83c2-464b-929b-a1a8aa3c8487",
        Tlp::Green => "bab4a63c-aed9-4cf5-a766-dfca5abac2bb",
        Tlp::Amber => "55d920b0-5e8b-4f79-9ee9-91f868d9b421",
        Tlp::AmberStrict => "939a9414-2ddd-4d32-a0cd-375ea402b003",
        Tlp::Red => "e828b379-4e03-4974-9ac4-e53a884c97c1",
    };
    json!({
        "type": "marking-definition", "spec_version": "2.1", "id": format!("marking-definition--{uuid}"),
        "created": "2022-10-01T00:00:00.000Z", "name": tlp_label(tlp),
        "extensions": {"extension-definition--60a3c5c5-0d10-413e-aab3-9e08dde9e88d": {
            "extension_type": "property-extension", "tlp_2_0": tlp,
        }},
    })
}

pub(super) fn handling(handling: Handling) -> Value {
    let name = handling.as_str().to_uppercase();
    object(
        "marking-definition",
        &name,
        json!({"definition_type": "statement", "definition": {"statement": name}}),
    )
}

pub(super) fn member(publisher: &Publisher, member: MemberCode) -> Value {
    object(
        "identity",
        member.as_str(),
        json!({"name": publisher.name_of(member), "identity_class": "organization"}),
    )
}

fn sector(sector: Sector) -> Value {
    object(
        "identity",
        sector.as_str(),
        json!({"name": sector, "identity_class": "class", "sectors": [sector_names(sector).0]}),
    )
}

pub(super) fn country(code: &str) -> Value {
    let fields = if code == "EU" {
        json!({"name": code, "region": "europe"})
    } else {
        json!({"name": code, "country": code})
    };
    object("location", code, fields)
}

/// Returns every shared object that an exported record can reference.
pub fn all_shared(publisher: &Publisher) -> Vec<super::Object> {
    let mut all = Vec::from(extension());
    all.push(OPENCTI_DEFINITION.clone());
    all.extend(Tlp::ALL.iter().copied().map(tlp));
    all.extend(Handling::ALL.iter().copied().map(handling));
    all.extend(
        publisher
            .members
            .keys()
            .map(|code| member(publisher, *code)),
    );

    all.extend(Sector::ALL.iter().copied().map(sector));
    all.extend(
        ('A'..='Z')
            .flat_map(|first| ('A'..='Z').map(move |second| country(&format!("{first}{second}")))),
    );
    all.into_iter().map(super::Object::Owned).collect()
}
