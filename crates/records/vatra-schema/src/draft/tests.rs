use vatra_protocol::class::Class;
use vatra_protocol::ids::{MemberCode, RecordId};
use vatra_protocol::limits::CHANGE_BYTES_MAX;
use vatra_protocol::time::WallMs;

use super::*;
use crate::change::{Change, Edit, IdSeed, Initiator, Op, SectionId, Seen, Value};
use crate::enums::{AlertStatus, Severity};

const MINIMAL: &str =
    r#"{"kind":"incident","title":"T","severity":"severe","sectors":["energy"],"tlp":"green"}"#;

fn ua() -> MemberCode {
    "UA".parse().expect("valid member code")
}

/// Returns the minimal alert with `fields` appended.
fn with(fields: &str) -> String {
    format!("{},{fields}}}", MINIMAL.trim_end_matches('}'))
}

fn parse_error(json: &str) -> (String, String) {
    let error = AlertDraft::from_json(json.as_bytes()).expect_err(json);
    (error.field.clone(), error.to_string())
}

#[test]
fn minimal_alert_yields_five_ops() {
    let draft = AlertDraft::from_json(MINIMAL.as_bytes()).expect("valid");
    assert_eq!(draft.class(), Class::Flash);
    let create = draft.into_create(ua(), [7; 16]).expect("fits");
    assert_eq!(create.writers, vec![ua()]);
    assert_eq!(create.id_seed, IdSeed::Nonce([7; 16]));
    assert_eq!(create.ops.len(), 5);

    let element = Op::Add {
        set: "sectors".into(),
        key: "energy".into(),
        value: Value::Bool(true),
    };
    assert_eq!(create.ops[4], element);
}

#[test]
fn errors_name_field_limit_and_actual_value() {
    let long = "x".repeat(257);
    let table = [
        (
            r#"{"kind":"incident","title":"T","severity":"severe","sectors":["energy"]}"#
                .to_owned(),
            "tlp",
            "is missing",
        ),
        (with(r#""colour":"red""#), "colour", "is not a known field"),
        (with(r#""severity":"minor""#), "severity", "duplicate field"),
        (
            MINIMAL.replace("severe", "loud"),
            "severity",
            "must be one of unknown, minor",
        ),
        (
            MINIMAL.replace("energy", "magic"),
            "sectors[0]",
            "not \"magic\"",
        ),
        (MINIMAL.replace("\"energy\"", ""), "sectors", "is empty"),
        (
            MINIMAL.replace("\"T\"", "5"),
            "title",
            "must be a string, not 5",
        ),
        (
            MINIMAL.replace('T', &long),
            "title",
            "has 257 characters, but the maximum is 256",
        ),
        (
            MINIMAL.replace("green", "amber"),
            "audience",
            "is required when tlp is amber",
        ),
        (
            with(r#""confidence":101"#),
            "confidence",
            "is 101, but must be between 0 and 100",
        ),
        (
            with(r#""expires":"tomorrow""#),
            "expires",
            "is invalid: the time must be in RFC 3339 format",
        ),
        (
            with(r#""countries":["Ukraine"]"#),
            "countries[0]",
            "not a country code",
        ),
        (
            with(r#""references":[{"url":"https://a"},{"url":"b"}]"#),
            "references[1].url",
            "has no scheme",
        ),
        (
            with(r#""references":[{"uri":"https://a"}]"#),
            "references[0].uri",
            "is not a known field",
        ),
        (
            with(r#""indicators":[{"iid":"1","type":"domain"}]"#),
            "indicators[0].value",
            "is missing",
        ),
        (
            with(r#""translations":{"u":{"title":"a"}}"#),
            "translations.u",
            "is not a language tag",
        ),
        (
            with(r#""translations":{"uk":{"title":""}}"#),
            "translations.uk.title",
            "is empty",
        ),
        (with(r#""exercise":"winter lantern""#), "exercise", "name"),
        (
            with(r#""supersedes":["xyz"]"#),
            "supersedes[0]",
            "32 hexadecimal",
        ),
        (
            with(r#""class":"soon""#),
            "class",
            "must be one of flash, priority, routine, bulk, not \"soon\"",
        ),
        (
            with(r#""writers":["ua"]"#),
            "writers[0]",
            "is invalid: a member code must be 2 to 8 characters",
        ),
        (" []".to_owned(), "", "must be a single JSON object"),
        ("7".to_owned(), "", "must be an object, not 7"),
        ("null".to_owned(), "", "must be an object, not null"),
        (
            with(r#""confidence":"5""#),
            "confidence",
            "must be an integer from 0 to 100, not a string",
        ),
        (
            with(r#""countries":"UA""#),
            "countries",
            "must be an array, not a string",
        ),
        (
            with(r#""indicators":[[]]"#),
            "indicators[0].value",
            "is missing",
        ),
        (
            with(r#""attachments":[[]]"#),
            "attachments[0]",
            "must be an object, not an array",
        ),
        ("{".to_owned(), "", "is not valid JSON"),
        (format!("{MINIMAL} x"), "", "is not valid JSON"),
    ];
    for (json, field, part) in table {
        let (found, message) = parse_error(&json);
        assert_eq!(found, field, "{message}");
        assert!(message.contains(part), "{message}");
    }
}

#[test]
fn nested_array_is_rejected_by_type() {
    let (_, message) = parse_error(&with(r#""exercise":[[]]"#));
    assert!(
        message.contains("must be a string, not an array"),
        "{message}"
    );
}

#[test]
fn alert_exceeding_change_limits_is_rejected() {
    let mut draft = AlertDraft::from_json(MINIMAL.as_bytes()).expect("valid");
    draft.body = Some("x".repeat(60_000));
    let create = draft.clone().into_create(ua(), [0; 16]).expect("fits");
    assert!(Change::Create(create).encode().len() <= CHANGE_BYTES_MAX);

    draft.body = Some("x".repeat(65_000));
    assert_eq!(draft.check(), Ok(()));
    assert!(
        draft
            .clone()
            .into_create(ua(), [0; 16])
            .is_err_and(|error| error.problem.contains("maximum per change"))
    );

    draft.body = None;
    draft.vulnerabilities = (0..200).map(|n| format!("CVE-2026-{n:05}")).collect();
    draft.countries = vec!["UA".into(); 60];
    assert!(
        draft
            .into_create(ua(), [0; 16])
            .is_err_and(|error| error.problem.contains("maximum per change is 254"))
    );
}

#[test]
fn writers_must_include_owner() {
    let draft = AlertDraft::from_json(with(r#""writers":["UA","LT"]"#).as_bytes()).expect("valid");
    let create = draft.clone().into_create(ua(), [0; 16]).expect("fits");
    assert_eq!(
        create.writers,
        vec!["LT".parse().expect("valid member code"), ua()]
    );

    let error = draft
        .into_create("PL".parse().expect("valid member code"), [0; 16])
        .expect_err("PL is not a writer");
    assert_eq!(error.field, "writers");
}

#[test]
fn duplicate_set_elements_are_rejected() {
    let json = with(
        r#""references":[{"url":"https://a"},{"url":"https://b"},{"url":"https://a","source":"x"}]"#,
    );
    let draft = AlertDraft::from_json(json.as_bytes()).expect("valid");
    let error = draft.into_create(ua(), [0; 16]).expect_err("duplicate key");
    assert_eq!(error.field.as_str(), "references[2]");
    assert_eq!(error.problem.as_str(), "is a duplicate of references[0]");
}

#[test]
fn patch_rejects_immutable_and_required_field_changes() {
    for (json, field) in [
        (r#"{"kind":"threat"}"#, "kind"),
        (r#"{"writers":["UA"]}"#, "writers"),
    ] {
        let error = AlertPatch::from_json(json.as_bytes()).expect_err(json);
        assert_eq!(error.field, field);
        assert!(error.remedy.contains("supersedes"), "{error}");
    }

    for json in [
        r#"{"title":null}"#,
        r#"{"tlp":null}"#,
        r#"{"sectors":[]}"#,
        r#"{"timeline":{"remove":["x"]}}"#,
    ] {
        assert!(
            AlertPatch::from_json(json.as_bytes()).is_err(),
            "{json} was accepted"
        );
    }
}

#[test]
fn drafts_and_patches_round_trip_through_json() {
    let draft =
        AlertDraft::from_json(with(r#""class":"bulk","confidence":7"#).as_bytes()).expect("valid");
    let json = serde_json::to_vec(&draft).expect("serialises");
    assert_eq!(AlertDraft::from_json(&json), Ok(draft));

    let patch = AlertPatch {
        title: Patched::To("New".into()),
        body: Patched::Clear,
        countries: SetPatch::Change {
            add: vec!["UA".into()],
            remove: vec!["LT".into()],
        },
        related: SetPatch::Exactly(vec![RecordId([1; 16])]),
        severity: Patched::To(Severity::Minor),
        status: Patched::To(AlertStatus::Resolved),
        ..AlertPatch::default()
    };

    let json = serde_json::to_string(&patch).expect("serialises");
    assert!(
        json.contains(r#""body":null"#) && !json.contains("urgency"),
        "{json}"
    );
    assert_eq!(AlertPatch::from_json(json.as_bytes()), Ok(patch));
}

#[test]
fn acknowledgement_defaults_to_now() {
    let draft =
        ResponseDraft::from_json(br#"{"acknowledged":{"by":"duty"},"note":null}"#).expect("valid");
    let ops = draft.into_ops(WallMs(1000), None).expect("fits");
    let expected = [
        Op::Set {
            field: "acknowledged".into(),
            value: Value::Text(r#"{"by":"duty","at":"1970-01-01T00:00:01.000Z"}"#.into()),
        },
        Op::Set {
            field: "note".into(),
            value: Value::Null,
        },
    ];
    assert_eq!(ops, expected);

    let error = ResponseDraft::from_json(br#"{"sightings":[{"id":"a","count":-1}]}"#)
        .expect_err("negative");
    assert_eq!(error.field, "sightings[0].count");
}

#[test]
fn contact_requires_name_and_validates_fields() {
    let draft = ContactDraft::from_json(br#"{"name":"Duty","phones":[{"number":"+380 44 1"}]}"#)
        .expect("valid");
    let create = draft.into_create(ua(), [0; 16]).expect("fits");
    assert_eq!(create.ops.len(), 2);

    for (json, field) in [
        (r#"{"role":"head"}"#, "name"),
        (
            r#"{"name":"a","emails":[{"address":"nobody"}]}"#,
            "emails[0].address",
        ),
        (
            r#"{"name":"a","hours":[{"days":["mon"],"from":"9","to":"17:00"}]}"#,
            "hours[0].from",
        ),
        (r#"{"name":"a","phone":"1"}"#, "phone"),
        (r#"{"name":"a","tlp":"red"}"#, "audience"),
    ] {
        assert_eq!(
            ContactDraft::from_json(json.as_bytes())
                .expect_err(json)
                .field,
            field
        );
    }
}

#[test]
fn largest_edit_fits_in_one_change() {
    let title = Op::Set {
        field: "body".into(),
        value: Value::Text("x".repeat(CHANGE_BYTES_MAX - 1024 - 20)),
    };
    let edit = Edit {
        record: RecordId([0; 16]),
        section: SectionId::Core,
        deps: vec![vatra_protocol::ids::ChangeId([0; 16]); vatra_protocol::limits::CHANGE_DEPS_MAX],
        ops: vec![title],
        initiator: Initiator::Person,
        seen: Seen::default(),
        stamp: None,
        audience: None,
    };
    assert!(Change::Edit(edit).encode().len() <= CHANGE_BYTES_MAX);
}
