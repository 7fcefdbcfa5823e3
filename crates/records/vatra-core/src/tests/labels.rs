//! Writes that follow or accompany a raised label, and that could overtake it (invariant S7).

use serde_json::{Value, json};
use vatra_protocol::erasure::Statement;
use vatra_schema::SectionId;
use vatra_schema::draft::ResponseDraft;

use super::*;
use crate::local::UpsertOptions;

fn domains(prefix: &str, count: usize) -> Vec<Value> {
    let domain = |number| json!({"value": format!("{prefix}-{number}.example")});
    (0..count).map(domain).collect()
}

/// Returns the import of an extreme alert.
fn import(label: &str, indicators: &[Value]) -> LocalOp {
    let draft = json!({
        "kind": "threat", "title": "List", "severity": "extreme", "sectors": ["energy"], "tlp": label,
        "external_id": "feed", "indicators": indicators,
    });
    let draft = AlertDraft::from_json(draft.to_string().as_bytes()).unwrap();

    let class = draft.class();
    let creates = draft.into_creates(testing::member(UA), [0; 16]).unwrap();
    LocalOp::Upsert {
        create: Box::new(creates.alert),
        parts: creates.parts,
        class,
        options: UpsertOptions::default(),
    }
}

fn update(record: RecordId, fields: &Value) -> LocalOp {
    let patch = Box::new(AlertPatch::from_json(fields.to_string().as_bytes()).unwrap());
    LocalOp::PatchAlert { record, patch }
}

/// Returns the encoded changes that the last round has stored.
fn stored_changes(fixture: &Fixture) -> Vec<Vec<u8>> {
    let entries = fixture.stored_entries();
    let changes = entries.iter().flat_map(|entry| entry.changes());
    changes
        .filter_map(|(_, _, bytes)| Some(bytes?.to_vec()))
        .collect()
}

/// Performs `op`, and returns its changes that contain the word "secret".
fn secret_changes(fixture: &mut Fixture, op: LocalOp) -> Vec<Change> {
    fixture.write(op).unwrap();

    let mut changes = stored_changes(fixture);
    changes.retain(|bytes| String::from_utf8_lossy(bytes).contains("secret"));
    changes
        .iter()
        .map(|bytes| Change::decode(bytes).unwrap())
        .collect()
}

#[test]
fn indicator_goes_to_a_part_that_no_lower_label_has_listed() {
    let first = domains("first", 400);
    let secret = domains("secret", 1);
    let both = [first.clone(), secret.clone()].concat();
    let record = import("clear", &first).record(testing::member(UA));

    let raise = set_field(record, "tlp", "green");
    let addition = json!({"indicators": {"add": secret}});
    let with_raise = json!({"indicators": {"add": secret}, "tlp": "green"});
    for (earlier, op) in [
        (vec![raise.clone()], update(record, &addition)),
        (vec![raise], import("clear", &both)),
        (Vec::new(), update(record, &with_raise)),
        (Vec::new(), import("green", &both)),
    ] {
        let mut fixture = Fixture::new();
        fixture.write(import("clear", &first)).unwrap();
        fixture.round(earlier).unwrap();

        let changes = secret_changes(&mut fixture, op);
        let [Change::Create(part)] = &changes[..] else {
            panic!("expected a new part, found {changes:?}");
        };

        // The number of parts is limited, so later additions must share the new one.
        let mut fixture = fixture.restart(load_fence);
        let next = json!({"indicators": {"add": domains("next-secret", 1)}});
        let changes = secret_changes(&mut fixture, update(record, &next));
        let part = record_id(testing::member(UA), part);
        assert!(
            matches!(&changes[..], [Change::Edit(edit)] if edit.record == part),
            "{changes:?}"
        );
    }
}

#[test]
fn every_edit_of_a_split_patch_has_its_raise() {
    let mut fixture = Fixture::new();
    let record = fixture
        .write(import("clear", &domains("first", 200)))
        .unwrap()
        .record;

    let fields = json!({"indicators": domains("secret", 200), "tlp": "green", "body": "secret ".repeat(4_000)});
    let changes = secret_changes(&mut fixture, update(record, &fields));

    let mut edit_count = 0;
    for change in changes {
        if let Change::Edit(edit) = change {
            assert_eq!((edit.record, edit.section), (record, SectionId::Core));
            assert!(edit.ops.contains(&testing::text("tlp", "green")));
            edit_count += 1;
        }
    }
    assert!(edit_count > 1, "the patch fits in one edit");
}

#[test]
fn urgent_response_expedites_the_raise_that_it_waits_for() {
    let mut fixture = Fixture::new();
    let record = fixture.write(import("clear", &[])).unwrap().record;
    let raise = fixture.write(set_field(record, "tlp", "green")).unwrap();
    for number in 0..20 {
        fixture.write(alert(number, Class::Routine)).unwrap();
    }

    let draft = Box::new(ResponseDraft::from_json(br#"{"assistance":"requested"}"#).unwrap());
    fixture.write(LocalOp::Respond { record, draft }).unwrap();

    let entries = vec![(raise.log, raise.seq.0)];
    assert!(stored_changes(&fixture).contains(&Statement::Expedite { entries }.encode()));
}
