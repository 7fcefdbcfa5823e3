//! Tests of alerts with parts: additions, edits and removals of indicators converge on all nodes in any arrival order.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use vatra_protocol::RecordId;
use vatra_protocol::limits::{CHANGE_BYTES_MAX, SECTION_HISTORY_MAX};
use vatra_record::{ApplyOutcome, Record};
use vatra_schema::SectionId;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::change::{Change, Edit, Initiator, Seen, record_id};
use vatra_schema::draft::{AlertDraft, AlertPatch, SetPatch};
use vatra_schema::enums::Tlp;
use vatra_schema::fields::{INDICATORS_FIRST, INDICATORS_MAX, INDICATORS_TOTAL_MAX};

use crate::support::*;

/// The records stored on one node.
#[derive(Clone, Default)]
struct TestNode {
    records: BTreeMap<RecordId, Record>,
}

impl TestNode {
    fn apply(&mut self, signed: &TestChange) {
        let id = match &signed.change {
            Change::Create(create) => record_id(signed.author, create),
            Change::Edit(edit) => edit.record,
            other => panic!("{other:?}"),
        };
        let verdict = self
            .records
            .entry(id)
            .or_insert_with(|| Record::new(id))
            .apply(signed.authored());
        assert!(
            matches!(
                verdict,
                ApplyOutcome::Applied | ApplyOutcome::Waiting | ApplyOutcome::Duplicate
            ),
            "{verdict:?}"
        );
    }

    fn alert(&self, id: RecordId) -> vatra_schema::view::AlertView {
        alert(&self.records[&id])
    }

    /// Returns all indicators of an alert: first those in the alert record, then those in its overflow records (parts).
    fn indicators(&self, id: RecordId) -> Vec<Indicator> {
        let mut alert = self.alert(id);
        let parts = alert
            .active_parts()
            .into_iter()
            .filter_map(|part| self.records.get(&part.id)?.stored_part(Tlp::Green));
        alert.inline_parts(parts.map(|part| part.view).collect());
        assert_eq!(alert.indicators_total, alert.indicators.len() as u64);

        alert.indicators
    }

    /// Returns the changes that `author` writes for a patch. Their ids and timestamps start at `from`.
    fn patch(
        &self,
        author: &str,
        id: RecordId,
        patch: SetPatch<Indicator>,
        from: u64,
    ) -> Vec<TestChange> {
        let alert = self.alert(id);
        let named = alert.active_parts().into_iter();
        let stored: Vec<_> = named
            .filter_map(|part| self.records.get(&part.id)?.stored_part(Tlp::Green))
            .collect();
        let patch = AlertPatch {
            indicators: patch,
            ..AlertPatch::default()
        };
        let changes = patch
            .into_changes(member(author), &alert, &stored)
            .expect("valid patch");
        let edit = |ops| {
            Change::Edit(Edit {
                record: id,
                section: SectionId::Core,
                deps: alert.version.clone(),
                ops,
                initiator: Initiator::Person,
                seen: Seen::default(),
                stamp: None,
                audience: None,
            })
        };

        let changes = changes.core.into_iter().map(edit).chain(changes.parts);
        changes
            .zip(from..)
            .map(|(change, number)| signed_change(author, number, change))
            .collect()
    }
}

fn signed_change(author: &str, number: u64, change: Change) -> TestChange {
    assert!(change.encode().len() <= CHANGE_BYTES_MAX);
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&number.to_be_bytes());

    TestChange {
        id: vatra_protocol::ChangeId(bytes),
        author: member(author),
        hlc: hlc(number),
        change,
    }
}

fn indicator(number: usize, version: usize) -> Indicator {
    let value = Some(format!("host-{number}-{version}.example.org"));
    Indicator {
        iid: format!("i{number:05}"),
        kind: "domain".into(),
        value,
        ..Indicator::default()
    }
}

fn sorted(mut indicators: Vec<Indicator>) -> Vec<Indicator> {
    indicators.sort_by(|a, b| a.iid.cmp(&b.iid));
    indicators
}

fn draft(count: usize) -> AlertDraft {
    let json = r#"{"kind":"threat","title":"T","severity":"severe","sectors":["energy"],"tlp":"green","writers":["UA","LT"]}"#;
    let mut draft = AlertDraft::from_json(json.as_bytes()).expect("valid");
    draft.indicators = (0..count).map(|number| indicator(number, 0)).collect();
    draft
}

/// Publishes an alert of UA with `count` indicators, and returns its id and changes.
fn published(count: usize) -> (RecordId, Vec<TestChange>) {
    let creates = draft(count)
        .into_creates(member("UA"), [7; 16])
        .expect("valid draft");
    let id = record_id(member("UA"), &creates.alert);
    let all = std::iter::once(creates.alert)
        .chain(creates.parts)
        .map(Change::Create);
    (
        id,
        all.zip(1..)
            .map(|(change, number)| signed_change("UA", number, change))
            .collect(),
    )
}

#[test]
fn large_indicator_list_arrives_complete_and_in_order() {
    let (id, mut changes) = published(5000);
    let mut node = TestNode::default();

    // Deliver in reverse order, so that the parts arrive before the alert.
    changes.reverse();
    for change in changes.iter() {
        node.apply(change);
    }

    let alert = node.alert(id);
    assert_eq!(alert.indicators.len(), INDICATORS_FIRST);
    assert_eq!(alert.indicators_total, 5000);
    assert_eq!(
        changes.len(),
        1 + (5000 - INDICATORS_FIRST).div_ceil(INDICATORS_MAX)
    );
    assert_eq!(node.indicators(id), draft(5000).indicators);
}

#[test]
fn indicator_with_hidden_content_is_not_moved_out_of_a_full_part() {
    let (id, changes) = published(400);
    let mut node = TestNode::default();
    for change in &changes {
        node.apply(change);
    }

    let alert = node.alert(id);
    let parts = alert.active_parts().into_iter();
    let stored =
        Vec::from_iter(parts.filter_map(|part| node.records[&part.id].stored_part(Tlp::Green)));
    let edit = |history, is_newer| {
        let mut stored = stored.clone();
        stored[0].history = history;
        stored[0].view.newer_than_node = is_newer;

        let patch = AlertPatch {
            indicators: SetPatch::Change {
                add: vec![indicator(INDICATORS_FIRST, 1)],
                remove: Vec::new(),
            },
            ..AlertPatch::default()
        };
        patch.into_changes(member("UA"), &alert, &stored)
    };

    assert!(edit(0, true).is_ok(), "an edit in place preserves it");
    assert!(edit(SECTION_HISTORY_MAX, false).is_ok());
    let error = edit(SECTION_HISTORY_MAX, true).expect_err("the part would be retired");
    assert_eq!(error.field, "indicators");
    assert!(error.to_string().contains("newer version"), "{error}");
}

#[test]
fn small_patch_of_large_list_produces_small_edits() {
    let (id, changes) = published(5000);
    let mut node = TestNode::default();
    for signed in changes.iter() {
        node.apply(signed);
    }
    let same = SetPatch::Exactly(draft(5000).indicators);
    assert!(
        node.patch("UA", id, same, 100).is_empty(),
        "nothing has changed"
    );

    let mut desired = draft(5000).indicators;
    desired[4000] = indicator(4000, 1);
    desired.remove(4001);
    desired.push(indicator(6000, 0));
    let edits = node.patch("UA", id, SetPatch::Exactly(desired.clone()), 100);
    let sizes: Vec<usize> = edits
        .iter()
        .map(|signed| signed.change.encode().len())
        .collect();
    assert!(
        sizes.len() == 2 && sizes.iter().sum::<usize>() < 1000,
        "{sizes:?}"
    );
    for signed in edits.iter() {
        node.apply(signed);
    }
    assert_eq!(sorted(node.indicators(id)), sorted(desired));
    assert_eq!(node.alert(id).indicators_total, 5000);
}

#[test]
fn replacing_all_indicators_repeatedly_reuses_the_parts() {
    let (id, changes) = published(400);
    let mut node = TestNode::default();
    for change in changes.iter() {
        node.apply(change);
    }

    let long = "x".repeat(1500);
    for day in 1..=6 {
        let of_day = |number| Indicator {
            pattern: Some(long.clone()),
            ..indicator(number, day)
        };
        let desired: Vec<Indicator> = (0..400).map(of_day).collect();
        let edits = node.patch(
            "UA",
            id,
            SetPatch::Exactly(desired.clone()),
            1000 * day as u64,
        );
        for change in edits.iter() {
            node.apply(change);
        }
        assert_eq!(sorted(node.indicators(id)), sorted(desired));
        assert_eq!(node.alert(id).indicators_total, 400);
    }

    let alert = node.alert(id);
    assert_eq!(alert.active_parts(), alert.all_parts());
}

#[test]
fn part_with_a_full_history_is_retired() {
    let (id, changes) = published(300);
    let mut node = TestNode::default();
    for change in changes.iter() {
        node.apply(change);
    }

    let mut stored: Vec<_> = node
        .records
        .values()
        .filter_map(|record| record.stored_part(Tlp::Green))
        .collect();
    stored[0].history = SECTION_HISTORY_MAX;

    let indicators = SetPatch::Change {
        add: vec![indicator(299, 1)],
        remove: Vec::new(),
    };
    let patch = AlertPatch {
        indicators,
        ..AlertPatch::default()
    };
    let changes = patch
        .into_changes(member("UA"), &node.alert(id), &stored)
        .expect("valid patch");
    assert_eq!(changes.core, [[add_json("parts", "UA", "[null,200]")]]);
    assert!(matches!(&changes.parts[..], [Change::Create(part)] if part.ops.len() == 200));
}

#[test]
fn emptying_a_part_keeps_only_a_concurrent_addition() {
    let (id, changes) = published(300);
    let mut node = TestNode::default();
    for change in changes.iter() {
        node.apply(change);
    }

    let mut expected = draft(INDICATORS_FIRST).indicators;
    let emptied = node.patch("UA", id, SetPatch::Exactly(expected.clone()), 100);
    let added = node.patch(
        "LT",
        id,
        SetPatch::Change {
            add: vec![indicator(900, 0)],
            remove: Vec::new(),
        },
        200,
    );
    for change in emptied.iter().chain(&added) {
        node.apply(change);
    }

    expected.push(indicator(900, 0));
    assert!(node.alert(id).needs_recount);
    assert_eq!(node.indicators(id), expected);
}

#[test]
fn removing_indicator_from_missing_part_is_rejected() {
    let (id, changes) = published(600);
    let mut node = TestNode::default();
    node.apply(&changes[0]);

    let remove = |iid: &str| AlertPatch {
        indicators: SetPatch::Change {
            add: Vec::new(),
            remove: vec![iid.to_owned()],
        },
        ..AlertPatch::default()
    };

    let error = remove("i00500")
        .into_changes(member("UA"), &node.alert(id), &[])
        .expect_err("the indicator may be in a missing part");
    assert_eq!(error.field, "indicators.remove[0]");
    assert!(error.problem.contains("500 have not arrived"), "{error}");
    assert!(
        remove("i00001")
            .into_changes(member("UA"), &node.alert(id), &[])
            .is_ok()
    );
}

#[test]
fn total_indicator_limit_is_enforced() {
    let error = draft(INDICATORS_TOTAL_MAX + 1)
        .check()
        .expect_err("too many");
    assert_eq!(error.field, "indicators");

    let (id, changes) = published(INDICATORS_TOTAL_MAX);
    let mut node = TestNode::default();
    for change in changes.iter() {
        node.apply(change);
    }

    let one_more = SetPatch::Change {
        add: vec![indicator(90_000, 0)],
        remove: Vec::new(),
    };
    let patch = AlertPatch {
        indicators: one_more,
        ..AlertPatch::default()
    };

    let stored: Vec<_> = node
        .records
        .values()
        .filter_map(|record| record.stored_part(Tlp::Green))
        .collect();
    assert!(
        patch
            .into_changes(member("UA"), &node.alert(id), &stored)
            .is_err_and(|error| error.field == "indicators")
    );
}

/// Members of three partitioned nodes that may all edit the alert: two nodes of UA and one of LT.
const NODES: [&str; 3] = ["UA", "UA", "LT"];

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn concurrent_indicator_patches_converge(
        steps in proptest::collection::vec((0..NODES.len(), 0_usize..400, 0_usize..400, 1_usize..300), 1..7),
        seed in any::<prop::sample::Index>(),
    ) {
        let (id, first) = published(400);
        let mut nodes = vec![TestNode::default(); NODES.len()];
        for node in &mut nodes {
            for signed in first.iter() {
                node.apply(signed);
            }
        }

        let mut changes = Vec::new();
        let mut added = BTreeSet::new();
        let mut removed = BTreeSet::new();
        for (number, (node, gone, changed, more)) in (1..).zip(steps) {
            // Avoid concurrent adds and removals of the same indicator, which `merge_rules` covers.
            let gone = gone / 2 * 2;
            let changed = changed / 2 * 2 + 1;
            let new = (0..more).map(|offset| indicator(number * 1000 + offset, 0));
            let add: Vec<Indicator> = new.chain([indicator(changed, number)]).collect();
            added.extend(add.iter().map(|indicator| indicator.iid.clone()));

            let remove = vec![indicator(gone, 0).iid];
            removed.extend(remove.iter().cloned());
            let patch = SetPatch::Change { add, remove };
            let signed = nodes[node].patch(NODES[node], id, patch, 1000 * number as u64);
            for signed in signed.iter() {
                nodes[node].apply(signed);
            }

            changes.extend(signed);
        }

        let rotation = seed.index(changes.len().max(1));
        changes.rotate_left(rotation);
        for (number, node) in nodes.iter_mut().enumerate() {
            if number == 1 {
                changes.reverse();
            }
            for signed in changes.iter() {
                node.apply(signed);
            }
        }

        let mut late = TestNode::default();
        for signed in changes.iter().chain(first.iter().rev()) {
            late.apply(signed);
        }

        let views = |node: &TestNode| -> Vec<_> {
            node.records
                .values()
                .map(|record| record.view().map(|view| view.canonical_bytes()))
                .collect()
        };
        for node in &nodes {
            prop_assert_eq!(views(node), views(&late));
        }

        let mut expected: BTreeSet<String> = draft(400)
            .indicators
            .into_iter()
            .map(|indicator| indicator.iid)
            .collect();
        expected.extend(added);
        expected.retain(|iid| !removed.contains(iid));

        let found: BTreeSet<String> = late
            .indicators(id)
            .into_iter()
            .map(|indicator| indicator.iid)
            .collect();
        prop_assert_eq!(found, expected);
    }
}
