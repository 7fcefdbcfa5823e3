//! A co-writer that removes its own changes cannot undo or dispute another member's later changes.

use proptest::prelude::*;
use vatra_record::Record;
use vatra_schema::change::{ActorId, Change, Op};
use vatra_schema::enums::{AlertStatus, Tlp};

use crate::support::*;

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        "[ab]".prop_map(|text| set("title", &text)),
        "minor|extreme".prop_map(|severity| set("severity", &severity)),
        "active|resolved".prop_map(|status| set("status", &status)),
        Just(add("countries", "LT")),
        Just(remove("countries", "LT")),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn last_edit_stands_without_any_subset_of_the_co_writers_changes(
        steps in proptest::collection::vec((any::<bool>(), any::<bool>(), op()), 1..10),
        order in Just((0..12).collect::<Vec<usize>>()).prop_shuffle(),
    ) {
        let mut remaining = vec![create(1, 0, alert_ops())];
        let mut record = built(&remaining);
        for (n, (is_owner, is_kept, op)) in (1..).zip(steps) {
            let signed = write(&mut record, if is_owner { "UA" } else { "LT" }, n, vec![op]);
            prop_assert_eq!(&alert(&record).version, &[signed.id]);
            if is_owner || is_kept {
                remaining.push(signed);
            }
        }

        let ops = vec![
            set("status", "cancelled"),
            set("title", "Last"),
            set("severity", "minor"),
            remove("countries", "LT"),
        ];
        let last = write(&mut record, "UA", 99, ops);
        prop_assert_eq!(
            Change::decode(&last.change.encode()),
            Ok(last.change.clone())
        );

        remaining.push(last);
        let mut rebuilt = Record::new(joint_record());
        for signed in order.iter().filter_map(|index| remaining.get(*index)) {
            _ = rebuilt.apply(signed.authored());
        }

        let view = alert(&rebuilt);
        prop_assert_eq!(view.status, AlertStatus::Cancelled);
        prop_assert_eq!(view.title.as_str(), "Last");
        prop_assert_eq!(view.severity.as_str(), "minor");
        prop_assert!(
            view.countries.is_empty() && view.conflicts.is_empty(),
            "{:?}",
            view
        );
    }
}

#[test]
fn unseen_edit_of_a_co_writer_still_disputes_and_conflicts() {
    let mut owner = built(&[create(1, 0, alert_ops())]);
    let mut other = owner.clone();
    owner.apply(write(&mut other, "LT", 1, vec![set("title", "Seen")]).authored());
    write(
        &mut owner,
        "UA",
        2,
        vec![set("status", "cancelled"), set("title", "Mine")],
    );
    owner.apply(write(&mut other, "LT", 3, vec![set("title", "Unseen")]).authored());

    let view = alert(&owner);
    assert!(view.cancel_disputed);
    assert_eq!(view.conflicts["title"].len(), 2);
    assert_eq!(view.version.len(), 2);
}

#[test]
fn claim_to_have_seen_future_changes_has_no_lasting_effect() {
    let mut record = built(&[create(1, 0, alert_ops())]);
    let mut forged = edit(
        2,
        "LT",
        1,
        &[],
        vec![set("title", "Pinned"), set("status", "active")],
    );
    let Change::Edit(edit) = &mut forged.change else {
        panic!("not an edit")
    };

    edit.seen.actors = (0..100)
        .map(|series| (ActorId::derive(&origin(member("UA")), series), u32::MAX))
        .collect();
    record.apply(forged.authored());
    write(
        &mut record,
        "UA",
        1,
        vec![set("title", "Restored"), set("status", "cancelled")],
    );

    let view = alert(&record);
    assert_eq!(view.title.as_str(), "Restored");
    assert_eq!(view.status, AlertStatus::Cancelled);
    assert_eq!(view.conflicts.len(), 0);
}

#[test]
fn text_keeps_the_label_that_it_was_written_under() {
    let first = create(1, 0, alert_ops());
    let mut record = built(std::slice::from_ref(&first));
    write(&mut record, "LT", 1, vec![set("tlp", "red")]);
    let secret = write(&mut record, "UA", 2, vec![set("body", "Secret")]);
    let view = alert(&built(&[first, secret]));
    assert_eq!(view.tlp, Tlp::Red);
    assert_eq!(view.body.as_deref(), Some("Secret"));
}
