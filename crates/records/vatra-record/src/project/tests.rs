//! Tests that the tables in `fields.rs` decide the merge.

use vatra_protocol::{ChangeId, Hlc, MemberCode, RecordId, WallMs};
use vatra_schema::change::{ISSUED_AT, MODIFIED_AT, RecordKind, Value};
use vatra_schema::fields::{Join, Rule, Rules, SectionSchema, SetJoin};
use vatra_schema::part::PartName;
use vatra_schema::view::MergedFields;
use vatra_schema::{fingerprint, fingerprint_of};

use super::{Cell, CoreMeta, SectionMeta, assemble, response};
use crate::authority::Identity;
use crate::effect::FieldKey;
use crate::graph::{MergedStatus, Precedence};

/// Pairs of values in ascending order. Each register accepts at least one pair, or else a pair of integers.
const TEXTS: &[[&str; 2]] = &[
    ["en", "uk"],
    ["https://a.example/", "https://b.example/"],
    ["incident", "outage"],
    ["minor", "severe"],
    ["flash", "bulk"],
    ["clear", "green"],
    ["active", "resolved"],
    ["active", "left"],
    ["immediate", "future"],
    ["observed", "likely"],
    ["person", "team"],
    ["head", "press"],
    ["investigating", "affected"],
    ["requested", "offered"],
    ["disagree", "agree"],
    ["[]", r#"[{"days":["mon"],"from":"08:00","to":"17:00"}]"#],
    [r#"{"text":"a"}"#, r#"{"text":"b"}"#],
    [
        r#"{"by":"a","at":"2026-01-01T00:00:00Z"}"#,
        r#"{"by":"b","at":"2026-01-01T00:00:00Z"}"#,
    ],
    [
        r#"{"severity":"minor","version":"0000000000000000","revision":1,"content":"","urgent":false}"#,
        r#"{"severity":"minor","version":"0000000000000000","revision":2,"content":"","urgent":false}"#,
    ],
];

/// Returns the table of `schema` with another rule for one field, and checks that the fingerprint tells them apart.
fn with_rule(schema: SectionSchema, name: &str, rule: Rule) -> &'static Rules {
    let changed = schema.rules().to_vec().leak();
    for field in changed.iter_mut().filter(|(known, _)| *known == name) {
        field.1 = rule;
    }

    let changed: &'static Rules = changed;
    let tables = SectionSchema::ALL.map(|other| {
        if other == schema {
            changed
        } else {
            other.rules()
        }
    });
    assert_eq!(
        fingerprint_of(tables) == fingerprint(),
        schema.rule(name) == Some(rule),
        "{schema:?} {name}"
    );

    changed
}

/// Returns the view of a section in which one field has concurrent `values`, newest first.
fn merge(
    schema: SectionSchema,
    rules: &'static Rules,
    field: FieldKey<'_>,
    values: &[Value],
) -> String {
    let cells = Vec::from_iter(values.iter().map(|value| Cell {
        field,
        value,
        hlc: Hlc(1),
        writer: ChangeId([0; 16]),
        precedence: Precedence::Person,
        is_flash: false,
        parsed: None,
    }));
    let section = SectionMeta {
        heads: Vec::new(),
        newest_at: WallMs(0),
        is_newer: false,
    };

    let kind = match schema {
        SectionSchema::Alert => RecordKind::Alert,
        SectionSchema::Contact => RecordKind::Contact,
        SectionSchema::Part => RecordKind::Part,
        SectionSchema::Response => {
            return format!("{:?}", response::view(rules, &cells, section).view);
        }
    };

    let id = RecordId([0; 16]);
    let owner: MemberCode = "UA".parse().unwrap();
    let part = PartName {
        alert: id,
        file: None,
        number: 1,
    };
    let identity = Identity {
        kind,
        owner,
        writers: vec![owner],
        id_seed: part.id_seed(),
        audience: None,
    };
    let core = CoreMeta {
        section,
        merged_status: MergedStatus::active(),
        label: None,
        created: Hlc(0),
        is_linear: false,
        merged: MergedFields::new(),
    };

    format!(
        "{:?}",
        assemble(id, &identity, rules, &cells, core).unwrap()
    )
}

#[test]
fn changing_the_rule_of_any_register_changes_merge_and_fingerprint() {
    let mut pairs = vec![[Value::Int(1), Value::Int(2)]];
    for pair in TEXTS {
        pairs.push(pair.map(|text| Value::Text(text.to_owned())));
    }

    for schema in SectionSchema::ALL {
        for (name, rule) in schema.rules() {
            // The two times belong to the change that carries them, and are not merged.
            if matches!(rule, Rule::Set(_)) || [ISSUED_AT, MODIFIED_AT].contains(name) {
                continue;
            }

            let field = FieldKey {
                name,
                element: None,
            };
            let view = |join, values: &[Value]| {
                let rules = with_rule(schema, name, Rule::Register(join));
                merge(schema, rules, field, values)
            };

            // The lower value is the newer one.
            let follows_table = pairs.iter().any(|values| {
                let newest = view(Join::Newest, values);
                let oldest = view(Join::Immutable, values);
                newest != oldest
                    && view(Join::Lowest, values) == newest
                    && view(Join::Highest, values) == oldest
            });
            assert!(follows_table, "{schema:?} {name}");
        }
    }
}

#[test]
fn changing_the_rule_of_a_set_changes_merge_and_fingerprint() {
    let field = FieldKey {
        name: "languages",
        element: Some("uk"),
    };
    let added_and_removed = [Value::Bool(true), Value::Null];

    for (join, is_present) in [(SetJoin::AddWins, true), (SetJoin::RemoveWins, false)] {
        let rules = with_rule(SectionSchema::Contact, field.name, Rule::Set(join));
        let view = merge(SectionSchema::Contact, rules, field, &added_and_removed);
        assert_eq!(view.contains(r#"languages: ["uk"]"#), is_present, "{view}");
    }
}
