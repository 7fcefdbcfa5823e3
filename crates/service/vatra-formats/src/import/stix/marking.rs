//! Interpretation of STIX markings: the various encodings of TLP, PAP, statements and unrecognised markings.

use vatra_schema::enums::{Handling, Tlp};

use crate::import::json::{Fields, elements, parse_object, scalar, texts};
use crate::import::label::{self, Label};

/// Well-known marking definitions: TLP 1 (STIX 2.1 section 7.2.1.4), TLP 2.0 (FIRST), and OpenCTI's AMBER+STRICT, which
/// predates FIRST's.
const WELL_KNOWN_MARKINGS: &[(&str, Tlp)] = &[
    (
        "marking-definition--613f2e26-407d-48c7-9eca-b8e91df99dc9",
        Tlp::Clear,
    ),
    (
        "marking-definition--34098fce-860f-48ae-8e50-ebd3cc5e41da",
        Tlp::Green,
    ),
    (
        "marking-definition--f88d31f6-486f-44da-b317-01333bde0b82",
        Tlp::Amber,
    ),
    (
        "marking-definition--5e57c739-391a-4eb3-b6be-7d15ca92d5ed",
        Tlp::Red,
    ),
    (
        "marking-definition--94868c89-83c2-464b-929b-a1a8aa3c8487",
        Tlp::Clear,
    ),
    (
        "marking-definition--bab4a63c-aed9-4cf5-a766-dfca5abac2bb",
        Tlp::Green,
    ),
    (
        "marking-definition--55d920b0-5e8b-4f79-9ee9-91f868d9b421",
        Tlp::Amber,
    ),
    (
        "marking-definition--939a9414-2ddd-4d32-a0cd-375ea402b003",
        Tlp::AmberStrict,
    ),
    (
        "marking-definition--e828b379-4e03-4974-9ac4-e53a884c97c1",
        Tlp::Red,
    ),
    (
        "marking-definition--826578e1-40ad-459f-bc73-ede076f81f37",
        Tlp::AmberStrict,
    ),
];

/// OpenCTI extensions that describe how a marking is stored and displayed. They impose no restrictions.
const TECHNICAL_EXTENSIONS: &[&str] = &[
    "extension-definition--ea279b3e-5c71-4632-ac08-831c66a786ba",
    "extension-definition--322b8f77-262a-4cb8-a915-1e441e00329b",
    "extension-definition--f93e2c80-4231-4f9a-af8b-95c9bd566a82",
];

/// ID of the extension for markings of the Access Control Specification (ACS) 3.0, which CISA uses.
const ACS_EXTENSION: &str = "extension-definition--3a65884d-005a-4290-8335-cb2d778a83ce";
/// The ACS determination "approved for public release", followed by those that do not restrict it.
const PUBLIC_DETERMINATIONS: [&str; 4] = [
    "PUBREL",
    "INFORMATION-DIRECTLY-RELATED-TO-CYBERSECURITY-THREAT",
    "PII-NOT-PRESENT",
    "AIS",
];

/// The meaning of a marking definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    Tlp(Tlp),
    /// A restriction on how recipients may use the object.
    Handling(Handling),
    /// Free text, such as a copyright notice.
    Statement,
    /// An unrecognised marking, which may be more restrictive than any other label on the object.
    Unknown,
}

/// Returns the meaning of a well-known marking ID, which needs no definition in the file.
pub(super) fn well_known(id: &str) -> Option<Meaning> {
    WELL_KNOWN_MARKINGS
        .iter()
        .find(|(candidate, _)| *candidate == id)
        .map(|(_, tlp)| Meaning::Tlp(*tlp))
}

/// Interprets a `marking-definition` object.
///
/// OpenCTI encodes TLP either with only a type and a name, or as the statement "custom" with the actual value in its
/// own properties.
pub(super) fn parse_definition(marking: &Fields<'_>) -> Meaning {
    let extensions = marking.object("extensions");
    if let Some(word) = extensions
        .iter()
        .find_map(|(_, extension)| parse_object(extension)?.text("tlp_2_0"))
    {
        return Meaning::Tlp(tlp(&word));
    }

    let kind = marking
        .text("x_opencti_definition_type")
        .or_else(|| marking.text("definition_type"))
        .unwrap_or_default()
        .to_ascii_lowercase();
    let text = definition_text(marking, &kind);
    if kind == "tlp" {
        return Meaning::Tlp(tlp(&text));
    }

    let is_technical = |(id, _): &(&str, _)| TECHNICAL_EXTENSIONS.contains(id);
    if !extensions.iter().all(|extension| is_technical(&extension)) {
        let is_public = |(id, acs)| {
            id == ACS_EXTENSION && parse_object(acs).is_some_and(|acs| is_public_release(&acs))
        };
        let is_only_acs =
            kind.is_empty() && label::find_tlp_in_text(&text).is_none_or(|tlp| tlp == Tlp::Clear);
        let is_clear = is_only_acs
            && extensions
                .iter()
                .all(|extension| is_technical(&extension) || is_public(extension));
        return if is_clear {
            Meaning::Tlp(Tlp::Clear)
        } else {
            Meaning::Unknown
        };
    }

    if let Some(tlp) = label::parse_tlp_tag(&text).or_else(|| label::find_tlp_in_text(&text)) {
        return Meaning::Tlp(tlp);
    }
    if let Some(handling) = label::parse_pap(&text) {
        return Meaning::Handling(handling);
    }

    match kind.as_str() {
        "pap" => Meaning::Handling(Handling::PapRed),
        "statement" => Meaning::Statement,
        _ => Meaning::Unknown,
    }
}

/// Returns the value of a marking whose definition type is `kind`, from the first property that has one.
fn definition_text<'a>(marking: &Fields<'a>, kind: &str) -> std::borrow::Cow<'a, str> {
    let definition = marking.object("definition");
    let inside = definition
        .iter()
        .find(|(key, _)| key.eq_ignore_ascii_case(kind))
        .and_then(|(_, text)| scalar(text));

    marking
        .text("x_opencti_definition")
        .or(inside)
        .or_else(|| marking.text("definition"))
        .or_else(|| marking.text("name"))
        .unwrap_or_default()
}

/// Returns whether an ACS marking is unclassified, approves public release, and has no other control or denial.
fn is_public_release(acs: &Fields<'_>) -> bool {
    let controls = acs.object("control_set");
    let is_open = controls.iter().all(|(name, value)| match name {
        "classification" => scalar(value).is_some_and(|level| level == "U"),
        "formal_determination" => texts(value)
            .iter()
            .all(|word| PUBLIC_DETERMINATIONS.contains(&&**word)),
        _ => false,
    });

    let mut rules = ["further_sharing", "access_privilege"]
        .into_iter()
        .flat_map(|key| acs.objects(key));
    is_open
        && controls
            .texts("formal_determination")
            .iter()
            .any(|word| word == PUBLIC_DETERMINATIONS[0])
        && rules.all(|rule| {
            rule.text("rule_effect")
                .is_some_and(|effect| effect == "permit")
        })
        && !acs
            .texts("policy_reference")
            .iter()
            .any(|policy| policy.contains("sharedefault=deny"))
}

/// Returns the IDs of an object's markings, including granular markings.
///
/// A malformed reference is returned as raw text, so that it is treated as an unrecognised marking.
pub(super) fn ids(object: &Fields<'_>) -> Vec<String> {
    let mut ids = Vec::new();
    let mut add = |value: &serde_json::value::RawValue| {
        ids.push(match scalar(value) {
            Some(id) => id.into_owned(),
            None => value.get().chars().take(80).collect(),
        });
    };
    for refs in object.all("object_marking_refs") {
        if refs.get().starts_with('[') {
            for element in elements(Some(refs)).0 {
                add(element);
            }
        } else {
            add(refs);
        }
    }

    for granular in object
        .all("granular_markings")
        .flat_map(|list| elements(Some(list)).0)
    {
        match parse_object(granular) {
            // A granular marking may specify only a language and have no `marking_ref`.
            Some(marking) => {
                for reference in marking.all("marking_ref") {
                    add(reference);
                }
            }
            None => add(granular),
        }
    }

    ids
}

/// Returns the restrictions that an object expresses without markings: labels such as `tlp:amber`, custom properties
/// such as `x_tlp`, and OpenCTI's `granted_refs`.
pub(super) fn inline_label(object: &Fields<'_>) -> Label {
    let tlp = object
        .texts("labels")
        .iter()
        .filter_map(|text| label::parse_tlp_tag(text))
        .max();

    let is_granted = |fields: &Fields<'_>| {
        fields
            .get("granted_refs")
            .is_some_and(|refs| refs.get() != "[]")
    };
    let is_restricted = object
        .object("extensions")
        .iter()
        .filter_map(|(_, value)| parse_object(value))
        .any(|ext| is_granted(&ext));
    let mut label = Label {
        tlp,
        is_restricted,
        ..Label::default()
    };
    label.merge(Label::from_tlp_properties(object));
    label
}

/// Parses a TLP label with or without its prefix, such as `GREEN` or `TLP:GREEN`.
fn tlp(text: &str) -> Tlp {
    label::parse_tlp_tag(text).unwrap_or_else(|| label::parse_tlp_colour(text))
}
