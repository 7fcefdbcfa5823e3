//! The protocol of the replication mesh: identifiers, signed formats and wire messages.
//!
//! This crate defines the data that nodes exchange, sign and store, and treats the changes in an entry as opaque bytes.
//! It performs no I/O and uses no clock, threads or randomness: callers pass in the time and any random bytes.
//! `docs/reference/protocol.md` specifies the formats.
//!
//! # Main types
//!
//! - Trust: the [`Charter`](charter::Charter) lists the members and their root keys, and a
//!   [`NodeCertificate`](certificate::NodeCertificate) binds a node key to a member. [`Secret`] and [`Public`] sign and
//!   verify.
//! - Logs: each node appends signed, hash-chained [`Entry`] values to its own log. A [`Frontier`] is a version vector
//!   over logs, and a [`ForkProof`] is evidence of equivocation.
//! - Replication: [`wire`] defines the messages, [`codec`] encodes them, and [`pack`] compresses them. [`limits`]
//!   bounds untrusted input.
//!
//! A writer signs its changes with [`Entry::sign`]. A receiver verifies the entry with [`Entry::check`], which returns a
//! [`CheckedEntry`].

pub mod sha256;
pub mod text;

pub mod ids;

pub mod class;
pub mod lane;
pub mod pacing;
pub mod range;
pub mod time;

pub mod keys;

pub mod certificate;
pub mod charter;

pub mod audience;
pub mod control;
pub mod entry;
pub mod limits;

pub mod erasure;
pub mod exercise;
mod field_error;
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
pub use lane::Lane;
pub use range::SeqRange;
pub use sha256::Sha256;
pub use time::{Hlc, MonoMs, WallMs};
