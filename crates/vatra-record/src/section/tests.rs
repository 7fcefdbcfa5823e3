use vatra_model::change::{Initiator, Op, Seen, Value};
use vatra_model::schema::SectionSchema;
use vatra_model::{ChangeId, Hlc, NodeKey};

use super::{Section, SectionChange};
use crate::effect::ChangeKind;
use crate::record::{ApplyOutcome, SuppressionReason};

const ALERT: Option<SectionSchema> = Some(SectionSchema::Alert);

fn id(number: u8) -> ChangeId {
    ChangeId([number; 16])
}

fn title(text: &str, deps: &[u8]) -> SectionChange {
    SectionChange {
        author: "UA".parse().expect("valid member code"),
        origin: NodeKey([1; 32]),
        hlc: Hlc(1),
        deps: deps.iter().map(|number| id(*number)).collect(),
        seen: Seen::default(),
        ops: vec![Op::Set {
            field: "title".into(),
            value: Value::Text(text.into()),
        }],
        kind: ChangeKind::Edit,
        initiator: Initiator::Person,
    }
}

fn titles(section: &Section) -> Vec<Value> {
    section
        .document
        .cells()
        .into_iter()
        .map(|cell| cell.value)
        .collect()
}

#[test]
fn panic_suppresses_only_offending_change() {
    let mut section = Section::new();
    assert_eq!(
        section.add(ALERT, id(1), title("one", &[])),
        ApplyOutcome::Applied
    );

    // A dependant waits for the failing change, and is then derived on top of that change's predecessor.
    assert_eq!(
        section.add(ALERT, id(3), title("three", &[2])),
        ApplyOutcome::Waiting
    );

    let verdict = section.add(ALERT, id(2), title("panic, please", &[1]));
    assert_eq!(
        verdict,
        ApplyOutcome::Suppressed(SuppressionReason::Underivable)
    );
    assert_eq!(titles(&section), [Value::Text("three".into())]);
    assert_eq!(section.graph.heads(), [id(3)]);
    assert_eq!(
        section.add(ALERT, id(4), title("aside", &[1])),
        ApplyOutcome::Applied
    );
    assert_eq!(titles(&section).len(), 2);
}
