//! What another federation reads from the exports.

use serde_json::json;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{Handling, Tlp};

use super::fixtures::Fixture;
use super::{cap, csaf, misp, stix};
use crate::{Format, ImportDefaults, ImportedItem};

fn public_fixture() -> Fixture {
    let mut fixture = Fixture::active();
    fixture.alert.tlp = Tlp::Clear;
    fixture.alert.audience = None;
    fixture.history.inventory.tags.clear();
    fixture
}

fn import(text: &str, format: Format) -> AlertDraft {
    let defaults = ImportDefaults {
        federation: Some("another".to_owned()),
        ..ImportDefaults::default()
    };
    let mut items = crate::import::import(text.as_bytes(), format, &defaults);
    match items.next().map(|item| item.result) {
        Some(Ok(ImportedItem::Alert(draft))) => *draft,
        other => panic!("{format:?}: {other:?}"),
    }
}

#[test]
fn every_handling_restriction_survives_every_format() {
    let mut fixture = public_fixture();
    for &rule in Handling::ALL {
        fixture.alert.handling = vec![rule];
        let publication = fixture.publication();
        let bundle = json!({"type": "bundle", "objects": stix::alert(publication)});

        for (text, format) in [
            (bundle.to_string(), Format::Stix),
            (misp::event(publication).to_string(), Format::Misp),
            (csaf::document(publication).to_string(), Format::Csaf),
            (cap::message(publication), Format::Cap),
        ] {
            assert_eq!(import(&text, format).handling, [rule], "{format:?}");
        }
    }
}

#[test]
fn cap_parameters_are_read_only_from_messages_of_vatra() {
    let fixture = public_fixture();
    let message = cap::message(fixture.publication());
    let code = &fixture.alert.classification[0];

    let own = import(&message, Format::Cap);
    assert_eq!(own.vulnerabilities, fixture.alert.vulnerabilities);
    assert_eq!(own.sectors.len(), fixture.alert.sectors.len());
    assert!(own.classification.contains(code));

    let foreign = import(&message.replace("vatra:origin", "other"), Format::Cap);
    assert!(foreign.vulnerabilities.is_empty());
    assert_ne!(foreign.sectors, own.sectors);
    assert!(!foreign.classification.contains(code));
}
