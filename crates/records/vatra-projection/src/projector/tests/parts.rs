//! Subscribers receive events for alerts, never for parts. Adding or removing a part emits an alert update.

use vatra_schema::draft::{AlertCreates, AlertDraft};

use super::*;

/// Returns the creates and the ID of an alert from UA that is large enough to have two parts.
fn large_alert() -> (AlertCreates, RecordId) {
    let json =
        br#"{"kind":"threat","title":"t","severity":"minor","sectors":["energy"],"tlp":"green"}"#;
    let mut draft = AlertDraft::from_json(json).expect("draft should be valid");
    let indicator = |number: usize| {
        format!(r#"{{"iid":"i{number}","type":"domain","value":"h{number}.example"}}"#)
    };
    draft.indicators = (0..600)
        .map(|number| serde_json::from_str(&indicator(number)).expect("indicator should be valid"))
        .collect();

    let creates = draft
        .into_creates(member(UA), [7; 16])
        .expect("draft should split into parts");
    assert_eq!(creates.parts.len(), 2);

    let id = record_id(member(UA), &creates.alert);
    (creates, id)
}

/// Returns the events that a subscriber receives when it replays the stream.
fn replayed(fixture: &ProjectorFixture) -> Vec<(EventType, RecordId)> {
    let (events, _) = fixture
        .projector
        .views
        .events(Position(0), PAGE_ROWS_MAX)
        .expect("store should be readable");
    events
        .iter()
        .map(|event| (event.event_type, event.record))
        .collect()
}

#[test]
fn alert_with_parts_emits_one_event() {
    let (creates, id) = large_alert();
    let mut fixture = ProjectorFixture::new();
    let changes: Vec<Change> = std::iter::once(creates.alert)
        .chain(creates.parts)
        .map(Change::Create)
        .collect();
    let entries = changes
        .into_iter()
        .map(|change| fixture.entry(UA, &[change]))
        .collect();
    assert_eq!(fixture.ingest(entries).0, [(EventType::AlertCreated, id)]);
    assert_eq!(replayed(&fixture), [(EventType::AlertCreated, id)]);
    assert_eq!(fixture.projector.state.alerts, 1, "parts are not counted");
    assert_eq!(fixture.projector.state.contacts, 0, "parts are not counted");
}

#[test]
fn part_emits_update_once_its_alert_exists() {
    let (creates, id) = large_alert();
    let [first, second] =
        <[Create; 2]>::try_from(creates.parts).expect("alert should have two parts");
    let mut fixture = ProjectorFixture::new();
    assert_eq!(
        fixture.publish(UA, Change::Create(first.clone())),
        [],
        "the alert is not known yet"
    );
    assert_eq!(
        fixture.publish(UA, Change::Create(creates.alert.clone())),
        [EventType::AlertCreated]
    );
    assert_eq!(
        fixture.publish(UA, Change::Create(second.clone())),
        [EventType::AlertUpdated]
    );
    assert_eq!(
        replayed(&fixture),
        [(EventType::AlertCreated, id), (EventType::AlertUpdated, id)]
    );
    assert_eq!(
        fixture.history_len(id),
        1,
        "a notice must not appear in the history"
    );

    // A part that the alert does not reference is ignored, regardless of its author.
    let mut stray = second.clone();
    stray.id_seed = vatra_schema::part::PartName {
        alert: id,
        file: None,
        number: 9,
    }
    .id_seed();
    assert_eq!(fixture.publish(UA, Change::Create(stray.clone())), []);
    assert_eq!(
        fixture.publish(
            LT,
            Change::Create(Create {
                writers: vec![member(LT)],
                ..stray
            })
        ),
        []
    );

    // A node that receives the same changes in a different order converges on the same state.
    let mut other = ProjectorFixture::new();
    for create in [second, first, creates.alert] {
        other.publish(UA, Change::Create(create));
    }
    assert_eq!(other.alert(id).indicators_total, 600);
}

#[test]
fn retracted_part_emits_alert_update() {
    let (creates, id) = large_alert();
    let mut fixture = ProjectorFixture::new();
    let alert = fixture.entry(UA, &[Change::Create(creates.alert)]);
    let parts: Vec<_> = creates
        .parts
        .into_iter()
        .map(|part| fixture.entry(UA, &[Change::Create(part)]))
        .collect();
    fixture.ingest([vec![alert], parts.clone()].concat());

    let digest = fixture.projector.state.digest;
    let emitted = fixture.ingest_charter(&revoking_charter(UA, Some(&parts[0])));
    let received: Vec<_> = emitted
        .iter()
        .map(|event| (event.event_type, event.record))
        .collect();
    assert_eq!(received, [(EventType::AlertUpdated, id)]);
    assert_ne!(
        fixture.projector.state.digest, digest,
        "the digest must cover parts"
    );
    assert_eq!(
        fixture.alert(id).indicators_total,
        600,
        "the alert must still report the expected total"
    );
}
