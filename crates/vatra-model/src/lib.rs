//! Data model of Vatra: identifiers, signed formats, wire messages and record schemas.
//!
//! This crate defines the data that nodes exchange, sign and store. It performs no I/O and uses no clock, threads or
//! randomness: callers pass in the time and any random bytes. `docs/reference/protocol.md` specifies the formats.
//!
//! # Main types
//!
//! - Trust: the [`Charter`](charter::Charter) lists the members and their root keys, and a
//!   [`NodeCertificate`](certificate::NodeCertificate) binds a node key to a member. [`Secret`] and [`Public`] sign and
//!   verify.
//! - Logs: each node appends signed, hash-chained [`Entry`] values to its own log. A [`Frontier`] is a version vector
//!   over logs, and a [`ForkProof`] is evidence of equivocation.
//! - Records: an entry carries [`Change`] values that create or edit alerts and contacts. [`schema`] defines the fields
//!   and their merge rules, [`draft`] validates client input, and [`view`] defines the output. [`observable`]
//!   normalises the values of indicators.
//! - Replication: [`wire`] defines the messages, [`codec`] encodes them, and [`pack`] compresses them. [`limits`]
//!   bounds untrusted input.
//!
//! # Call sequence
//!
//! A writer converts a draft to a change, encodes it with [`Change::encode`], and signs it with [`Entry::sign`]. A
//! receiver verifies the entry with [`Entry::check`], which returns a [`CheckedEntry`], and reads each change with
//! [`Change::decode`]. The `vatra-record` crate then merges the changes into a view.
//!
//! # Example
//!
//! ```
//! use vatra_model::draft::AlertDraft;
//! use vatra_model::{
//!     Change, Entry, EntryDraft, EntryHash, Hlc, Incarnation, LogId, MemberCode, Public, Realm, Secret,
//!     Seq, WallMs,
//! };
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
//!     expires_hours: 0,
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

pub mod sha256;

pub mod ids;

pub mod class;
pub mod pacing;
pub mod range;
pub mod time;

pub mod keys;

pub mod certificate;
pub mod charter;

pub mod audience;
pub mod change;
pub mod control;
pub mod entry;
pub mod limits;
pub mod part;

pub mod observable;
pub mod schema;

pub mod draft;
pub mod view;

pub mod erasure;
pub mod event;
pub mod exercise;
mod field_error;
pub mod file;
pub mod foreign;
pub mod fork;
pub mod frontier;
mod json_schema;
pub mod quarantine;
pub mod wire;

pub mod cbor;
pub mod codec;
pub mod pack;

pub use audience::Audience;
pub use cbor::ChangeError;
pub use change::{Change, Create, Edit, IdSeed, Op, RecordKind, SectionId, Value, record_id};
pub use class::Class;
pub use entry::{CheckedEntry, Entry, EntryDraft, EntryError, EntryHeader, KeyRef, Slot};
pub use field_error::FieldError;
pub use fork::{ForkProof, SignedHeader};
pub use frontier::{Frontier, Head};
pub use ids::{
    ChangeId, EntryHash, Incarnation, KeyId, LogId, MemberCode, NodeKey, Position, Realm, RecordId,
    RecordPrefix, RootKey, Seq,
};
pub use keys::{InjectedScheme, Public, Scheme, Secret, SignatureBytes, VerifyError};
pub use range::SeqRange;
pub use sha256::Sha256;
pub use time::{Hlc, MonoMs, WallMs};
