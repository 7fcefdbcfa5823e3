//! The classes in which urgent changes and their dependencies are signed (guarantee P9).

use vatra_protocol::erasure::Statement;

use super::*;

/// Writes `op`, and returns the entry that has its change.
fn entry_of(fixture: &mut Fixture, op: LocalOp) -> Arc<CheckedEntry> {
    let seq = fixture.write(op).unwrap().seq;
    let mut entries = fixture.stored_entries().into_iter();
    entries.find(|entry| entry.header().seq == seq).unwrap()
}

#[test]
fn cancellation_of_a_routine_alert_is_flash() {
    let mut fixture = Fixture::new();
    let record = fixture.write(draft("one")).unwrap().record;

    let entry = entry_of(&mut fixture, set_field(record, "status", "cancelled"));
    assert_eq!(entry.header().class, Class::Flash);
}

#[test]
fn edit_is_flash_if_the_alert_is_urgent_before_or_after_it() {
    let mut fixture = Fixture::new();
    let record = fixture.write(draft("one")).unwrap().record;

    // Each patch asks for a low class, as a source does. It would otherwise be flash because of the severity alone.
    for (field, value, expected) in [
        ("title", "two", Class::Routine),
        ("severity", "severe", Class::Flash),
        ("title", "three", Class::Flash),
        ("urgency", "past", Class::Flash),
        ("title", "four", Class::Routine),
        ("urgency", "immediate", Class::Flash),
        ("status", "resolved", Class::Flash),
    ] {
        let json = format!(r#"{{"class":"routine","{field}":"{value}"}}"#);
        let patch = Box::new(AlertPatch::from_json(json.as_bytes()).unwrap());

        let entry = entry_of(&mut fixture, LocalOp::PatchAlert { record, patch });
        assert_eq!(entry.header().class, expected, "{json}");
    }
}

#[test]
fn escalation_expedites_the_entry_that_it_depends_on() {
    let mut fixture = Fixture::new();
    let created = fixture.write(draft("one")).unwrap();

    let entry = entry_of(
        &mut fixture,
        set_field(created.record, "severity", "extreme"),
    );
    assert_eq!(entry.header().class, Class::Flash);

    let expected = Statement::Expedite {
        entries: vec![(created.log, created.seq.0)],
    };
    let statement = fixture
        .stored_entries()
        .iter()
        .flat_map(|entry| &entry.entry().changes)
        .find_map(|slot| Statement::decode(slot.bytes()?));
    assert_eq!(statement, Some(expected));
}

#[test]
fn undelivered_flash_alert_cannot_overtake_its_erasure() {
    for (class, expected) in [
        (Class::Flash, Class::Flash),
        (Class::Routine, Class::FollowUp),
    ] {
        let mut fixture = Fixture::new();
        let record = fixture.write(alert(1, class)).unwrap().record;

        let entry = entry_of(&mut fixture, erase(record, "mistake"));
        assert_eq!(entry.header().class, expected);
    }
}
