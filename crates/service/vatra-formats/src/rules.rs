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
    use vatra_schema::foreign::inventory::{ElementKind, Inventory, Replay, Salt};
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

    fn start(ops: &[Op]) -> Replay {
        let mut replay = Replay::new(
            &Formats,
            RecordId([1; 16]),
            Salt::default(),
            summary(Tlp::Green),
        );
        replay.apply(None, ops);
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
            &[
                remove("a"),
                add("c", "kept.example"),
                add("b", "new.example"),
            ],
        );
        replay.next_revision(summary(Tlp::Red));
        replay.apply(None, &[add("d", "secret.example")]);

        let inventory = replay.finish(Tlp::Green);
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
        replay.mark_concurrent();
        for _ in 0..2 {
            replay.next_revision(summary(Tlp::Green));
            replay.apply(None, &[remove("a")]);
        }
        assert_eq!(revision(&replay.finish(Tlp::Green), "a.example"), Some(2));
    }

    #[test]
    fn part_that_arrives_early_changes_when_it_is_activated() {
        let mut replay = start(&[]);
        replay.apply(Some(("UA".parse().unwrap(), 1)), &[add("a", "a.example")]);
        replay.next_revision(summary(Tlp::Green));
        replay.apply(
            None,
            &[Op::Add {
                set: "parts".into(),
                key: "UA".into(),
                value: Value::Text("[1]".into()),
            }],
        );
        assert_eq!(revision(&replay.finish(Tlp::Green), "a.example"), Some(1));
    }

    #[test]
    fn uuid_cannot_be_derived_without_the_create() {
        assert_ne!(
            uuid(Salt::of(b"one"), "a.example"),
            uuid(Salt::of(b"two"), "a.example")
        );
    }
}
