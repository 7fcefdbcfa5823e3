//! Typed changes: what one entry carries, as CBOR (RFC 8949) with numbered keys.
//!
//! A change is signed once and must stay readable for years, so unknown keys and ops are tolerated and
//! the bytes are hashed and kept as they came; nothing here is ever re-encoded by a receiver.
//! `docs/protocol.md` describes every key.

mod decode;
mod encode;
mod keys;

use std::fmt;

use minicbor::{Decoder, Encoder};
use thiserror::Error;

use decode::RawChange;
use encode::{encode_create, encode_edit, encode_open};
use keys::KEY_TYPE;

use crate::audience::Audience;
use crate::ids::{AudienceId, ChangeId, EntryHash, Incarnation, LogId, MemberCode, RecordId, Seq, digest16};
use crate::limits::CHANGE_BYTES_MAX;
use crate::time::{Hlc, WALL_MS_MAX, WallMs};

/// The register in which a create says when it was made, where its entry's stamp is ahead of the clock.
pub const ISSUED_AT: &str = "issued_at";
/// The same of an edit.
pub const MODIFIED_AT: &str = "modified_at";
/// The register in which an alert has the number that its site gave it, such as `UA-2026-000142`. No draft has it.
pub const SERIAL: &str = "serial";

/// One typed change of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A new record.
    Create(Create),
    /// A change of one section of a record.
    Edit(Edit),
    /// Entry 0 of a log.
    Open(LogOpen),
    /// A change of a newer version: kept and relayed, shown as newer than this node.
    Unknown {
        /// Its type number.
        kind: u64,
    },
}

/// What a record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum RecordKind {
    /// A warning or request from one member to others.
    Alert = 1,
    /// More indicators of an alert than its core holds.
    Part = 2,
    /// A person or team of a member's roster.
    Contact = 3,
}

impl RecordKind {
    /// The kind with this number; `None` for one of a newer version.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<RecordKind> {
        match number {
            1 => Some(RecordKind::Alert),
            2 => Some(RecordKind::Part),
            3 => Some(RecordKind::Contact),
            _ => None,
        }
    }
}

/// The part of a record that one set of members may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SectionId {
    /// Written by the record's writers.
    Core,
    /// Written by one member: its answer.
    Response(MemberCode),
}

/// What makes a created record's id unique.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IdSource {
    /// Random bytes: a record made here.
    Nonce([u8; 16]),
    /// The id that the record has elsewhere, such as a STIX or MISP id: importing twice makes one record.
    External(String),
}

/// A new record: its identity and first field values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// What the record is.
    pub kind: RecordKind,
    /// Members that may write its core, sorted, at least one; the creating node's member is among them.
    pub writers: Vec<MemberCode>,
    /// What makes its id unique.
    pub id_source: IdSource,
    /// First values.
    pub ops: Vec<Op>,
    /// The audience of its log; `None` for the federation. It is not encoded: see [`Change::within`].
    pub audience: Option<Audience>,
}

/// A change of one section of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// The record.
    pub record: RecordId,
    /// The section.
    pub section: SectionId,
    /// The changes of the section that the author's view rested on, sorted, without repeats.
    pub deps: Vec<ChangeId>,
    /// What changes, in order.
    pub ops: Vec<Op>,
    /// The audience of its log, as of a [`Create`].
    pub audience: Option<Audience>,
}

/// One step of a create or an edit, on a flat key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Op {
    /// Gives a register a value; `Null` clears it.
    Set { field: String, value: Value },
    /// Puts an element into a set.
    Add {
        set: String,
        key: String,
        /// What is known of the element; `Bool(true)` when the key says it all.
        value: Value,
    },
    /// Takes an element out of a set.
    Remove { set: String, key: String },
    /// An op of a newer version: has no effect here and marks the view as newer than this node.
    Unknown { code: u64 },
}

/// A scalar. Structured set elements are JSON text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// No value.
    Null,
    /// Yes or no.
    Bool(bool),
    /// A whole number or Unix milliseconds.
    Int(i64),
    /// A text.
    Text(String),
}

/// Entry 0 of a log: who writes it, and what came before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOpen {
    /// Signed certificate of the origin, encoded.
    pub certificate: Vec<u8>,
    /// The incarnation of the origin's store in which the log is written.
    pub incarnation: Incarnation,
    /// Who may read the log.
    pub audience: AudienceId,
    /// The same audience's log of the origin's previous incarnation, as far as the origin knows it.
    pub previous: Option<PreviousLog>,
    /// How the readers of a sealed log get its key.
    pub sealing: Option<LogSealing>,
}

/// What entry 0 of a sealed log has for its readers; `vatra-seal` makes and reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSealing {
    /// The log key, wrapped for each reader.
    pub wraps: Vec<u8>,
    /// The list of readers, sealed under that key.
    pub head: Vec<u8>,
}

/// What an origin knew of its previous log when it opened a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreviousLog {
    /// The log.
    pub log: LogId,
    /// How many entries of it the origin held.
    pub height: Seq,
    /// Hash of the last of them.
    pub head: EntryHash,
}

/// Bytes are not a change that this version accepts. The entry is kept and relayed; the change has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum ChangeError {
    /// Not CBOR of the expected type.
    #[error("malformed change: {what}")]
    Malformed { what: &'static str },
    /// A part exceeds its bound, or has not the length it must have.
    #[error("invalid change: {what} has length {found}, but the limit is {limit}")]
    TooLong { what: &'static str, limit: usize, found: usize },
    /// A part that must be there is not.
    #[error("invalid change: missing {what}")]
    Missing { what: &'static str },
    /// A list that must be sorted and free of repeats is not.
    #[error("invalid change: {what} must be sorted and free of duplicates")]
    Unsorted { what: &'static str },
}

/// Id of the record that a create of this owner makes.
///
/// `SHA-256("vatra record v1" || kind u8 || owner [8] || writer count u8 || writers [8 each] || naming tag u8 || naming)[..16]`,
/// naming tag 0 with the nonce or 1 with the external id. So a creation can neither be forged by another
/// member nor collide, and importing the same foreign object twice makes one record. In a sealed log the label is
/// `vatra record v2` and the audience's name follows it.
#[must_use]
pub fn record_id(owner: MemberCode, create: &Create) -> RecordId {
    let writers: Vec<u8> = create.writers.iter().flat_map(MemberCode::padded).collect();
    let (tag, source) = match &create.id_source {
        IdSource::Nonce(nonce) => (0, nonce.as_slice()),
        IdSource::External(text) => (1, text.as_bytes()),
    };
    let count = u8::try_from(create.writers.len()).unwrap_or(u8::MAX);
    let head = [create.kind as u8];
    let (label, name) = match &create.audience {
        None => ("vatra record v1", Vec::new()),
        Some(audience) => ("vatra record v2", audience.name().to_vec()),
    };
    RecordId(digest16(label, &[&name, &head, &owner.padded(), &[count], &writers, &[tag], source]))
}

/// The time that a register's value is; `None` for other values.
#[must_use]
pub fn wall_time(value: &Value) -> Option<WallMs> {
    match value {
        Value::Int(ms) => u64::try_from(*ms).ok().filter(|ms| *ms <= WALL_MS_MAX).map(WallMs),
        _ => None,
    }
}

impl Change {
    /// The change as it counts in a log of this audience.
    #[must_use]
    pub fn with_audience(mut self, log_audience: &Audience) -> Change {
        if let Change::Create(Create { audience, .. }) | Change::Edit(Edit { audience, .. }) = &mut self {
            *audience = Some(log_audience.clone());
        }
        self
    }

    /// The audience in whose log the change belongs; `None` for the federation.
    #[must_use]
    pub fn audience(&self) -> Option<&Audience> {
        match self {
            Change::Create(Create { audience, .. }) | Change::Edit(Edit { audience, .. }) => audience.as_ref(),
            Change::Open(_) | Change::Unknown { .. } => None,
        }
    }

    /// When the change was made, by its maker's clock, given the stamp of its entry.
    #[must_use]
    pub fn authored_at(&self, hlc: Hlc) -> WallMs {
        let (ops, register) = match self {
            Change::Create(create) => (&create.ops, ISSUED_AT),
            Change::Edit(edit) => (&edit.ops, MODIFIED_AT),
            Change::Open(_) | Change::Unknown { .. } => return hlc.wall(),
        };
        let explicit = ops.iter().find_map(|op| match op {
            Op::Set { field, value } if field == register => wall_time(value),
            _ => None,
        });
        explicit.unwrap_or(hlc.wall())
    }

    /// Lets the change say when it was made, for an entry whose stamp will be ahead of the clock.
    pub fn set_authored_at(&mut self, at: WallMs) {
        let (ops, register) = match self {
            Change::Create(create) => (&mut create.ops, ISSUED_AT),
            Change::Edit(edit) => (&mut edit.ops, MODIFIED_AT),
            Change::Open(_) | Change::Unknown { .. } => return,
        };
        let value = Value::Int(i64::try_from(at.0).unwrap_or(i64::MAX));
        ops.push(Op::Set { field: register.to_owned(), value });
    }

    /// The change as CBOR.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(1024);
        let mut e = Encoder::new(&mut bytes);
        match self {
            Change::Create(create) => encode_create(&mut e, create),
            Change::Edit(edit) => encode_edit(&mut e, edit),
            Change::Open(open) => encode_open(&mut e, open),
            Change::Unknown { kind } => e.map(1).and_then(|e| e.u64(KEY_TYPE)).and_then(|e| e.u64(*kind)).map(|_| ()),
        }
        .expect("writing to a Vec cannot fail");
        bytes
    }

    /// Reads a change; all of the bytes must belong to it.
    ///
    /// # Errors
    /// [`ChangeError`] names the first part that is malformed, missing or out of bounds.
    pub fn decode(bytes: &[u8]) -> Result<Change, ChangeError> {
        if bytes.len() > CHANGE_BYTES_MAX {
            return Err(ChangeError::TooLong { what: "the encoding", limit: CHANGE_BYTES_MAX, found: bytes.len() });
        }
        let mut d = Decoder::new(bytes);
        let parts = RawChange::read(&mut d)?;
        if d.position() != bytes.len() {
            return Err(ChangeError::Malformed { what: "trailing bytes" });
        }
        parts.into_change()
    }
}

impl fmt::Display for SectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SectionId::Core => f.write_str("core"),
            SectionId::Response(member) => write!(f, "response({member})"),
        }
    }
}
