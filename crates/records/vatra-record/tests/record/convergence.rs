//! Convergence: the same changes yield the same record despite reordering, duplication and snapshot reloads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use vatra_protocol::{ChangeId, Hlc};
use vatra_record::{ApplyOutcome, Record, RejectReason};
use vatra_schema::SectionId;
use vatra_schema::change::{ActorId, Change, Edit, Initiator, Op, Seen, Value};

use crate::support::*;

/// Generates operations that cover the merge rules, the set types, wrong value types, and unknown fields and
/// operations.
fn op() -> impl Strategy<Value = Op> {
    let enum_values = prop_oneof![
        prop_oneof![Just("minor"), Just("extreme"), Just("loud")]
            .prop_map(|value| set("severity", value)),
        prop_oneof![Just("clear"), Just("green"), Just("red"), Just("purple")]
            .prop_map(|value| set("tlp", value)),
        prop_oneof![
            Just("cancelled"),
            Just("resolved"),
            Just("active"),
            Just("gone")
        ]
        .prop_map(|value| set("status", value)),
        prop_oneof![Just("a"), Just("b"), Just("")].prop_map(|text| set("title", text)),
        Just(set("kind", "threat")),
        Just(set("class", "bulk")),
    ];

    let numbers = prop_oneof![
        (0_i64..120).prop_map(|percent| set_int("confidence", percent)),
        (-1_i64..3).prop_map(|ms| set_int("expires", ms)),
        Just(clear("expires")),
        Just(clear("title")),
        Just(set_int("title", 5)),
    ];

    let sets = prop_oneof![
        prop_oneof![Just("energy"), Just("water"), Just("magic")]
            .prop_map(|key| add("sectors", key)),
        prop_oneof![Just("energy"), Just("water")].prop_map(|key| remove("sectors", key)),
        (0_u8..3).prop_map(|n| add_json(
            "references",
            "https://a",
            &format!(r#"{{"url":"https://a","id":"{n}"}}"#)
        )),
        Just(remove("references", "https://a")),
        Just(add_json("references", "https://b", "{")),
        Just(add_json("references", "https://a", "{")),
        Just(add_json(
            "references",
            "https://a",
            r#"{"url":"https://a","hash":7,"mood":1}"#
        )),
        Just(add("handling", "eyes-only")),
        Just(remove("handling", "eyes-only")),
        Just(add("countries", "UA")),
        Just(remove("countries", "UA")),
        Just(remove("timeline", "x")),
    ];

    let strange = prop_oneof![
        Just(Op::Unknown { code: 77 }),
        Just(Op::UNKNOWN_CONTENT),
        Just(Op::Set {
            field: "title".into(),
            value: Value::Unknown
        }),
        Just(set("no_such_field", "x")),
        Just(set("sectors/energy", "x")),
        Just(set("sectors", "x")),
        Just(add("title", "x")),
        Just(add("", "")),
        Just(remove("title", "x")),
        Just(add("sectors", "a/b\u{0}")),
    ];

    let response_ops = prop_oneof![
        prop_oneof![Just("affected"), Just("contained")].prop_map(|value| set("assessment", value)),
        (0_u8..3).prop_map(|n| add_json("sightings", "s", &format!(r#"{{"id":"s","count":{n}}}"#))),
        (0_i64..3).prop_map(|ms| set_int("received_at", ms)),
        Just(set("note", "n")),
    ];
    prop_oneof![4 => enum_values, 2 => numbers, 4 => sets, 1 => strange, 3 => response_ops]
}

/// Returns, for one field of each merge rule, operations that contradict each other.
fn rivals() -> Vec<Vec<Op>> {
    let values = |field, values: &[&str]| Vec::from_iter(values.iter().map(|it| set(field, it)));
    let reference = |id| {
        add_json(
            "references",
            "https://a",
            &format!(r#"{{"url":"https://a","id":"{id}"}}"#),
        )
    };

    vec![
        values("status", &["active", "resolved", "superseded", "cancelled"]),
        values("severity", &["minor", "severe", "extreme"]),
        values("tlp", &["clear", "amber", "red"]),
        values("title", &["a", "b", "c"]),
        vec![
            set_int("confidence", 1),
            set_int("confidence", 2),
            clear("confidence"),
        ],
        vec![
            reference(1),
            reference(2),
            remove("references", "https://a"),
        ],
    ]
}

/// One generated edit: author and section, dependencies as indices into the section's earlier changes, time,
/// operations, and initiator with version vector entries, which need not be truthful.
type Step = (u8, Vec<Index>, u64, Vec<Op>, (u8, Vec<(bool, u32)>));

fn step(authors: Range<u8>, ops: impl Strategy<Value = Vec<Op>>) -> impl Strategy<Value = Step> {
    let deps = proptest::collection::vec(any::<Index>(), 0..3);
    let seen = proptest::collection::vec((any::<bool>(), 0_u32..5), 0..2);
    (authors, deps, 0_u64..6, ops, (0_u8..4, seen))
}

/// Generates arbitrary edits, or edits of the two writers that all write one field.
///
/// Arbitrary ones rarely leave a field with concurrent values.
fn steps() -> impl Strategy<Value = Vec<Step>> {
    let arbitrary = step(0..9, proptest::collection::vec(op(), 0..5));
    let contested = select(rivals()).prop_flat_map(|ops| {
        let one_op = select(ops).prop_map(|op| vec![op]);
        proptest::collection::vec(step(0..5, one_op), 6..12)
    });

    // In a partition, no person has seen the edit of another.
    let partitioned = contested.clone().prop_map(|steps| {
        let isolate =
            |(author, _, at, ops, _): Step| (author, Vec::new(), at, ops, (0, Vec::new()));
        Vec::from_iter(steps.into_iter().map(isolate))
    });

    prop_oneof![
        proptest::collection::vec(arbitrary, 0..14),
        contested,
        partitioned
    ]
}

/// Builds two creates, edits by UA and LT, and responses by PL and UA.
///
/// Dependencies always exist but are otherwise arbitrary, so the causal graph can have any shape. PL also attempts
/// unauthorised edits of the core.
fn changes(steps: Vec<Step>) -> Vec<TestChange> {
    let mut ops = alert_ops();
    ops.push(add("sectors", "water"));
    let mut generated = vec![create(1, 3, alert_ops()), create(2, 1, ops)];
    let mut sections: BTreeMap<SectionId, Vec<ChangeId>> = BTreeMap::new();
    sections.insert(SectionId::Core, vec![id(1), id(2)]);

    for (number, (choice, picks, at, ops, (initiator, seen))) in (3_u8..).zip(steps) {
        let (author, section) = match choice {
            0..=2 => ("UA", SectionId::Core),
            3 | 4 => ("LT", SectionId::Core),
            5 | 6 => ("PL", SectionId::Response(member("PL"))),
            7 => ("UA", SectionId::Response(member("UA"))),
            _ => ("PL", SectionId::Core),
        };
        let earlier = sections.entry(section).or_default();
        let mut deps: Vec<ChangeId> = Vec::new();
        if !earlier.is_empty() {
            // Prefer recent changes as dependencies, as real edits do.
            deps.extend(
                picks
                    .iter()
                    .map(|pick| earlier[earlier.len() - 1 - pick.index(earlier.len().min(4))]),
            );
        }

        deps.sort_unstable();
        deps.dedup();

        // No change depends on a rejected one.
        if choice < 8 {
            earlier.push(id(number));
        }

        let actor_of =
            |is_owner| ActorId::derive(&origin(member(if is_owner { "UA" } else { "LT" })), 0);
        let seen = Seen {
            series: 0,
            actors: seen
                .into_iter()
                .map(|(who, depth)| (actor_of(who), depth))
                .collect(),
        };

        let initiator = Initiator::from_number(u64::from(initiator % 3));
        let edit = Edit {
            record: joint_record(),
            section,
            deps,
            seen,
            stamp: None,
            ops,
            initiator,
            audience: None,
        };

        let hlc = Hlc(hlc(at).0 + u64::from(number % 2));
        generated.push(TestChange {
            id: id(number),
            author: member(author),
            hlc,
            change: Change::Edit(edit),
        });
    }

    generated
}

const REJECTED: ApplyOutcome = ApplyOutcome::Rejected(RejectReason::NotWriter);

/// The state that must be independent of arrival order.
#[derive(Debug, PartialEq)]
struct Outcome {
    view: Vec<u8>,
    heads: Vec<Vec<ChangeId>>,
    applied: BTreeSet<ChangeId>,
}

fn outcome(record: &Record) -> Outcome {
    let sections = [
        SectionId::Core,
        SectionId::Response(member("PL")),
        SectionId::Response(member("UA")),
    ];
    Outcome {
        view: record
            .view()
            .expect("the create was applied")
            .canonical_bytes(),
        heads: sections
            .iter()
            .map(|section| record.heads(*section))
            .collect(),
        applied: record.applied_changes(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 288, ..ProptestConfig::default() })]

    #[test]
    fn record_converges_in_any_arrival_order(
        (made, orders) in steps().prop_map(changes).prop_flat_map(|made| {
            let numbers: Vec<usize> = (0..made.len()).collect();
            let order = (Just(numbers).prop_shuffle(), any::<Index>(), any::<Index>());
            (Just(made), proptest::collection::vec(order, 3))
        })
    ) {
        let mut first = Record::new(joint_record());
        for made in &made {
            let verdict = first.apply(made.authored());
            prop_assert!(
                matches!(verdict, ApplyOutcome::Applied | REJECTED),
                "{:?}",
                verdict
            );
        }

        let expected = outcome(&first);
        for (order, saved_at, twice_at) in orders {
            let mut record = Record::new(joint_record());
            let saved_at = saved_at.index(order.len());
            let twice_at = twice_at.index(order.len());
            for (index, number) in order.iter().enumerate() {
                let verdict = record.apply(made[*number].authored());
                prop_assert!(
                    matches!(
                        verdict,
                        ApplyOutcome::Applied | ApplyOutcome::Waiting | REJECTED
                    ),
                    "{:?}",
                    verdict
                );

                if index == saved_at {
                    record = Record::load(&record.save()).expect("valid snapshot");
                }

                if index >= twice_at {
                    let verdict = record.apply(made[order[twice_at]].authored());
                    prop_assert!(
                        matches!(verdict, ApplyOutcome::Duplicate | REJECTED),
                        "{:?}",
                        verdict
                    );
                }
            }

            prop_assert_eq!(record.waiting_count(), 0);
            prop_assert_eq!(&outcome(&record), &expected);
        }

        let rebuilt =
            Record::from_changes(joint_record(), made.iter().rev().map(TestChange::authored));
        prop_assert_eq!(&outcome(&rebuilt), &expected);
        let loaded = Record::load(&first.save()).expect("valid snapshot");
        prop_assert_eq!(&outcome(&loaded), &expected);
    }

    #[test]
    fn views_round_trip_through_json(steps in steps()) {
        let made = changes(steps);
        let record = Record::from_changes(joint_record(), made.iter().map(TestChange::authored));
        let view = record.view().expect("the create was applied");
        let parsed: vatra_schema::view::View =
            serde_json::from_slice(&view.canonical_bytes()).expect("parses");
        prop_assert_eq!(parsed, view);
    }
}

#[test]
fn distinct_versions_have_distinct_modified_at() {
    let first = create(1, 0, alert_ops());
    let one = alert(&built(&[
        first.clone(),
        edit(2, "UA", 1, &[1], vec![set("title", "a")]),
    ]));
    let other = alert(&built(&[
        first.clone(),
        edit(3, "UA", 1, &[1], vec![set("title", "a")]),
    ]));
    assert_eq!(one.modified_at.to_ms(), other.modified_at.to_ms());
    assert_ne!(one.modified_at, other.modified_at);

    let responded = alert(&built(&[
        first,
        respond(3, "PL", 9, &[], vec![set("note", "x")]),
    ]));
    assert_eq!(
        responded.modified_at.to_ms(),
        hlc(0).wall(),
        "a response has its own time"
    );
    assert_eq!(
        responded
            .responses
            .values()
            .map(|response| response.modified_at)
            .max(),
        Some(hlc(9).wall())
    );
}

#[test]
fn edit_from_clock_that_is_ahead_does_not_pin_modified_at() {
    let ahead = edit(2, "UA", 9_000, &[1], vec![set("title", "a")]);
    let view = alert(&built(&[
        create(1, 0, alert_ops()),
        ahead,
        edit(3, "UA", 5, &[2], vec![set("title", "b")]),
    ]));
    assert_eq!(view.modified_at.to_ms(), hlc(5).wall());
}
