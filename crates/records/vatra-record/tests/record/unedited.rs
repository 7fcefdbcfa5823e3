//! Equivalence of the fast path for unedited records and the general path.

use proptest::prelude::*;
use vatra_record::{Record, view_of_create};
use vatra_schema::change::{Change, Create, IdSeed, Initiator, Op, RecordKind, Value, record_id};
use vatra_schema::draft::{AlertDraft, ContactDraft};
use vatra_schema::part::PartName;
use vatra_schema::view::View;

use crate::support::*;

fn both_views(create: &Create) -> (Option<View>, Option<View>) {
    let record = record_id(member("UA"), create);
    let signed = TestChange {
        id: id(5),
        author: member("UA"),
        hlc: hlc(7),
        change: Change::Create(create.clone()),
    };
    let fast = view_of_create(record, signed.authored());
    (
        fast,
        Record::from_changes(record, [signed.authored()]).view(),
    )
}

#[test]
fn full_alert_matches_draft_on_both_paths() {
    let json = include_str!("../golden/full-draft.json");
    let draft = AlertDraft::from_json(json.as_bytes()).expect("valid");
    let create = draft
        .clone()
        .into_create(member("UA"), [7; 16])
        .expect("fits");
    let (fast, full) = both_views(&create);
    assert_eq!(fast, full);

    let Some(View::Alert(view)) = fast else {
        panic!("not an alert")
    };

    assert!(!view.newer_than_node && view.conflicts.is_empty());
    assert_eq!(view.title, draft.title);
    assert_eq!(view.body, draft.body);
    assert_eq!(view.expires, draft.expires);
    assert_eq!(view.translations, draft.translations);
    assert_eq!(view.references, draft.references);
    assert_eq!(view.indicators, draft.indicators);
    assert_eq!(view.attachments, draft.attachments);
    assert!(
        view.timeline
            .iter()
            .map(|entry| &**entry)
            .eq(&draft.timeline)
    );
    assert_eq!(view.supersedes, draft.supersedes);
    assert_eq!(view.actions, draft.actions);
    assert_eq!(view.external_id, draft.external_id);
    assert_eq!(view.sectors, draft.sectors);
}

#[test]
fn full_contact_matches_draft_on_both_paths() {
    let json = include_str!("../golden/full-contact.json");
    let draft = ContactDraft::from_json(json.as_bytes()).expect("valid");
    let create = draft
        .clone()
        .into_create(member("UA"), [7; 16])
        .expect("fits");
    let (fast, full) = both_views(&create);
    assert_eq!(fast, full);

    let Some(View::Contact(view)) = fast else {
        panic!("not a contact")
    };

    assert!(!view.newer_than_node && view.conflicts.is_empty());
    assert_eq!(view.name, draft.name);
    assert_eq!(view.role, draft.role);
    assert_eq!(view.hours, draft.hours);
    assert_eq!(view.phones, draft.phones);
    assert_eq!(view.emails, draft.emails);
    assert_eq!(view.keys, draft.keys);
    assert_eq!(view.chat, draft.chat);
    assert_eq!(view.shifts, draft.shifts);
    assert_eq!(view.languages, draft.languages);
}

fn any_value() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(Value::Int),
        (0_i64..200).prop_map(Value::Int),
        "[a-z{}:\"\n]{0,12}".prop_map(Value::Text),
        prop_oneof![
            Just("severe"),
            Just("green"),
            Just("threat"),
            Just("cancelled"),
            Just("priority"),
            Just("left")
        ]
        .prop_map(|text| Value::Text(text.into())),
        Just(Value::Text(r#"{"url":"https://a"}"#.into())),
        Just(Value::Text(r#"{"number":"+38044","mood":1}"#.into())),
    ]
}

fn any_name() -> impl Strategy<Value = String> {
    use vatra_schema::fields::SectionSchema;

    let known: Vec<String> = [
        SectionSchema::Alert,
        SectionSchema::Contact,
        SectionSchema::Response,
        SectionSchema::Part,
    ]
    .iter()
    .flat_map(|schema| schema.rules())
    .map(|(name, _)| (*name).to_owned())
    .collect();
    prop_oneof![8 => proptest::sample::select(known), 1 => "[a-z/\u{0}]{0,6}"]
}

fn any_key() -> impl Strategy<Value = String> {
    prop_oneof![
        Just("energy".to_owned()),
        Just("https://a".to_owned()),
        Just("+38044".to_owned()),
        Just("uk".to_owned()),
        Just(String::new()),
        "[a-zA-Z/\u{0}\u{1b}]{0,4}",
    ]
}

pub(crate) fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (any_name(), any_value()).prop_map(|(field, value)| Op::Set { field, value }),
        3 => (any_name(), any_key(), any_value()).prop_map(|(set, key, value)| Op::Add { set, key, value }),
        1 => (any_name(), any_key()).prop_map(|(set, key)| Op::Remove { set, key }),
        1 => any::<u64>().prop_map(|code| Op::Unknown { code }),
    ]
}

proptest! {
    #[test]
    fn arbitrary_create_has_same_view_on_both_paths(
        kind in prop_oneof![Just(RecordKind::Alert), Just(RecordKind::Contact), Just(RecordKind::Part)],
        ops in proptest::collection::vec(any_op(), 0..20),
    ) {
        let id_seed = match kind {
            RecordKind::Part => PartName {
                alert: joint_record(),
                file: None,
                number: 1,
            }
            .id_seed(),
            RecordKind::Alert | RecordKind::Contact => IdSeed::Nonce([3; 16]),
        };

        let create = Create {
            kind,
            writers: vec![member("UA")],
            id_seed,
            ops,
            initiator: Initiator::Person,
            audience: None,
        };
        let (fast, full) = both_views(&create);
        prop_assert!(fast.is_some());
        prop_assert_eq!(
            fast.map(|view| view.canonical_bytes()),
            full.map(|view| view.canonical_bytes())
        );
    }
}
