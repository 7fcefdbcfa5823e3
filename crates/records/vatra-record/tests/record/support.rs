//! Fixtures: authored changes, and shorthand constructors for changes and operations.

use std::collections::BTreeSet;

use vatra_protocol::{ChangeId, Class, Hlc, Incarnation, MemberCode, NodeKey, RecordId, WallMs};
use vatra_record::{ApplyOutcome, AuthoredChange, Editor, Record};
use vatra_schema::SectionId;
use vatra_schema::change::{
    Change, Create, Edit, IdSeed, Initiator, Op, RecordKind, Seen, Value, record_id,
};
use vatra_schema::view::{AlertView, View};

/// A change with its author, id and timestamp.
#[derive(Clone, Debug)]
pub(crate) struct TestChange {
    pub(crate) id: ChangeId,
    pub(crate) author: MemberCode,
    pub(crate) hlc: Hlc,
    pub(crate) change: Change,
}

impl TestChange {
    pub(crate) fn authored(&self) -> AuthoredChange<'_> {
        let origin = origin(self.author);
        AuthoredChange {
            id: self.id,
            author: self.author,
            origin,
            hlc: self.hlc,
            // The changes 3, 5, 7 and so on are flash, so that generated histories have both kinds of entries.
            class: if self.id.0[0] % 2 == 1 && self.id.0[0] > 1 {
                Class::Flash
            } else {
                Class::Routine
            },
            change: &self.change,
        }
    }
}

/// Returns the key of the member's node.
pub(crate) fn origin(member: MemberCode) -> NodeKey {
    NodeKey([member.padded()[0]; 32])
}

pub(crate) fn member(code: &str) -> MemberCode {
    code.parse().expect("a member code")
}

pub(crate) fn id(number: u8) -> ChangeId {
    ChangeId([number; 16])
}

pub(crate) fn hlc(ms: u64) -> Hlc {
    Hlc::new(WallMs(1_800_000_000_000 + ms), 0)
}

pub(crate) fn set(field: &str, value: &str) -> Op {
    Op::Set {
        field: field.into(),
        value: Value::Text(value.into()),
    }
}

pub(crate) fn set_int(field: &str, value: i64) -> Op {
    Op::Set {
        field: field.into(),
        value: Value::Int(value),
    }
}

pub(crate) fn clear(field: &str) -> Op {
    Op::Set {
        field: field.into(),
        value: Value::Null,
    }
}

pub(crate) fn add(set: &str, key: &str) -> Op {
    Op::Add {
        set: set.into(),
        key: key.into(),
        value: Value::Bool(true),
    }
}

pub(crate) fn add_json(set: &str, key: &str, json: &str) -> Op {
    Op::Add {
        set: set.into(),
        key: key.into(),
        value: Value::Text(json.into()),
    }
}

pub(crate) fn remove(set: &str, key: &str) -> Op {
    Op::Remove {
        set: set.into(),
        key: key.into(),
    }
}

/// Returns the create of an alert that UA owns and that both UA and LT may edit.
pub(crate) fn joint_create(ops: Vec<Op>) -> Create {
    Create {
        kind: RecordKind::Alert,
        writers: vec![member("LT"), member("UA")],
        id_seed: IdSeed::External("vatra-test:1".into()),
        ops,
        initiator: Initiator::Person,
        audience: None,
    }
}

pub(crate) fn alert_ops() -> Vec<Op> {
    vec![
        set("kind", "incident"),
        set("title", "Grid control down"),
        set("severity", "severe"),
        set("tlp", "green"),
        add("sectors", "energy"),
    ]
}

pub(crate) fn joint_record() -> RecordId {
    record_id(member("UA"), &joint_create(Vec::new()))
}

pub(crate) fn create(number: u8, at: u64, ops: Vec<Op>) -> TestChange {
    TestChange {
        id: id(number),
        author: member("UA"),
        hlc: hlc(at),
        change: Change::Create(joint_create(ops)),
    }
}

/// Returns the id and create of a contact owned by UA.
pub(crate) fn contact_create(number: u8, ops: Vec<Op>) -> (RecordId, TestChange) {
    let create = Create {
        kind: RecordKind::Contact,
        writers: vec![member("UA")],
        id_seed: IdSeed::Nonce([9; 16]),
        ops,
        initiator: Initiator::Person,
        audience: None,
    };
    let record = record_id(member("UA"), &create);
    (
        record,
        TestChange {
            id: id(number),
            author: member("UA"),
            hlc: hlc(0),
            change: Change::Create(create),
        },
    )
}

pub(crate) fn edit_of(
    record: RecordId,
    number: u8,
    author: &str,
    at: u64,
    deps: &[u8],
    ops: Vec<Op>,
) -> TestChange {
    edit_in(record, SectionId::Core, number, author, at, deps, ops)
}

pub(crate) fn edit(number: u8, author: &str, at: u64, deps: &[u8], ops: Vec<Op>) -> TestChange {
    edit_of(joint_record(), number, author, at, deps, ops)
}

pub(crate) fn respond(number: u8, author: &str, at: u64, deps: &[u8], ops: Vec<Op>) -> TestChange {
    let section = SectionId::Response(member(author));
    edit_in(joint_record(), section, number, author, at, deps, ops)
}

pub(crate) fn edit_in(
    record: RecordId,
    section: SectionId,
    number: u8,
    author: &str,
    at: u64,
    deps: &[u8],
    ops: Vec<Op>,
) -> TestChange {
    let deps: BTreeSet<ChangeId> = deps.iter().map(|number| id(*number)).collect();
    let edit = Edit {
        record,
        section,
        deps: deps.into_iter().collect(),
        ops,
        initiator: Initiator::Person,
        seen: Seen::default(),
        stamp: None,
        audience: None,
    };

    TestChange {
        id: id(number),
        author: member(author),
        hlc: hlc(at),
        change: Change::Edit(edit),
    }
}

/// Returns the id of the nth change in a long chain.
pub(crate) fn link(n: usize) -> ChangeId {
    let mut bytes = [0xcc; 16];
    bytes[..8].copy_from_slice(&(n as u64).to_be_bytes());
    ChangeId(bytes)
}

/// Builds the nth edit of a section as the node of `author` would, and applies it.
pub(crate) fn write_in(
    record: &mut Record,
    section: SectionId,
    author: &str,
    n: usize,
    ops: Vec<Op>,
) -> TestChange {
    let author = member(author);
    let editor = Editor {
        member: author,
        node: origin(author),
        incarnation: Incarnation(1),
    };
    let change = Change::Edit(
        record
            .new_edit(editor, section, ops)
            .expect("the edit is within the limits"),
    );
    let signed = TestChange {
        id: link(n),
        author,
        hlc: hlc(n as u64),
        change,
    };
    assert_eq!(
        record.apply(signed.authored()),
        ApplyOutcome::Applied,
        "edit {n}"
    );

    signed
}

/// Builds the nth edit of the core section as the node of `author` would, and applies it.
pub(crate) fn write(record: &mut Record, author: &str, n: usize, ops: Vec<Op>) -> TestChange {
    write_in(record, SectionId::Core, author, n, ops)
}

/// Builds the joint record from `changes`, asserting that each is applied.
pub(crate) fn built(changes: &[TestChange]) -> Record {
    built_of(joint_record(), changes)
}

pub(crate) fn built_of(record: RecordId, changes: &[TestChange]) -> Record {
    let mut built = Record::new(record);
    for change in changes {
        assert_eq!(
            built.apply(change.authored()),
            ApplyOutcome::Applied,
            "{change:?}"
        );
    }
    built
}

pub(crate) fn alert(record: &Record) -> AlertView {
    match record.view() {
        Some(View::Alert(alert)) => *alert,
        other => panic!("not an alert: {other:?}"),
    }
}

/// Returns the alert's view, asserting that it is the same when the changes are applied in reverse order.
pub(crate) fn alert_of(changes: &[TestChange]) -> AlertView {
    let mut backwards = Record::new(joint_record());
    for change in changes.iter().rev() {
        backwards.apply(change.authored());
    }
    let view = alert(&built(changes));
    assert_eq!(view, alert(&backwards));
    view
}
