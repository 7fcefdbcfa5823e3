//! Content from a later version: this one errs on the side of caution, says so, and preserves it.

use proptest::prelude::*;
use serde_json::{Value as Json, json};
use vatra_protocol::Class;
use vatra_protocol::limits::CHANGE_OPS_MAX;
use vatra_record::{ApplyOutcome, AuthoredChange, Record, RejectReason, view_of_create};
use vatra_schema::SectionId;
use vatra_schema::change::{Change, Initiator, Op, Value};
use vatra_schema::draft::ContactPatch;
use vatra_schema::enums::{AlertStatus, Handling, Severity, Tlp};
use vatra_schema::view::{ContactView, View};

use crate::support::*;

/// Returns `change` as this version decodes it after `rewrite` has modified its encoding.
fn rewritten(change: TestChange, rewrite: impl FnOnce(&mut Vec<u8>)) -> TestChange {
    let mut bytes = change.change.encode();
    rewrite(&mut bytes);
    TestChange {
        change: Change::decode(&bytes).expect("a later change decodes"),
        ..change
    }
}

fn with_unknown_type(change: TestChange) -> TestChange {
    rewritten(change, |bytes| bytes[2] = 8)
}

fn with_unknown_key(change: TestChange) -> TestChange {
    rewritten(change, |bytes| {
        bytes[0] += 1;
        bytes.extend([0x18, 60, 0x80]);
    })
}

fn in_later_section(change: TestChange) -> TestChange {
    rewritten(change, |bytes| {
        bytes[0] += 1;
        bytes.extend(b"\x07\x67liaison");
    })
}

/// Replaces the last value of the change, which must be null, with an array.
fn with_unknown_value_type(change: TestChange) -> TestChange {
    rewritten(change, |bytes| {
        bytes.pop();
        bytes.extend([0x81, 1]);
    })
}

fn ops_of(change: &TestChange) -> &[Op] {
    match &change.change {
        Change::Edit(edit) => &edit.ops,
        other => panic!("not an edit: {other:?}"),
    }
}

fn element(set: &str, key: &str, value: &Json) -> Op {
    add_json(set, key, &value.to_string())
}

fn contact(record: &Record) -> ContactView {
    match record.view() {
        Some(View::Contact(contact)) => *contact,
        other => panic!("not a contact: {other:?}"),
    }
}

/// Returns a contact with a later version's values in each kind of element.
fn later_contact() -> Record {
    let phone =
        json!({"number": "+3805550100", "usage": "secure-voice", "tz": "Europe/Kyiv", "pin": 7});
    let shift = json!({"id": "s", "person": "Olena", "duty": "shadow",
        "from": "2027-01-01T00:00:00.000Z", "to": "2027-01-02T00:00:00.000Z"});
    let hours =
        json!([{"days": ["mon", "holiday"], "from": "08:00", "to": "17:00", "by": "phone"}]);
    let ops = vec![
        set("name", "Duty desk"),
        set("hours", &hours.to_string()),
        element("phones", "+3805550100", &phone),
        element("shifts", "s", &shift),
        element(
            "chat",
            "wire:desk",
            &json!({"service": "wire", "address": "desk"}),
        ),
        element(
            "keys",
            "ssh:ab",
            &json!({"kind": "ssh", "fingerprint": "ab"}),
        ),
    ];
    let (record, create) = contact_create(1, ops);
    built_of(record, &[create])
}

#[test]
fn unknown_value_leaves_last_known_one_until_a_known_one_follows() {
    let later = vec![
        set("severity", "catastrophic"),
        set_int("title", 5),
        set("status", "suspended"),
    ];
    for initiator in [Initiator::Person, Initiator::Import] {
        let mut changes = vec![
            create(1, 0, alert_ops()),
            edit(2, "UA", 1, &[1], later.clone()),
            edit(4, "UA", 2, &[2], later.clone()),
        ];
        changes[0].change = changes[0].change.clone().with_initiator(initiator);

        let view = alert_of(&changes);
        assert_eq!(view.severity, Severity::Severe);
        assert_eq!(view.title, "Grid control down");
        assert_eq!(view.status, AlertStatus::Active);
        assert!(view.newer_than_node && view.conflicts.is_empty());

        let known = vec![
            set("severity", "minor"),
            set("title", "Over"),
            set("status", "resolved"),
        ];
        changes.push(edit(6, "UA", 3, &[4], known));
        let view = alert_of(&changes);
        assert_eq!(
            (view.severity, view.status),
            (Severity::Minor, AlertStatus::Resolved)
        );
        assert!(!view.newer_than_node && view.conflicts.is_empty());
    }
}

#[test]
fn unknown_severity_in_flash_entry_is_extreme() {
    let raise = vec![set("severity", "catastrophic")];
    let view = alert_of(&[
        create(1, 0, alert_ops()),
        edit(3, "UA", 1, &[1], raise.clone()),
    ]);
    assert_eq!(view.severity, Severity::Extreme);
    assert!(view.is_urgent() && view.newer_than_node);

    let new = create(1, 0, raise);
    for (class, severity) in [
        (Class::Flash, Severity::Extreme),
        (Class::Routine, Severity::Unknown),
    ] {
        let authored = AuthoredChange {
            class,
            ..new.authored()
        };
        let view = view_of_create(joint_record(), authored).expect("an alert");
        assert_eq!(view.as_alert().map(|alert| alert.severity), Some(severity));
    }
}

#[test]
fn unknown_restrictions_are_strictest_in_every_form() {
    let label = edit(2, "UA", 1, &[1], vec![set("tlp", "purple")]);
    let array = with_unknown_value_type(edit(2, "UA", 1, &[1], vec![clear("tlp")]));
    for change in [label.clone(), with_unknown_type(label), array] {
        let lower = edit(4, "UA", 2, &[2], vec![set("tlp", "green")]);
        let view = alert_of(&[create(1, 0, alert_ops()), change, lower]);
        assert_eq!(view.tlp, Tlp::Red);
        assert!(view.newer_than_node);
    }

    let handling = edit(2, "UA", 1, &[1], vec![add("handling", "eyes-only")]);
    for change in [handling.clone(), with_unknown_type(handling)] {
        let view = alert_of(&[create(1, 0, alert_ops()), change]);
        assert!(view.handling.contains(&Handling::NoAutomatedAction));
        assert!(view.newer_than_node);
    }
}

#[test]
fn every_kind_of_unknown_content_is_flagged_and_blocks_no_cancellation() {
    let with = |op| edit(2, "UA", 1, &[1], vec![op]);
    let full = edit(
        2,
        "UA",
        1,
        &[1],
        vec![remove("related", "x"); CHANGE_OPS_MAX],
    );
    let reference = json!({"url": "https://a.example/", "mood": 1});
    for later in [
        with(set("urgency", "yesterday")),
        with(set("revision", "two")),
        with(set("mood", "good")),
        with(add("moods", "good")),
        with(add("sectors", "magic")),
        with(add_json("sectors", "water", "{}")),
        with(element("references", "https://a.example/", &reference)),
        with(Op::Unknown { code: 9 }),
        with_unknown_value_type(with(clear("event"))),
        with_unknown_type(with(set("title", "Other"))),
        with_unknown_key(with(set("event", "Flood"))),
        with_unknown_key(full),
    ] {
        let cancel = edit(4, "UA", 2, &[2], vec![set("status", "cancelled")]);
        let changes = [create(1, 0, alert_ops()), later, cancel];
        let view = alert_of(&changes);
        assert_eq!(view.status, AlertStatus::Cancelled, "{:?}", changes[1]);
        assert_eq!(view.title, "Grid control down");
        assert!(view.newer_than_node, "{:?}", changes[1]);

        // The change also survives a snapshot while it waits for the create.
        let mut record = Record::new(joint_record());
        assert_eq!(record.apply(changes[1].authored()), ApplyOutcome::Waiting);
        let mut record = Record::load(&record.save()).expect("valid snapshot");
        record.apply(changes[2].authored());
        record.apply(changes[0].authored());
        assert_eq!(alert(&record), view);
    }

    assert!(alert_of(&[with_unknown_key(create(1, 0, alert_ops()))]).newer_than_node);
}

#[test]
fn unknown_change_of_non_writer_is_rejected() {
    let mut record = built(&[create(1, 0, alert_ops())]);
    let before = record.view();

    let foreign = with_unknown_type(edit(2, "PL", 1, &[1], vec![set("tlp", "red")]));
    assert_eq!(
        record.apply(foreign.authored()),
        ApplyOutcome::Rejected(RejectReason::NotWriter)
    );
    assert_eq!(record.view(), before);

    // Its own response is all that the member can mark.
    let response = with_unknown_type(respond(4, "PL", 1, &[], Vec::new()));
    assert_eq!(record.apply(response.authored()), ApplyOutcome::Applied);
    assert!(record.is_newer_in(SectionId::Response(member("PL"))));
    assert!(!record.is_newer_in(SectionId::Core));
}

#[test]
fn only_a_writer_edits_an_unknown_section_of_a_contact() {
    let (id, creation) = contact_create(1, vec![set("name", "Duty")]);
    let mut record = built_of(id, &[creation]);

    for (author, expected) in [
        ("PL", ApplyOutcome::Rejected(RejectReason::NotWriter)),
        ("UA", ApplyOutcome::Applied),
    ] {
        let later = in_later_section(edit_of(id, 2, author, 1, &[], Vec::new()));
        assert_eq!(record.apply(later.authored()), expected, "{author}");
    }
}

#[test]
fn edit_of_unknown_section_marks_its_record_and_blocks_nothing() {
    for (author, is_writer) in [("UA", true), ("PL", false)] {
        // Its dependency is in a section that this version does not track.
        let later = in_later_section(edit(2, author, 1, &[9], vec![set("title", "Other")]));
        let mut record = Record::new(joint_record());
        assert_eq!(record.apply(later.authored()), ApplyOutcome::Waiting);
        let mut record = Record::load(&record.save()).expect("valid snapshot");
        record.apply(create(1, 0, alert_ops()).authored());
        let mut record = Record::load(&record.save()).expect("valid snapshot");

        let cancel = write(&mut record, "UA", 2, vec![set("status", "cancelled")]);
        assert!(matches!(&cancel.change, Change::Edit(edit) if !edit.deps.contains(&later.id)));

        let view = alert(&record);
        assert_eq!(view.status, AlertStatus::Cancelled);
        assert_eq!(view.title, "Grid control down");
        assert!(view.newer_than_node && view.responses.is_empty());
        assert_eq!(record.is_newer_in(SectionId::Unknown), is_writer);
    }
}

#[test]
fn chat_address_and_key_of_unknown_type_can_be_removed() {
    for patch in [
        json!({"chat": {"remove": ["unknown:desk"]}, "keys": {"remove": ["unknown:ab"]}}),
        json!({"chat": [], "keys": []}),
    ] {
        let mut record = later_contact();
        let patch = ContactPatch::from_json(patch.to_string().as_bytes()).expect("valid");
        let ops = patch.into_ops(&contact(&record)).expect("valid");

        let written = write(&mut record, "UA", 1, ops);
        assert_eq!(
            ops_of(&written),
            [remove("chat", "wire:desk"), remove("keys", "ssh:ab")]
        );
        let view = contact(&record);
        assert!(view.chat.is_empty() && view.keys.is_empty());
    }
}

#[test]
fn indicator_is_not_for_blocking_while_it_has_an_unreadable_value() {
    let assign = |iid: &str, value: Json| {
        let indicator = json!({"iid": iid, "type": "domain", "value": value, "to_ids": true});
        element("indicators", iid, &indicator)
    };
    let to_ids = |changes: &[TestChange]| {
        Vec::from_iter(alert_of(changes).indicators.iter().map(|it| it.to_ids))
    };

    let known = vec![
        assign("a", json!("a.example")),
        assign("b", json!("b.example")),
    ];
    let mut changes = vec![
        create(1, 0, alert_ops()),
        edit(2, "UA", 1, &[1], known.clone()),
        edit(4, "UA", 2, &[2], vec![assign("a", json!(["c.example"]))]),
    ];
    assert_eq!(to_ids(&changes), [Some(false), Some(true)]);

    changes.push(edit(6, "UA", 3, &[4], known));
    assert_eq!(to_ids(&changes), [Some(true), Some(true)]);
}

#[test]
fn unknown_member_of_contact_element_hides_only_itself() {
    let view = serde_json::to_value(contact(&later_contact())).expect("serialises");

    assert_eq!(
        view["phones"],
        json!([{"number": "+3805550100", "tz": "Europe/Kyiv"}])
    );
    assert_eq!(view["shifts"][0]["duty"], "unknown");
    assert_eq!(
        view["chat"],
        json!([{"service": "unknown", "address": "desk"}])
    );
    assert_eq!(
        view["keys"],
        json!([{"kind": "unknown", "fingerprint": "ab"}])
    );
    assert_eq!(
        view["hours"],
        json!([{"days": ["mon"], "from": "08:00", "to": "17:00"}])
    );
    assert_eq!(view["newer_than_node"], true);
}

#[test]
fn unknown_member_of_alert_element_hides_only_itself() {
    let indicator = json!({"iid": "i", "type": "domain", "value": "a.example", "to_ids": "ask"});
    let entry = json!({"at": "1970-01-01T00:00:00.001Z", "text": "Seen", "mood": 1});
    let impact = json!({"sectors": ["magic", "water"], "outlook": "cyclic", "text": "Dry"});
    let ops = vec![
        element("indicators", "i", &indicator),
        element("timeline", "000000000000001-0011223344556677", &entry),
    ];
    let view = alert_of(&[
        create(1, 0, alert_ops()),
        edit(2, "UA", 1, &[1], ops),
        respond(4, "PL", 2, &[], vec![set("impact", &impact.to_string())]),
    ]);

    assert_eq!(view.indicators[0].to_ids, Some(false));
    assert_eq!(view.timeline[0].text, "Seen");
    let impact = serde_json::to_value(&view.responses[&member("PL")].impact).expect("serialises");
    assert_eq!(impact, json!({"sectors": ["water"], "text": "Dry"}));
}

#[test]
fn edit_of_contact_preserves_hidden_members() {
    let mut record = later_contact();
    let view = contact(&record);
    let shown = serde_json::to_value(&view).expect("serialises");
    let ops = |patch: &Json| ContactPatch::from_json(patch.to_string().as_bytes())?.into_ops(&view);

    let mut patch = json!({});
    for field in ["phones", "shifts", "chat", "keys", "hours"] {
        patch[field] = shown[field].clone();
    }
    patch["phones"][0] = json!({"number": "+3805550100", "comment": "Day"});
    patch["shifts"][0]["person"] = json!("Taras");

    let written = write(&mut record, "UA", 1, ops(&patch).expect("valid"));
    let values = Vec::from_iter(ops_of(&written).iter().map(|op| match op {
        Op::Add {
            value: Value::Text(json),
            ..
        } => serde_json::from_str::<Json>(json).expect("JSON"),
        other => panic!("unexpected {other:?}"),
    }));
    assert_eq!(values.len(), 2);
    assert_eq!(
        values[0],
        json!({"number": "+3805550100", "usage": "secure-voice", "comment": "Day", "pin": 7})
    );
    assert_eq!(
        (&values[1]["duty"], &values[1]["person"]),
        (&json!("shadow"), &json!("Taras"))
    );

    patch["shifts"][0]["id"] = json!("other");
    assert_eq!(ops(&patch).expect_err("assigns unknown").field, "shifts");
}

#[test]
fn edit_that_repeats_the_view_preserves_unknown_values() {
    let later = vec![
        set("severity", "catastrophic"),
        set_int("title", 5),
        set("urgency", "yesterday"),
        set("tlp", "purple"),
    ];
    let mut record = built(&[create(1, 0, alert_ops()), edit(3, "UA", 1, &[1], later)]);

    let ops = vec![
        set("severity", "extreme"),
        set("title", "Grid control down"),
        clear("urgency"),
        set("event", "Flood"),
    ];
    let written = write(&mut record, "LT", 2, ops);
    assert_eq!(
        ops_of(&written),
        [set("event", "Flood"), set("tlp", "purple")]
    );

    write(&mut record, "LT", 3, vec![set("severity", "minor")]);
    assert_eq!(alert(&record).severity, Severity::Minor);
}

#[test]
fn import_keeps_what_this_version_cannot_read() {
    let mut first = alert_ops();
    first.extend([add("sectors", "magic"), add("handling", "eyes-only")]);
    let raise = edit(2, "UA", 1, &[1], vec![set("severity", "catastrophic")]);
    let record = built(&[create(1, 0, first), raise]);

    let mut now = alert_ops();
    now.extend([set("severity", "minor"), set("event", "Flood")]);
    let changes = record.source_changes(&now, false);

    assert_eq!(changes.ops, [set("event", "Flood")]);
    assert_eq!(Vec::from_iter(changes.kept), ["handling", "severity"]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// Two members edit in turn, so that an edit can be applied before the one that it replaces.
    #[test]
    fn last_known_value_is_shown_in_any_arrival_order(
        (known, order) in proptest::collection::vec(any::<bool>(), 6)
            .prop_flat_map(|known| (Just(known), Just(Vec::from_iter(0..7_usize)).prop_shuffle()))
    ) {
        let mut changes = vec![create(1, 0, alert_ops())];
        let mut record = built(&changes);
        let mut expected = "Grid control down".to_owned();
        for (n, is_known) in known.iter().enumerate() {
            let op = if *is_known {
                expected = format!("Title {n}");
                set("title", &expected)
            } else {
                set_int("title", 5)
            };
            changes.push(write(&mut record, ["UA", "LT"][n % 2], n + 1, vec![op]));
        }

        let mut shuffled = Record::new(joint_record());
        for index in order {
            shuffled.apply(changes[index].authored());
        }

        let view = alert(&shuffled);
        prop_assert_eq!(&view, &alert(&record));
        prop_assert_eq!(view.title, expected);
        prop_assert_eq!(view.newer_than_node, !known[5]);
        prop_assert!(view.conflicts.is_empty());
    }
}

#[test]
fn unreadable_time_leaves_the_known_one_in_place() {
    let dated = vec![set("title", "Dated"), set_int("modified_at", 5_000)];
    let mut changes = vec![
        create(1, 0, alert_ops()),
        edit(2, "UA", 9, &[1], dated.clone()),
    ];
    let known = alert_of(&changes).modified_at.to_ms();

    let later = [dated, vec![set("modified_at", "in a later form")]].concat();
    changes[1] = edit(2, "UA", 9, &[1], later);
    let view = alert_of(&changes);
    assert_eq!(view.modified_at.to_ms(), known);
    assert!(view.newer_than_node);
}
