//! Sealing, labels, and the invalidation of events that fewer readers may see (guarantee P6).

use vatra_seal::SealingKeys;

use super::*;

const SECRET: &str = "the substation is unguarded";

/// Returns a core whose last round has published a TLP:AMBER alert for LT and UA.
fn with_sealed_alert() -> (Fixture, WriteResult) {
    let mut fixture = Fixture::new();
    let sealing = SealingConfig {
        keys: SealingKeys::new([&[UA; 32]]),
        hold: Vec::new(),
    };
    fixture.core.set_sealing(sealing).unwrap();

    let json = format!(
        r#"{{"kind":"outage","title":"{SECRET}","severity":"minor","sectors":["energy"],"tlp":"amber","audience":["LT","UA"]}}"#
    );
    let draft = AlertDraft::from_json(json.as_bytes()).unwrap();
    let op = LocalOp::Create {
        class: draft.class(),
        create: Box::new(draft.into_create(testing::member(UA), [0; 16]).unwrap()),
        parts: Vec::new(),
    };

    let written = fixture.write(op).unwrap();
    (fixture, written)
}

/// Returns whether a relay can read [`SECRET`] in the entries of the last round.
fn reveals_secret(fixture: &Fixture) -> bool {
    fixture
        .stored_entries()
        .iter()
        .any(|entry| String::from_utf8_lossy(&entry.entry().encode_changes()).contains(SECRET))
}

/// Returns the position up to which the last round has invalidated cached events.
fn stale_to(fixture: &Fixture) -> Option<Position> {
    let positions = fixture.outputs.iter().filter_map(|output| match output {
        Output::Readers(update) => update.stale_to,
        _ => None,
    });
    positions.max()
}

#[test]
fn no_entry_about_a_sealed_alert_has_its_text() {
    let (mut fixture, sealed) = with_sealed_alert();
    assert!(!reveals_secret(&fixture), "creation");

    fixture
        .write(set_field(sealed.record, "event", SECRET))
        .unwrap();
    assert!(!reveals_secret(&fixture), "edit");

    fixture.write(erase(sealed.record, SECRET)).unwrap();
    assert!(!reveals_secret(&fixture), "erasure");

    fixture.write(draft(SECRET)).unwrap();
    assert!(reveals_secret(&fixture), "an unsealed alert is readable");
}

#[test]
fn raised_label_and_erasure_invalidate_earlier_events() {
    let (mut fixture, WriteResult { record, .. }) = with_sealed_alert();
    let edited = fixture.write(patch(record, "two")).unwrap();
    assert_eq!(stale_to(&fixture), None);

    let raised = fixture.write(set_field(record, "tlp", "red")).unwrap();
    assert!(stale_to(&fixture) >= Some(edited.position));

    fixture.write(erase(record, "mistake")).unwrap();
    assert!(stale_to(&fixture) >= Some(raised.position));
}

#[test]
fn edit_neither_lowers_a_label_nor_restricts_an_unsealed_alert() {
    let (mut fixture, sealed) = with_sealed_alert();
    let lowered = fixture.write(set_field(sealed.record, "tlp", "green"));
    assert!(
        matches!(lowered, Err(LocalError::Forbidden(_))),
        "{lowered:?}"
    );

    let unsealed = fixture.write(draft("one")).unwrap();
    let raised = fixture.write(set_field(unsealed.record, "tlp", "amber"));
    assert_eq!(raised, Err(LocalError::NotSealed));
}

#[test]
fn record_above_the_clearance_cannot_be_changed() {
    let (mut fixture, WriteResult { record, .. }) = with_sealed_alert();
    fixture.options.clearance = Tlp::Green;

    for op in [patch(record, "two"), erase(record, "mistake")] {
        assert_eq!(fixture.write(op), Err(LocalError::NotFound(record)));
    }
}
