//! The rules of the supported formats that the record layer depends on.

use std::collections::BTreeSet;

use vatra_schema::Op;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::foreign::ForeignFormats;
use vatra_schema::view::AlertView;

use crate::export::misp;
use crate::{identity, import};

/// The implementation of [`ForeignFormats`] that every node uses.
#[derive(Clone, Copy, Debug)]
pub struct Formats;

impl ForeignFormats for Formats {
    fn items_of(&self, alert: &AlertView) -> BTreeSet<String> {
        identity::erasure_marks(alert)
    }

    fn merge_partial(&self, ops: &mut Vec<Op>, alert: &AlertView) {
        import::merge_partial(ops, alert);
    }

    fn indicator_key(&self, indicator: &Indicator) -> String {
        misp::indicator_key(indicator)
    }

    fn tag(&self, field: &str, word: &str) -> Option<String> {
        misp::tag(field, word)
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::RecordId;
    use vatra_schema::Value;
    use vatra_schema::alert_elements::write_element;
    use vatra_schema::enums::Tlp;
    use vatra_schema::foreign::Uuid;
    use vatra_schema::foreign::inventory::{ElementKind, Inventory, Order, Part, Replay, Salt};
    use vatra_schema::view::{Summary, View};

    use super::*;
    use crate::export::fixtures::Fixture;

    fn summary(tlp: Tlp) -> Summary {
        Summary {
            tlp,
            ..View::Alert(Fixture::active().alert.into()).summary()
        }
    }

    fn domain(iid: &str, name: &str) -> Indicator {
        Indicator {
            iid: iid.into(),
            kind: "domain".into(),
            value: Some(name.into()),
            ..Indicator::default()
        }
    }

    fn add(iid: &str, name: &str) -> Op {
        Op::Add {
            set: "indicators".into(),
            key: iid.into(),
            value: Value::Text(write_element(&domain(iid, name))),
        }
    }

    fn remove(iid: &str) -> Op {
        Op::Remove {
            set: "indicators".into(),
            key: iid.into(),
        }
    }

    fn parts(counts: &str) -> Op {
        Op::Add {
            set: "parts".into(),
            key: "UA".into(),
            value: Value::Text(counts.into()),
        }
    }

    fn part(number: u16) -> Option<Part> {
        Some(("UA".parse().unwrap(), number))
    }

    /// Applies one edit of the core as a new revision.
    fn revise(replay: &mut Replay, order: Order, ops: &[Op]) {
        replay.next_revision(summary(Tlp::Green));
        replay.apply(None, order, ops);
    }

    fn start(ops: &[Op]) -> Replay {
        let mut replay = Replay::new(
            &Formats,
            RecordId([1; 16]),
            Salt::default(),
            summary(Tlp::Green),
        );
        replay.apply(None, Order::Sequential, ops);
        replay
    }

    fn uuid(salt: Salt, name: &str) -> Uuid {
        ElementKind::Indicator.uuid(
            RecordId([1; 16]),
            &salt,
            &misp::indicator_key(&domain("", name)),
        )
    }

    fn revision(inventory: &Inventory, name: &str) -> Option<usize> {
        inventory
            .elements
            .get(&uuid(Salt::default(), name))
            .map(|element| element.revision)
    }

    #[test]
    fn only_changed_values_get_a_new_revision() {
        let mut replay = start(&[add("a", "kept.example"), add("b", "old.example")]);
        replay.next_revision(summary(Tlp::Green));
        replay.apply(
            None,
            Order::Sequential,
            &[
                remove("a"),
                add("c", "kept.example"),
                add("b", "new.example"),
            ],
        );
        replay.next_revision(summary(Tlp::Red));
        replay.apply(None, Order::Sequential, &[add("d", "secret.example")]);

        let inventory = replay.inventory(Tlp::Green);
        let names = [
            "kept.example",
            "old.example",
            "new.example",
            "secret.example",
        ];
        assert_eq!(
            names.map(|name| revision(&inventory, name)),
            [Some(0), Some(1), Some(1), None]
        );
        assert!(inventory.tags.contains("tlp:green") && !inventory.tags.contains("tlp:red"));
    }

    #[test]
    fn removal_counts_after_a_concurrent_removal_that_lost() {
        let mut replay = start(&[add("a", "a.example")]);
        for _ in 0..2 {
            replay.next_revision(summary(Tlp::Green));
            replay.apply(None, Order::Concurrent, &[remove("a")]);
        }
        assert_eq!(
            revision(&replay.inventory(Tlp::Green), "a.example"),
            Some(2)
        );
    }

    #[test]
    fn part_that_arrives_early_changes_when_it_is_activated() {
        let mut replay = start(&[]);
        replay.apply(part(1), Order::Sequential, &[add("a", "a.example")]);
        replay.next_revision(summary(Tlp::Green));
        replay.apply(None, Order::Sequential, &[parts("[1]")]);
        assert_eq!(
            revision(&replay.inventory(Tlp::Green), "a.example"),
            Some(1)
        );
    }

    #[test]
    fn poll_with_two_core_edits_changes_only_the_part_that_it_retires() {
        let mut replay = start(&[add("a", "a.example"), parts("[1]")]);
        replay.apply(part(1), Order::Sequential, &[add("b", "b.example")]);
        for counts in ["[1]", "[null]", "[null]"] {
            revise(&mut replay, Order::Sequential, &[]);
            revise(&mut replay, Order::Sibling, &[parts(counts)]);
        }

        let inventory = replay.inventory(Tlp::Green);
        let retired = inventory.elements[&uuid(Salt::default(), "b.example")];
        assert_eq!((retired.revision, retired.is_held), (4, false));
        assert_eq!(revision(&inventory, "a.example"), Some(0));
        assert_eq!(inventory.reset, 0);
    }

    #[test]
    fn conflicting_lists_of_parts_reset_until_one_replaces_them() {
        let mut replay = start(&[parts("[1]")]);
        for (order, counts, reset) in [
            (Order::Sequential, "[2]", 0),
            (Order::Concurrent, "[3]", 0),
            (Order::Sequential, "[4]", 0),
            (Order::Sibling, "[null]", 4),
            // The view keeps the part until this edit.
            (Order::Sequential, "[null]", 5),
            (Order::Sequential, "[null]", 5),
        ] {
            revise(&mut replay, order, &[parts(counts)]);
            assert_eq!(replay.inventory(Tlp::Green).reset, reset);
        }
    }

    #[test]
    fn retiring_a_part_withdraws_a_value_whose_removal_may_have_lost() {
        let mut replay = start(&[parts("[1]")]);
        replay.apply(part(1), Order::Sequential, &[add("a", "a.example")]);
        replay.apply(part(1), Order::Sibling, &[remove("a")]);
        revise(&mut replay, Order::Sequential, &[parts("[null]")]);

        replay.forget_withdrawals(1, &[]);
        let inventory = replay.inventory(Tlp::Green);
        assert_eq!((inventory.reset, inventory.elements.len()), (1, 1));
    }

    #[test]
    fn only_old_withdrawals_are_forgotten() {
        let names = ["kept", "old", "recent", "contested"];
        let mut replay = start(&names.map(|name| add(name, name)));
        revise(
            &mut replay,
            Order::Concurrent,
            &[remove("old"), remove("contested")],
        );
        revise(&mut replay, Order::Sequential, &[remove("recent")]);

        replay.forget_withdrawals(2, &[domain("contested", "contested")]);
        revise(&mut replay, Order::Sequential, &[remove("contested")]);
        let inventory = replay.inventory(Tlp::Green);
        assert_eq!(
            names.map(|name| revision(&inventory, name)),
            [Some(0), None, Some(2), Some(3)]
        );

        assert!(replay.has_withdrawals_from(2));
        replay.mark_retraction();
        assert!(!replay.has_withdrawals_from(2));
    }

    #[test]
    fn uuid_cannot_be_derived_without_the_create() {
        assert_ne!(
            uuid(Salt::of(b"one"), "a.example"),
            uuid(Salt::of(b"two"), "a.example")
        );
    }
}
