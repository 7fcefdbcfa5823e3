//! Typed changes: the payload of log entries, encoded as CBOR (RFC 8949) maps with integer keys.
//!
//! A change is signed once and must remain readable for years. Decoders therefore tolerate unknown keys and operations,
//! and receivers hash and store the original bytes without re-encoding them. `docs/reference/protocol.md`, section 3,
//! describes every key.

mod decode;
mod encode;
mod keys;
mod tombstone;
mod withdrawal;

use std::fmt;

use minicbor::{Decoder, Encoder};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::audience::Audience;
use vatra_protocol::cbor::ChangeError;
use vatra_protocol::control::{KEY_TYPE, LogOpen};
use vatra_protocol::ids::{ChangeId, MemberCode, NodeKey, RecordId, digest16};
use vatra_protocol::limits::CHANGE_BYTES_MAX;
use vatra_protocol::time::{Hlc, WALL_MS_MAX, WallMs};

use crate::check;
use crate::enums::Tlp;
use decode::{RawChange, find_token_name};
use encode::{encode_create, encode_edit};
pub use tombstone::Tombstone;
pub use withdrawal::{Withdrawal, WithdrawnAlert};

/// Register that holds the wall-clock time of a create whose HLC timestamp is ahead of the clock.
pub const ISSUED_AT: &str = "issued_at";
/// Register that holds the wall-clock time of an edit whose HLC timestamp is ahead of the clock.
pub const MODIFIED_AT: &str = "modified_at";
/// Register that holds the TLP label of an alert or contact.
pub const TLP: &str = "tlp";

/// Register that holds the severity of an alert.
pub const SEVERITY: &str = "severity";
/// Set that holds the handling restrictions of an alert.
pub const HANDLING: &str = "handling";

/// One change in a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Creation of a record.
    Create(Create),
    /// Edit of one section of a record.
    Edit(Edit),
    /// Opening of a log. Appears in entry 0.
    Open(LogOpen),
    /// Permanent marker of an imported record that has ended or was erased.
    Tombstone(Tombstone),
    /// What consumers need in order to drop an erased record.
    Withdrawal(Withdrawal),
    /// A change from a newer protocol version that edits no record. It is stored and relayed.
    ///
    /// One that names a record is decoded as an [`Edit`] with an [`Op::Unknown`], so that later edits can depend on it.
    Unknown {
        /// Type number of the change.
        kind: u64,
    },
}

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum RecordKind {
    /// A warning or request from one member to other members.
    Alert = 1,
    /// Additional indicators that do not fit in the core of an alert.
    Part = 2,
    /// A person or team in a member's roster.
    Contact = 3,
}

impl RecordKind {
    /// Returns the kind with this number, or `None` if this version does not know it.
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

/// Identifier of a section: the unit of a record that has its own set of writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SectionId {
    /// The main content, which the record's writers may edit.
    Core,
    /// One member's response, which only that member may edit.
    Response(MemberCode),
    /// Any section of a later version. Its edits only mark the record, so they are decoded without ops or dependencies.
    Unknown,
}

/// The input that makes the id of a new record unique.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IdSeed {
    /// Random bytes, for a record that originates in Vatra.
    Nonce([u8; 16]),
    /// An id from another system, such as STIX or MISP. Importing the same object twice yields one record.
    External(String),
}

/// What caused a change. Automatic changes lose every conflict with a person's.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum Initiator {
    /// A request that states what the record should contain.
    #[default]
    Person = 0,
    /// A copy of an item from another system, identified by its external id.
    Import = 1,
    /// The node's own bookkeeping, such as the arrival of an exercise alert.
    System = 2,
}

impl Initiator {
    /// Returns the initiator with this number. A number from a newer version counts as [`Initiator::System`].
    #[must_use]
    pub fn from_number(number: u64) -> Initiator {
        match number {
            0 => Initiator::Person,
            1 => Initiator::Import,
            _ => Initiator::System,
        }
    }

    /// Returns whether no person chose the content of the change.
    #[must_use]
    pub fn is_automatic(self) -> bool {
        self != Initiator::Person
    }
}

impl IdSeed {
    /// Returns the initiator of a draft with this id seed: a draft with an external id is an import.
    #[must_use]
    pub fn initiator(&self) -> Initiator {
        match self {
            IdSeed::Nonce(_) => Initiator::Person,
            IdSeed::External(_) => Initiator::Import,
        }
    }
}

/// Creation of a record: its identity and initial field values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// Type of the record.
    pub kind: RecordKind,
    /// Members that may edit the core section, sorted. The list must include the member of the creating node.
    pub writers: Vec<MemberCode>,
    /// Input that makes the record id unique.
    pub id_seed: IdSeed,
    /// Operations that set the initial values.
    pub ops: Vec<Op>,
    /// What caused the change.
    pub initiator: Initiator,
    /// Audience of the containing entry, or `None` for the federation. Not encoded: see [`Change::with_audience`].
    pub audience: Option<Audience>,
}

impl Create {
    /// Returns whether a person publishes an imported alert again, which overrides its tombstone.
    #[must_use]
    pub fn is_republished(&self) -> bool {
        self.kind == RecordKind::Alert
            && self.initiator == Initiator::Person
            && matches!(self.id_seed, IdSeed::External(_))
    }
}

/// An edit of one section of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// Record to edit.
    pub record: RecordId,
    /// Section to edit.
    pub section: SectionId,
    /// Causal dependencies: the latest changes that the author's own member had made to the section, sorted and
    /// without duplicates. The edit waits for them.
    pub deps: Vec<ChangeId>,
    /// The changes of other members that the author had seen. The edit does not wait for them.
    pub seen: Seen,
    /// The label of the alert under which a response was written (docs/design/merging.md). The edit waits until the
    /// alert has at least this label. It is never TLP:CLEAR, and is `None` in any other section.
    pub stamp: Option<Tlp>,
    /// Operations, applied in order.
    pub ops: Vec<Op>,
    /// What caused the change.
    pub initiator: Initiator,
    /// Audience of the containing entry, as in [`Create`].
    pub audience: Option<Audience>,
}

/// The version vector of an edit to a section with several writers (docs/design/merging.md).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Number that, together with the signing key, determines the edit's own [`ActorId`]. It is 0 for a create.
    pub series: u64,
    /// The greatest depth seen of each actor, sorted by actor. Entries that an ancestor already lists are omitted.
    ///
    /// The depth of a change is the length of its longest chain of dependencies.
    pub actors: Vec<(ActorId, u32)>,
}

/// Identifier of a series of changes that one node made to a section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ActorId(pub u64);

impl ActorId {
    /// Derives the actor of the changes that `node` signs with this [`Seen::series`].
    #[must_use]
    pub fn derive(node: &NodeKey, series: u64) -> ActorId {
        let hash = digest16("vatra actor v1", &[&node.0, &series.to_le_bytes()]);
        ActorId(u64::from_le_bytes(std::array::from_fn(|index| hash[index])))
    }
}

/// One operation of a create or edit. It targets a single key in a flat namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Op {
    /// Assigns a value to a register. `Null` clears the register.
    Set { field: String, value: Value },
    /// Adds an element to a set.
    Add {
        set: String,
        key: String,
        /// Payload of the element, or `Bool(true)` if the key is the whole element.
        value: Value,
    },
    /// Removes an element from a set.
    Remove { set: String, key: String },
    /// An operation from a newer protocol version. It has no effect, but marks the view as newer than this node.
    ///
    /// The decoder appends one for an unknown change type, key or initiator, even to the maximum number of operations.
    Unknown { code: u64 },
}

impl Op {
    /// Stands for the part of a change, outside its operations, that this version does not know.
    pub const UNKNOWN_CONTENT: Op = Op::Unknown { code: 0 };
}

/// Returns the number of operations that count towards the limit of a change.
#[must_use]
pub fn op_count(ops: &[Op]) -> usize {
    ops.len() - usize::from(ops.last() == Some(&Op::UNKNOWN_CONTENT))
}

/// A scalar value. Structured set elements are stored as JSON text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// Absence of a value.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer, or a Unix time in milliseconds.
    Int(i64),
    /// A UTF-8 string.
    Text(String),
    /// A value of a type from a newer protocol version. No field accepts it.
    Unknown,
}

/// Derives the id of the record that `owner` creates with `create`.
///
/// ```text
/// SHA-256("vatra record v1" || kind u8 || owner [8] || writer count u8 || writers [8 each] || tag u8 || seed)[..16]
/// ```
///
/// The tag is 0 if the seed is a nonce and 1 if it is an external id. Another member therefore cannot forge a
/// creation or collide with its id, and importing the same external object twice yields one record. For a sealed record the
/// label is `vatra record v2`, followed by [`Audience::name`].
#[must_use]
pub fn record_id(owner: MemberCode, create: &Create) -> RecordId {
    let writers: Vec<u8> = create.writers.iter().flat_map(MemberCode::padded).collect();
    let (tag, seed) = match &create.id_seed {
        IdSeed::Nonce(nonce) => (0, nonce.as_slice()),
        IdSeed::External(text) => (1, text.as_bytes()),
    };

    let count = u8::try_from(create.writers.len()).unwrap_or(u8::MAX);
    let head = [create.kind as u8];
    let (label, name) = match &create.audience {
        None => ("vatra record v1", Vec::new()),
        Some(audience) => ("vatra record v2", audience.name().to_vec()),
    };
    RecordId(digest16(
        label,
        &[
            &name,
            &head,
            &owner.padded(),
            &[count],
            &writers,
            &[tag],
            seed,
        ],
    ))
}

/// Interprets a register value as a wall-clock time. Returns `None` unless it is an integer in the valid range.
#[must_use]
pub fn wall_time(value: &Value) -> Option<WallMs> {
    match value {
        Value::Int(ms) => u64::try_from(*ms)
            .ok()
            .filter(|ms| *ms <= WALL_MS_MAX)
            .map(WallMs),
        _ => None,
    }
}

impl Change {
    /// Attaches the audience of the entry that contains this change.
    #[must_use]
    pub fn with_audience(mut self, sealed_for: &Audience) -> Change {
        if let Change::Create(Create { audience, .. })
        | Change::Edit(Edit { audience, .. })
        | Change::Tombstone(Tombstone { audience, .. })
        | Change::Withdrawal(Withdrawal { audience, .. }) = &mut self
        {
            *audience = Some(sealed_for.clone());
        }
        self
    }

    /// Sets the initiator of a create or edit.
    #[must_use]
    pub fn with_initiator(mut self, new: Initiator) -> Change {
        if let Change::Create(Create { initiator, .. }) | Change::Edit(Edit { initiator, .. }) =
            &mut self
        {
            *initiator = new;
        }
        self
    }

    /// Returns the audience that the change is sealed for, or `None` for the federation.
    #[must_use]
    pub fn audience(&self) -> Option<&Audience> {
        match self {
            Change::Create(Create { audience, .. })
            | Change::Edit(Edit { audience, .. })
            | Change::Tombstone(Tombstone { audience, .. })
            | Change::Withdrawal(Withdrawal { audience, .. }) => audience.as_ref(),
            Change::Open(_) | Change::Unknown { .. } => None,
        }
    }

    /// Returns whether the change has a form that this version does not know, whatever record it belongs to.
    ///
    /// Only the view of a record reveals unknown fields and values. A create always has one.
    #[must_use]
    pub fn has_unknown_form(&self) -> bool {
        let is_unknown = |op: &Op| matches!(op, Op::Unknown { .. });
        match self {
            Change::Edit(edit) => {
                edit.section == SectionId::Unknown || edit.ops.iter().any(is_unknown)
            }
            Change::Tombstone(Tombstone { is_newer, .. })
            | Change::Withdrawal(Withdrawal { is_newer, .. }) => *is_newer,
            Change::Unknown { .. } => true,
            Change::Create(_) | Change::Open(_) => false,
        }
    }

    /// Returns the time of the change according to its author's clock.
    ///
    /// This is the time recorded in the change, if any, and otherwise the physical part of the entry's HLC timestamp.
    #[must_use]
    pub fn authored_at(&self, hlc: Hlc) -> WallMs {
        let (ops, register) = match self {
            Change::Create(create) => (&create.ops, ISSUED_AT),
            Change::Edit(edit) => (&edit.ops, MODIFIED_AT),
            Change::Open(_)
            | Change::Tombstone(_)
            | Change::Withdrawal(_)
            | Change::Unknown { .. } => return hlc.wall(),
        };
        let explicit = ops.iter().find_map(|op| match op {
            Op::Set { field, value } if field == register => wall_time(value),
            _ => None,
        });
        explicit.unwrap_or(hlc.wall())
    }

    /// Records the wall-clock time in the change. Used when the entry's HLC timestamp will be ahead of the clock.
    pub fn set_authored_at(&mut self, at: WallMs) {
        let (ops, register) = match self {
            Change::Create(create) => (&mut create.ops, ISSUED_AT),
            Change::Edit(edit) => (&mut edit.ops, MODIFIED_AT),
            Change::Open(_)
            | Change::Tombstone(_)
            | Change::Withdrawal(_)
            | Change::Unknown { .. } => return,
        };

        let value = Value::Int(i64::try_from(at.0).unwrap_or(i64::MAX));
        ops.push(Op::Set {
            field: register.to_owned(),
            value,
        });
    }

    /// Encodes the change as CBOR.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_attributed(None)
    }

    /// Encodes the change as CBOR. A create or edit also records the name of the API token that requested it.
    ///
    /// The name has no effect on the record, so [`Change::decode`] skips it. Read it with [`Change::token_name`].
    #[must_use]
    pub fn encode_attributed(&self, token_name: Option<&str>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(1024);
        let mut e = Encoder::new(&mut bytes);
        match self {
            Change::Create(create) => encode_create(&mut e, create, token_name),
            Change::Edit(edit) => encode_edit(&mut e, edit, token_name),
            Change::Open(open) => return open.encode(),
            Change::Tombstone(tombstone) => tombstone.encode(&mut e),
            Change::Withdrawal(withdrawal) => withdrawal.encode(&mut e),
            Change::Unknown { kind } => e
                .map(1)
                .and_then(|e| e.u64(KEY_TYPE))
                .and_then(|e| e.u64(*kind))
                .map(|_| ()),
        }
        .expect("writing to a Vec cannot fail");
        bytes
    }

    /// Returns the token name in an encoded change, or `None` if there is none or it is not a valid line of text.
    #[must_use]
    pub fn token_name(bytes: &[u8]) -> Option<&str> {
        find_token_name(&mut Decoder::new(bytes)).filter(|name| check::line("", name).is_ok())
    }

    /// Decodes a change that occupies all of `bytes`.
    ///
    /// # Errors
    /// Returns a [`ChangeError`] for the first item that is malformed, missing or too long.
    pub fn decode(bytes: &[u8]) -> Result<Change, ChangeError> {
        if bytes.len() > CHANGE_BYTES_MAX {
            return Err(ChangeError::TooLong {
                what: "the encoding",
                limit: CHANGE_BYTES_MAX,
                found: bytes.len(),
            });
        }

        let mut d = Decoder::new(bytes);
        let parts = RawChange::read(&mut d)?;
        if d.position() != bytes.len() {
            return Err(ChangeError::Malformed {
                what: "trailing bytes",
            });
        }

        parts.into_change()
    }
}

impl fmt::Display for SectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SectionId::Core => f.write_str("core"),
            SectionId::Response(member) => write!(f, "response({member})"),
            SectionId::Unknown => f.write_str("unknown"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_name_is_optional_and_does_not_affect_decoding() {
        let ops = vec![Op::Add {
            set: "sectors".into(),
            key: "energy".into(),
            value: Value::Bool(true),
        }];
        let record = RecordId([1; 16]);
        let deps = vec![ChangeId([2; 16])];
        let change = Change::Edit(Edit {
            record,
            section: SectionId::Core,
            deps,
            ops,
            initiator: Initiator::Person,
            seen: Seen::default(),
            stamp: None,
            audience: None,
        });

        for (written, read) in [
            (None, None),
            (Some("night desk"), Some("night desk")),
            (Some("two\nlines"), None),
        ] {
            let bytes = change.encode_attributed(written);
            assert_eq!(
                (Change::decode(&bytes).as_ref(), Change::token_name(&bytes)),
                (Ok(&change), read)
            );
        }
    }
}
