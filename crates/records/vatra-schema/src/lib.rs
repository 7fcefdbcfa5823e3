//! The schema of alerts and contacts: their fields, the changes that create and edit them, and their views.
//!
//! The crate performs no I/O and uses no clock, threads or randomness. `docs/reference/protocol.md` specifies the formats.
//!
//! - [`fields`] defines the fields and their merge rules, and [`enums`] the vocabularies.
//! - [`draft`] validates client input and converts it to a [`Change`], which a log entry carries as opaque bytes.
//! - [`view`] defines the output. The `vatra-record` crate merges changes into a view.
//! - [`urgent`] decides which changes overtake a backlog.
//! - [`observable`] normalises the values of indicators.
//! - [`foreign`] defines what a record remembers about the systems that it came from or went to.
//!
//! # Example
//!
//! ```
//! use vatra_schema::draft::AlertDraft;
//! use vatra_protocol::{Entry, EntryDraft, EntryHash, Hlc, Incarnation, LogId, MemberCode, Public, Realm, Secret, Seq, WallMs};
//! use vatra_schema::Change;
//!
//! // Real seeds and nonces must come from a secure random number generator.
//! let member: MemberCode = "UA".parse()?;
//! let secret = Secret::from_seed(&[1; 32]);
//!
//! // Validate client input and convert it to a change.
//! let json = br#"{"kind":"outage","title":"Grid down","severity":"severe","sectors":["energy"],"tlp":"green"}"#;
//! let alert = AlertDraft::from_json(json)?;
//! let class = alert.class();
//! let change = Change::Create(alert.into_create(member, [2; 16])?);
//!
//! // Sign it as entry 1. Entry 0, which opens the log, is not shown.
//! let header = EntryDraft {
//!     realm: Realm::OPS,
//!     log: LogId::derive(member, &secret.node_key(), Incarnation(1)),
//!     seq: Seq(1),
//!     prev: EntryHash([3; 32]),
//!     hlc: Hlc::new(WallMs(1_800_000_000_000), 0),
//!     class,
//!     key: None,
//! };
//! let entry = Entry::sign(&header, vec![change.encode()], &secret)?.into_entry();
//!
//! // A receiver verifies the entry and decodes the change.
//! let checked = entry.check(&Public::new(&secret.node_key().0)?)?;
//! let bytes = checked.entry().changes[0].bytes().expect("the change is not erased");
//! assert_eq!(Change::decode(bytes)?, change);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub mod alert_elements;
pub mod alert_text;
pub mod area;
pub mod check;
pub mod contact_elements;
pub mod enums;
mod error_code;
pub mod exercise;
pub mod fields;
mod fingerprint;
pub mod observable;
pub mod partial_element;
pub mod response_elements;
pub mod string_schemas;

pub mod change;
pub mod file;
pub mod part;

pub mod brief;
pub mod draft;
pub mod event;
pub mod foreign;
pub mod keyword;
pub mod urgent;
pub mod view;

pub use change::{Change, Create, Edit, IdSeed, Op, RecordKind, SectionId, Value, record_id};
pub use error_code::ErrorCode;
#[cfg(debug_assertions)]
pub use fingerprint::omit_for_test;
pub use fingerprint::{fingerprint, fingerprint_of};
