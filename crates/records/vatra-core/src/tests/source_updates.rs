//! The indicators of an imported alert follow its source, except for those that people have edited.

use std::ops::Range;

use proptest::prelude::*;
use vatra_schema::Op;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::draft::{SOURCE_STATES, SetPatch};
use vatra_schema::view::{AlertView, View};

use super::*;
use crate::local::UpsertOptions;

/// Whether each indicator is for detection, by its number.
type Values = BTreeMap<u32, bool>;

fn values(numbers: Range<u32>) -> Values {
    numbers.map(|number| (number, true)).collect()
}

fn indicator(number: u32, to_ids: bool) -> Indicator {
    Indicator {
        iid: number.to_string(),
        kind: "domain".to_owned(),
        value: Some(format!("host{number}.example")),
        to_ids: Some(to_ids),
        ..Indicator::default()
    }
}

/// Returns the import of the version that the source had on `day`.
fn version(day: u64, values: &Values) -> LocalOp {
    let json =
        r#"{"kind":"threat","title":"List","severity":"minor","sectors":["energy"],"tlp":"green"}"#;
    let indicators = values
        .iter()
        .map(|(number, flag)| indicator(*number, *flag));
    let draft = AlertDraft {
        external_id: Some("feed".to_owned()),
        source_modified: Some(WallMs(1_700_000_000_000 + day * 86_400_000)),
        indicators: indicators.collect(),
        ..AlertDraft::from_json(json.as_bytes()).unwrap()
    };

    let class = draft.class();
    let creates = draft.into_creates("UA".parse().unwrap(), [0; 16]).unwrap();
    LocalOp::Upsert {
        create: Box::new(creates.alert),
        parts: creates.parts,
        class,
        options: UpsertOptions::default(),
    }
}

fn options_of(version: &mut LocalOp) -> &mut UpsertOptions {
    let LocalOp::Upsert { options, .. } = version else {
        unreachable!("a version is an upsert");
    };
    options
}

impl Fixture {
    fn apply(&mut self, op: LocalOp) -> WriteResult {
        self.write(op).expect("write succeeds")
    }

    fn edit_indicators(&mut self, record: RecordId, add: Vec<Indicator>, remove: Vec<String>) {
        let patch = Box::new(AlertPatch {
            indicators: SetPatch::Change { add, remove },
            ..AlertPatch::default()
        });
        self.apply(LocalOp::PatchAlert { record, patch });
    }

    fn whole_alert(&self, record: RecordId) -> AlertView {
        let views = self.core.views();
        let snapshot = views.reader.snapshot().unwrap();
        let Some(View::Alert(alert)) = views.whole_view(&snapshot, record).unwrap() else {
            panic!("the alert is missing");
        };
        *alert
    }

    fn values(&self, record: RecordId) -> Values {
        let indicators = self.whole_alert(record).indicators.into_iter();
        indicators
            .map(|it| (it.iid.parse().unwrap(), it.to_ids != Some(false)))
            .collect()
    }
}

/// Generates overlapping versions on both sides of the sizes of the core and of a part.
fn any_values() -> impl Strategy<Value = Values> {
    let size = prop::sample::select(vec![0, 20, 101, 240, 251, 351, 620]);
    (0..300_u32, size, 2..9_u32).prop_map(|(first, size, period)| {
        let numbers = first..first + size;
        numbers.map(|it| (it, it % period != 0)).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6))]

    #[test]
    fn alert_equals_the_last_version_apart_from_removals_by_people(
        steps in prop::collection::vec((any_values(), any::<bool>()), 4..8),
    ) {
        let mut fixture = Fixture::new();
        let mut removed = Vec::new();
        for (day, (mut expected, is_edited)) in (0..).zip(steps) {
            let record = fixture.apply(version(day, &expected)).record;
            prop_assert!(!fixture.apply(version(day, &expected)).changed);

            expected.retain(|number, _| !removed.contains(number));
            prop_assert_eq!(&fixture.values(record), &expected);

            if is_edited && let Some(&number) = expected.keys().nth(expected.len() / 2) {
                fixture.edit_indicators(record, Vec::new(), vec![number.to_string()]);
                removed.push(number);
                fixture = fixture.restart(load_fence);
            }
        }
    }
}

#[test]
fn repeated_version_repairs_indicators_but_an_older_one_does_not() {
    fn state_of(op: &mut LocalOp) -> &mut Op {
        let LocalOp::Upsert { create, .. } = op else {
            unreachable!("a version is an upsert");
        };
        let is_state = |op: &&mut Op| matches!(op, Op::Add { set, .. } if set == SOURCE_STATES);
        create.ops.iter_mut().find(is_state).unwrap()
    }

    let mut fixture = Fixture::new();
    let record = fixture.apply(version(0, &values(0..400))).record;

    // Version 0.1.0 recorded a state without making all of its changes.
    let mut current = version(1, &values(200..600));
    let mut damaged = version(1, &values(100..500));
    *state_of(&mut damaged) = state_of(&mut current).clone();
    fixture.apply(damaged);

    assert!(!fixture.apply(version(0, &values(0..400))).changed);
    assert!(fixture.apply(current).changed);
    assert_eq!(fixture.values(record), values(200..600));
}

#[test]
fn partial_version_removes_nothing_from_a_large_alert() {
    let mut fixture = Fixture::new();
    let record = fixture.apply(version(0, &values(0..400))).record;

    let mut partial = version(1, &values(390..410));
    options_of(&mut partial).is_partial = true;
    fixture.apply(partial);

    assert_eq!(fixture.values(record), values(0..410));
}

#[test]
fn refresh_does_not_outdate_a_version_that_waits_for_review() {
    let mut fixture = Fixture::new();
    let record = fixture.apply(version(0, &values(0..1))).record;

    let mut refresh = version(2, &values(0..1));
    options_of(&mut refresh).refresh_before = Some(fixture.now().wall.plus(1));
    assert!(fixture.apply(refresh).changed);

    fixture.apply(version(1, &values(0..2)));
    assert_eq!(fixture.values(record), values(0..2));
}

#[test]
fn update_of_a_large_alert_is_one_edit_of_its_core() {
    let mut fixture = Fixture::new();
    fixture.apply(version(0, &values(0..400)));
    let record = fixture.apply(version(1, &values(1..401))).record;

    assert_eq!(fixture.whole_alert(record).version.len(), 1);
}

#[test]
fn returning_version_replaces_another_of_the_same_date() {
    let mut fixture = Fixture::new();
    fixture.apply(version(0, &values(0..1)));
    fixture.apply(version(1, &values(0..9)));
    let record = fixture.apply(version(1, &values(0..1))).record;

    assert_eq!(fixture.values(record), values(0..1));
    assert!(!fixture.apply(version(1, &values(0..9))).changed);
}

#[test]
#[ignore = "slow"]
fn short_list_outlives_its_core_and_a_part_and_keeps_edits_by_people() {
    let listed = |day: u32| {
        let mut all = values(0..3);
        all.extend(values(1_000 * day..1_000 * day + 120));
        all
    };

    let mut fixture = Fixture::new();
    let record = fixture.apply(version(1, &listed(1))).record;
    for day in 2..=620 {
        fixture.apply(version(day.into(), &listed(day)));
        if day == 100 {
            let add = vec![indicator(1, false), indicator(5, true)];
            fixture.edit_indicators(record, add, vec!["2".to_owned()]);
        }
    }

    let mut expected = listed(620);
    expected.extend([(1, false), (5, true)]);
    expected.remove(&2);
    assert_eq!(fixture.values(record), expected);
    assert!(fixture.whole_alert(record).all_parts()[0].is_retired);
}
