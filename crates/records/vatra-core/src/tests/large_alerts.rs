//! Alerts that exceed the size of one change.

use serde_json::{Value, json};
use vatra_protocol::limits::CHANGE_DEPS_MAX;
use vatra_protocol::{Audience, ChangeId};
use vatra_record::{AuthoredChange, Record};
use vatra_schema::alert_elements::write_element;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::AlertView;
use vatra_schema::{Op, SectionId};
use vatra_seal::SealingKeys;

use super::*;
use crate::local::UpsertOptions;

const LANGUAGES: &str = "bg cs da de el en es et fi fr ga hr hu it lt lv mt nl pl pt ro sk sl sv";

fn sealing_fixture() -> Fixture {
    let mut fixture = Fixture::new();
    let sealing = SealingConfig {
        keys: SealingKeys::new([&[UA; 32]]),
        hold: Vec::new(),
    };
    fixture.core.set_sealing(sealing).unwrap();
    fixture
}

/// Returns the languages of the EU, each with a body of `bytes` times `letter`.
fn translations(letter: &str, bytes: usize) -> Value {
    let text = json!({"title": "Flood", "body": letter.repeat(bytes)});
    LANGUAGES.split(' ').map(|it| (it, text.clone())).collect()
}

/// Returns a draft of an extreme alert with 24 translations of 3 kB, unless `fields` says otherwise.
fn flood(fields: &Value) -> AlertDraft {
    let mut draft = json!({
        "kind": "incident", "title": "Повінь", "instruction": "Виїжджайте.", "lang": "uk", "severity": "extreme",
        "sectors": ["water"], "tlp": "green", "translations": translations("a", 3_000),
    });
    for (name, value) in fields.as_object().unwrap() {
        draft[name] = value.clone();
    }
    AlertDraft::from_json(draft.to_string().as_bytes()).unwrap()
}

/// Returns the publication of a [`flood`], which is an import if it has an external ID.
fn publish(fields: &Value) -> LocalOp {
    let draft = flood(fields);
    let class = draft.class();
    let is_import = draft.external_id.is_some();
    let creates = draft.into_creates(testing::member(UA), [0; 16]).unwrap();

    let (create, parts) = (Box::new(creates.alert), creates.parts);
    if is_import {
        let options = UpsertOptions::default();
        return LocalOp::Upsert {
            create,
            parts,
            class,
            options,
        };
    }
    LocalOp::Create {
        create,
        parts,
        class,
    }
}

fn update(record: RecordId, fields: &Value) -> LocalOp {
    let patch = Box::new(AlertPatch::from_json(fields.to_string().as_bytes()).unwrap());
    LocalOp::PatchAlert { record, patch }
}

fn readdress(record: RecordId, members: &[u8], tlp: Option<Tlp>) -> LocalOp {
    let members = Vec::from_iter(members.iter().map(|it| testing::member(*it)));
    let request = ReaddressParams {
        audience: (!members.is_empty()).then(|| Audience::try_from(members).unwrap()),
        tlp,
        reason: None,
        is_dry_run: false,
    };
    LocalOp::Readdress { record, request }
}

fn view_of(fixture: &Fixture, record: RecordId) -> AlertView {
    let views = fixture.core.views();
    let view = views.view(&views.reader.snapshot().unwrap(), record);
    view.unwrap().unwrap().as_alert().unwrap().clone()
}

/// Returns the number of translations whose body starts with `letter`.
fn count_of(alert: &AlertView, letter: &str) -> usize {
    let bodies = alert.translations.values().flat_map(|it| &it.body);
    bodies.filter(|body| body.starts_with(letter)).count()
}

/// Returns the alert as a node shows it that has only those of its changes whose class is `received`.
fn view_with(
    fixture: &Fixture,
    record: RecordId,
    received: impl Fn(Class) -> bool,
) -> Option<AlertView> {
    let views = fixture.core.views();
    let stored = views.changes_of(&views.reader.snapshot().unwrap(), record);

    let mut partial = Record::new(record);
    for (entry, index) in stored.unwrap() {
        if received(entry.entry.header.class) {
            partial.apply(entry.authored(index, &entry.change(index).unwrap()));
        }
    }
    partial.view()?.as_alert().cloned()
}

fn open_and_sealed() -> [Value; 2] {
    [Value::Null, json!(["LT", "UA"])]
}

#[test]
fn large_alert_is_published_edited_and_readdressed_in_one_request_each() {
    for audience in open_and_sealed() {
        let mut fixture = sealing_fixture();
        let written = fixture.write(publish(&json!({"audience": audience})));
        let record = written.unwrap().record;
        assert_eq!(count_of(&view_of(&fixture, record), "a"), 24);

        let fields =
            json!({"instruction": "Залишайтеся.", "translations": translations("b", 3_000)});
        fixture.write(update(record, &fields)).unwrap();
        let edited = view_of(&fixture, record);
        assert_eq!((count_of(&edited, "b"), edited.revision), (24, 1));
        assert!(edited.conflicts.is_empty());

        let copy = fixture.write(readdress(record, &[UA], None)).unwrap();
        let shown = view_of(&fixture, copy.record);
        assert_eq!(shown.translations, edited.translations);
        assert_eq!(view_of(&fixture, record).status, AlertStatus::Superseded);

        let retry = fixture.write(readdress(record, &[UA], None)).unwrap();
        assert_eq!(view_of(&fixture, retry.record).version, shown.version);
    }
}

#[test]
fn urgent_alert_does_not_wait_for_translations_that_no_page_shows() {
    for audience in open_and_sealed() {
        let mut fixture = sealing_fixture();
        let indicators = json!([{"value": "flood.example"}]);
        let fields = json!({"audience": audience, "indicators": indicators});
        let record = fixture.write(publish(&fields)).unwrap().record;

        let first = view_with(&fixture, record, |class| class == Class::Flash).unwrap();
        assert_eq!(Vec::from_iter(first.translations.keys()), ["en"]);
        assert_eq!(first.indicators.len(), 1);
        assert!(first.parts.is_empty());

        let whole = view_of(&fixture, record);
        assert!(!whole.has_changed_since(&first.coverage()));
        assert_eq!(view_with(&fixture, record, |it| it != Class::Flash), None);
    }
}

#[test]
fn texts_and_lists_that_exceed_one_change_keep_the_class_of_their_alert() {
    let ids = |prefix| Vec::from_iter((0..200).map(|n| format!("{prefix}-2027-{n:05}")));
    let fields = json!({
        "body": "b".repeat(64_000), "instruction": "i".repeat(64_000), "translations": {},
        "vulnerabilities": ids("CVE"), "classification": ids("class"), "handling": ["pap:red"],
    });
    let mut fixture = Fixture::new();
    let record = fixture.write(publish(&fields)).unwrap().record;

    let shown = view_with(&fixture, record, |class| class == Class::Flash).unwrap();
    let mut expected = flood(&fields);
    expected.writers.clone_from(&shown.writers);
    assert!(AlertDraft::from_view(shown) == expected);
}

#[test]
fn missing_translations_do_not_dispute_an_ending_or_undo_an_edit() {
    let owner = testing::member(UA);
    let mut create = flood(&json!({}))
        .into_creates(owner, [0; 16])
        .unwrap()
        .alert;
    let continuations = create.split_off_continuations(owner);
    let record = record_id(owner, &create);

    // A sibling that has only the create writes this.
    let deps = vec![ChangeId([0; 16])];
    let status = testing::text("status", "cancelled");
    let removal = Op::Remove {
        set: "translations".to_owned(),
        key: "de".to_owned(),
    };
    let mut ending = testing::edit(record, SectionId::Core, deps, status);
    if let Change::Edit(edit) = &mut ending {
        edit.ops.push(removal);
    }

    let mut changes = vec![Change::Create(create), ending];
    changes.extend(continuations.into_iter().map(Change::Edit));
    let authored = (0..).zip(&changes).map(|(number, change)| AuthoredChange {
        id: ChangeId([number; 16]),
        author: owner,
        origin: vatra_protocol::NodeKey([u8::from(number == 1); 32]),
        hlc: vatra_protocol::Hlc(number.into()),
        class: Class::Flash,
        change,
    });

    let view = Record::from_changes(record, authored).view().unwrap();
    let alert = view.as_alert().unwrap();
    assert_eq!(alert.status, AlertStatus::Cancelled);
    assert_eq!(count_of(alert, "a"), 23);
}

#[test]
fn ending_is_not_disputed_by_its_own_request_or_by_more_heads_than_it_can_list() {
    let huge = |letter| json!({"translations": translations(letter, 33_000)});
    let ending = json!({"status": "cancelled", "translations": translations("c", 3_000)});

    for earlier_edit in [None, Some(huge("b"))] {
        let mut fixture = Fixture::new();
        let record = fixture.write(publish(&huge("a"))).unwrap().record;
        if let Some(fields) = earlier_edit {
            fixture.write(update(record, &fields)).unwrap();
        }
        assert!(view_of(&fixture, record).version.len() > CHANGE_DEPS_MAX);

        fixture.write(update(record, &ending)).unwrap();
        let alert = view_of(&fixture, record);
        assert_eq!(alert.status, AlertStatus::Cancelled);
        assert_eq!(count_of(&alert, "c"), 24);
        assert!(alert.conflicts.is_empty());
    }
}

#[test]
fn source_updates_and_removes_translations_that_followed_the_create() {
    for is_readdressed in [false, true] {
        let mut fixture = sealing_fixture();
        let mut version = json!({"external_id": "flood"});
        let mut record = fixture.write(publish(&version)).unwrap().record;
        if is_readdressed {
            let copy = fixture.write(readdress(record, &[UA], None));
            record = copy.unwrap().record;
        }
        assert!(!fixture.write(publish(&version)).unwrap().changed);

        version["translations"] = translations("b", 3_000);
        version["translations"]
            .as_object_mut()
            .unwrap()
            .remove("sv");
        let written = fixture.write(publish(&version)).unwrap();
        assert!(written.kept_fields.is_empty(), "{:?}", written.kept_fields);

        let alert = view_of(&fixture, record);
        assert_eq!((count_of(&alert, "b"), alert.translations.len()), (23, 23));
    }
}

#[test]
fn retry_writes_what_an_interrupted_request_has_not_stored() {
    for fields in [json!({}), json!({"external_id": "flood"})] {
        let mut interrupted = publish(&fields);
        let (LocalOp::Create { create, .. } | LocalOp::Upsert { create, .. }) = &mut interrupted
        else {
            unreachable!("a publication has a create");
        };
        create.split_off_continuations(testing::member(UA));

        let mut fixture = Fixture::new();
        let record = fixture.write(interrupted).unwrap().record;
        fixture.write(publish(&fields)).unwrap();
        let repaired = view_of(&fixture, record);
        assert_eq!(count_of(&repaired, "a"), 24);

        fixture.write(publish(&fields)).unwrap();
        assert_eq!(view_of(&fixture, record).version, repaired.version);
    }
}

#[test]
fn idempotency_key_covers_the_last_translation() {
    let mut fixture = Fixture::new();
    fixture.write(publish(&json!({}))).unwrap();

    let mut other = translations("a", 3_000);
    other["sv"]["title"] = "Översvämning".into();
    let result = fixture.write(publish(&json!({"translations": other})));
    assert_eq!(result, Err(LocalError::KeyReused));
}

#[test]
fn copy_does_not_make_a_co_writers_translation_the_owners() {
    let mut fixture = sealing_fixture();
    let fields = json!({"writers": ["LT", "UA"], "translations": translations("a", 3_000)});
    let record = fixture.write(publish(&fields)).unwrap().record;

    let text = json!({"title": "Daisuigai", "body": "by LT"});
    let addition = Op::Add {
        set: "translations".to_owned(),
        key: "ja".to_owned(),
        value: vatra_schema::Value::Text(write_element(
            &serde_json::from_value::<vatra_schema::alert_elements::Translation>(text).unwrap(),
        )),
    };
    fixture.import(&[testing::edit(record, SectionId::Core, Vec::new(), addition)]);

    let narrower = fixture.write(readdress(record, &[LT, UA], None)).unwrap();
    assert_eq!(count_of(&view_of(&fixture, narrower.record), "by LT"), 1);

    let wider = readdress(narrower.record, &[], Some(Tlp::Clear));
    let wider = fixture.write(wider).unwrap();
    let alert = view_of(&fixture, wider.record);
    assert_eq!((count_of(&alert, "a"), count_of(&alert, "by LT")), (24, 0));
    assert_eq!(wider.kept_fields, ["translations"]);
}

#[test]
fn alert_with_a_long_timeline_can_be_readdressed() {
    let entries = |from: usize| {
        let entry = |n| json!({"at": "2027-01-01T00:00:00Z", "text": format!("Step {n}")});
        json!({"timeline": Vec::from_iter((from..from + 200).map(entry)), "translations": {}})
    };
    let mut fixture = Fixture::new();
    let record = fixture.write(publish(&entries(0))).unwrap().record;
    fixture.write(update(record, &entries(200))).unwrap();

    let copy = fixture.write(readdress(record, &[], Some(Tlp::Clear)));
    assert_eq!(view_of(&fixture, copy.unwrap().record).timeline.len(), 400);
}

#[test]
fn value_beyond_one_change_and_alert_beyond_its_section_are_refused() {
    let long = "a".repeat(60_000);
    let texts = |count: usize| {
        let text = |n| (format!("de-x-{n}"), json!({"title": "Flut", "body": long}));
        json!({"translations": Value::from_iter((0..count).map(text))})
    };
    let both =
        json!({"translations": {"de": {"title": "Flut", "body": long, "instruction": long}}});

    for (fields, field, limit) in [
        (both, "translations.de", "64512"),
        (texts(35), "", "2097152"),
    ] {
        let creates = flood(&fields).into_creates(testing::member(UA), [0; 16]);
        let error = creates.map(drop).unwrap_err();
        assert_eq!(error.field, field);
        assert!(error.problem.ends_with(limit), "{error:?}");
    }

    let mut fixture = Fixture::new();
    let record = fixture.write(draft("one")).unwrap().record;
    let result = fixture.write(update(record, &texts(35)));
    assert_eq!(result, Err(LocalError::NoEffect));
    assert!(fixture.stored_entries().is_empty());
}
