//! The CRDT layer: applies changes to alerts and contacts, and projects the result to views.
//!
//! A [`Record`] is an operation-based CRDT. Replicas that have applied the same changes produce byte-identical views,
//! regardless of arrival order or duplication. A record consists of sections, each with its own writers and causal
//! graph. The registers and sets are implemented here. Automerge merges concurrent edits of free text, in temporary
//! documents that each replica builds itself, so it never parses any bytes.
//!
//! This crate performs no I/O and reads no clock. `vatra-replica` authenticates changes, `vatra-store` persists them,
//! and [`vatra_schema::draft`] validates client input.
//!
//! # Merge rules
//!
//! Each field is a multi-value register that retains all concurrent values. The rule for the field in
//! [`vatra_schema::fields`] selects the value to show, and the view lists the concurrent values as a conflict.
//!
//! | Rule | Example fields |
//! |---|---|
//! | last-writer-wins, by hybrid logical clock | `title`, `instruction` |
//! | three-way merge of paragraphs, or else last-writer-wins | `body`, a contact's `note` |
//! | maximum or minimum (join semilattice) | `severity`, `expires`, `confidence` |
//! | maximum of all values ever assigned | `tlp` |
//! | add-wins set | `sectors`, `indicators` |
//! | remove-wins set | `phones`, `emails`, `keys` |
//! | grow-only set | `timeline`, `sightings` |
//! | immutable | `kind` |
//!
//! An alert's `status` has its own rule: ending the alert takes effect only if no other edit of the core section is
//! concurrent with it, unless that edit also ends the alert (docs/design/merging.md) or is automatic. Imports and other
//! automatic
//! changes lose every conflict with a person's change (docs/design/merging.md).
//!
//! # Call sequence
//!
//! 1. Create a record with [`Record::new`], or restore it with [`Record::load`].
//! 2. Pass each [`AuthoredChange`] to [`Record::apply`], which returns an [`ApplyOutcome`]. A change whose dependencies
//!    are missing is buffered.
//! 3. Read the result with [`Record::view`], and persist it with [`Record::save`], or incrementally with
//!    [`Record::save_header`] and [`Record::save_segments`].
//!
//! For a record that has never been edited, [`view_of_create`] builds the same view without a causal graph.
//!
//! # Example
//!
//! ```
//! use vatra_schema::change::{Initiator, Seen};
//! use vatra_schema::draft::AlertDraft;
//! use vatra_protocol::{ChangeId, Class, Hlc, MemberCode, NodeKey};
//! use vatra_schema::{Change, Edit, Op, SectionId, Value, record_id};
//! use vatra_record::{AuthoredChange, Record};
//!
//! let author: MemberCode = "UA".parse()?;
//! let json = br#"{"kind":"outage","title":"Grid down","severity":"moderate","sectors":["energy"],"tlp":"green"}"#;
//! let create = AlertDraft::from_json(json)?.into_create(author, [7; 16])?;
//! let id = record_id(author, &create);
//!
//! // Both edits depend only on the create, so they are concurrent.
//! let set_severity = |severity: &str| {
//!     let ops = vec![Op::Set { field: "severity".into(), value: Value::Text(severity.into()) }];
//!     let deps = vec![ChangeId([0; 16])];
//!     let seen = Seen::default();
//!     let initiator = Initiator::Person;
//!     Change::Edit(Edit { record: id, section: SectionId::Core, deps, seen, stamp: None, ops, initiator, audience: None })
//! };
//! let changes = [Change::Create(create), set_severity("extreme"), set_severity("minor")];
//!
//! // Apply the changes in reverse order. The edits are buffered until the create arrives.
//! let mut record = Record::new(id);
//! for n in [2_u8, 1, 0] {
//!     let origin = NodeKey([1; 32]);
//!     let hlc = Hlc(u64::from(n));
//!     let change = &changes[usize::from(n)];
//!     record.apply(AuthoredChange { id: ChangeId([n; 16]), author, origin, hlc, class: Class::Routine, change });
//! }
//!
//! // The higher severity wins, and both values are reported.
//! let view = record.view().expect("the create was applied");
//! let alert = view.as_alert().expect("the record is an alert");
//! assert_eq!(alert.severity.as_str(), "extreme");
//! assert_eq!(alert.conflicts["severity"].len(), 2);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod record;

mod authority;
mod snapshot;

mod budget;
mod graph;
mod labels;
mod local_edits;
mod restriction;
mod section;

mod effect;
mod text;

mod preservation;
mod project;
mod source;
mod unedited;

pub use crate::restriction::may_restrict;
pub use authority::RejectReason;
pub use effect::ends;
pub use labels::PartLabels;
pub use local_edits::{IndicatorMerge, LocalEdits};
pub use record::{
    ApplyOutcome, AuthoredChange, Editor, MissingDependency, Record, SuppressionReason,
};
pub use snapshot::{LoadError, Segment};
pub use source::SourceChanges;
pub use text::ParagraphKind;
pub use unedited::view_of_create;
