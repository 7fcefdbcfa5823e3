//! Erasure and pruning: the statements by which a member drops changes from its own logs, and their combined effect
//! (docs/design/erasure.md).
//!
//! A member can drop only its own changes, so a node can decide whether a change may be absent even if it never
//! received the change or cannot decrypt it. Statements are cumulative, and their arrival order does not matter.
//!
//! Deletion has two phases (docs/design/erasure.md). A valid statement *hides* changes at once. Their bytes are
//! *deleted* when the statement is *due*, which each node decides by counting the charter's grace period from the
//! statement's arrival.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};
use minicbor::{Decoder, Encoder};

use crate::codec::{self, DecodeError};
use crate::keys::{LABEL_DELETION, Public, Secret, SignatureBytes};
use crate::{
    ChangeId, CheckedEntry, Entry, EntryHash, KeyId, LogId, MemberCode, RecordId, Seq, WallMs,
};

mod ledger;
mod progress;
mod pruned;
mod range;

pub use ledger::{ErasureLedger, HeldStatement, InvalidStatement};
pub use progress::DeletionProgress;
pub use pruned::Pruned;
pub use range::ErasedRange;

/// Maximum number of changes or ranges that a writer puts in one statement, so that it fits in a change.
pub const STATEMENT_ITEMS_MAX: usize = 640;
/// Maximum number of erased but not yet pruned changes and ranges per node key. A statement that would exceed it has no effect.
pub const ERASED_MAX: usize = 16_384;
/// Maximum number of ranges in the checkpoints of one node key. A statement that would exceed it has no effect.
///
/// There is about one range for each old alert that is still active, for each old key announcement and for each closed
/// log.
pub const RANGES_MAX: usize = 131_072;
/// Ratio of a member's limits to those of one node key. One stolen key therefore cannot block the member's other nodes.
pub const MEMBER_LIMIT_FACTOR: usize = 4;
/// CBOR prefix of a statement, which is encoded as the change `{0: 4, 15: bytes}`.
const PREFIX: [u8; 4] = [0xa2, 0, 4, 15];

const TYPE_ERASE: u8 = 0;
const TYPE_CHECKPOINT: u8 = 1;
const TYPE_DELETE_NOW: u8 = 2;
/// The lowest type of a hint, which hides nothing and which a node may ignore.
const TYPE_HINT_MIN: u8 = 128;
const TYPE_EXPEDITE: u8 = 128;
const TYPE_CONFIRM: u8 = 129;

/// Reference to a change by location and id. The id distinguishes the branches of a fork.
///
/// Statements and epochs sign its fields in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[expect(missing_docs, reason = "the fields are self-explanatory")]
pub struct ChangeRef {
    pub log: LogId,
    pub seq: Seq,
    pub index: u16,
    pub id: ChangeId,
    /// The key that the change is sealed with, if any.
    pub key: Option<KeyId>,
    /// The physical part of the entry's timestamp.
    pub written: WallMs,
}

/// The place of a log in the location of an erasure that a charter epoch states.
const CHARTER_LOG: LogId = LogId([0; 16]);

impl ChangeRef {
    /// Returns whether this is the location of a statement in the charter, which no entry contains.
    pub fn is_in_charter(&self) -> bool {
        self.log == CHARTER_LOG
    }

    /// Returns a reference to the change at `index` in `entry`, whose hash is `hash`.
    #[must_use]
    pub fn of(entry: &Entry, hash: &EntryHash, index: u16) -> ChangeRef {
        let header = &entry.header;
        let id = ChangeId::derive(hash, index);
        ChangeRef {
            log: header.log,
            seq: header.seq,
            index,
            id,
            key: header.key.map(|key| key.id),
            written: header.hlc.wall(),
        }
    }
}

/// A member's instruction about entries, which all nodes must be able to read. It is stored in an unsealed entry.
///
/// [`Statement::encode`] writes the signed form. The derived encoding serves only the local [`ErasureLedger`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Statement {
    /// Removes the bytes of changes but keeps their hashes.
    Erase {
        /// Reason for the erasure. Empty for a sealed record.
        reason: String,
        /// Changes to erase, each with its record id, which is masked for a sealed record. Listing another member's
        /// change is only a request to that member.
        changes: Vec<(ChangeRef, RecordId)>,
        /// Further changes of the member to erase: the parts of the record's files.
        ranges: Vec<ErasedRange>,
    },
    /// Removes changes and whole entries.
    Checkpoint {
        /// The charter epoch whose retention policy the signer applied. The checkpoint is void if it sets none.
        epoch: u64,
        /// The pruned ranges, in the format of [`Pruned::ranges`].
        ranges: Vec<(LogId, u64, u64)>,
    },
    /// Ends the grace period of erasures of the same member. It hides nothing.
    DeleteNow {
        /// The change ids of the erase statements.
        statements: Vec<ChangeId>,
        /// The result of [`authorise_deletion`].
        signature: SignatureBytes,
    },
    /// Asks receivers to fetch entries ahead of any backlog, because an urgent change depends on them. It hides nothing.
    Expedite {
        /// The log and sequence number of each entry.
        entries: Vec<(LogId, u64)>,
    },
    /// Asks receivers for a receipt of entries whose class does not cause one. It hides nothing.
    Confirm {
        /// The log and sequence number of each entry.
        entries: Vec<(LogId, u64)>,
    },
    /// A statement of a later version that may erase something: its type is unknown, or it has further fields. It has no
    /// effect here.
    Newer {
        /// The number of its type.
        kind: u8,
    },
    /// A hint of a later version, which is ignored.
    UnknownHint {
        /// The number of its type.
        kind: u8,
    },
}

/// Signs the authorisation for [`Statement::DeleteNow`] with the `root` key of `member`, in the federation with the
/// founding hash `founding`.
#[must_use]
pub fn authorise_deletion(
    founding: [u8; 32],
    member: MemberCode,
    statements: &[ChangeId],
    root: &Secret,
) -> SignatureBytes {
    root.sign(
        LABEL_DELETION,
        &deletion_bytes(founding, member, statements),
    )
}

/// Returns whether `signature` is the result of [`authorise_deletion`] with the current root key of `member`.
#[must_use]
pub fn is_deletion_authorised(
    charter: &crate::charter::Charter,
    member: MemberCode,
    statements: &[ChangeId],
    signature: &SignatureBytes,
) -> bool {
    let root = charter.current().member(member).map(|member| member.root);
    is_signed_by(
        root.into_iter(),
        &deletion_bytes(charter.founding_hash(), member, statements),
        signature,
    )
}

/// Returns whether `statement` is an immediate deletion that a current or former root key of `member` has authorised.
fn was_deletion_authorised(
    charter: &crate::charter::Charter,
    member: MemberCode,
    statement: &Statement,
) -> bool {
    let Statement::DeleteNow {
        statements,
        signature,
    } = statement
    else {
        return false;
    };

    let mut roots = Vec::from_iter(
        charter
            .epochs()
            .iter()
            .filter_map(|signed| Some(signed.epoch().member(member)?.root)),
    );
    roots.dedup();

    is_signed_by(
        roots.into_iter(),
        &deletion_bytes(charter.founding_hash(), member, statements),
        signature,
    )
}

fn is_signed_by(
    mut roots: impl Iterator<Item = crate::RootKey>,
    bytes: &[u8],
    signature: &SignatureBytes,
) -> bool {
    roots.any(|root| {
        Public::new(&root.0).is_ok_and(|root| root.verify(LABEL_DELETION, bytes, signature).is_ok())
    })
}

fn deletion_bytes(founding: [u8; 32], member: MemberCode, statements: &[ChangeId]) -> Vec<u8> {
    codec::encode(&(founding, member.as_str(), statements))
}

impl Statement {
    /// Encodes the statement as a change. Of a statement of a later version, only the type is known.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let body = match self {
            Statement::Erase {
                reason,
                changes,
                ranges,
            } => codec::encode(&(TYPE_ERASE, reason, changes, ranges)),
            Statement::Checkpoint { epoch, ranges } => {
                codec::encode(&(TYPE_CHECKPOINT, epoch, ranges))
            }
            Statement::DeleteNow {
                statements,
                signature,
            } => codec::encode(&(TYPE_DELETE_NOW, statements, signature)),
            Statement::Expedite { entries } => codec::encode(&(TYPE_EXPEDITE, entries)),
            Statement::Confirm { entries } => codec::encode(&(TYPE_CONFIRM, entries)),
            Statement::Newer { kind } | Statement::UnknownHint { kind } => vec![*kind],
        };

        let mut encoder = Encoder::new(PREFIX.to_vec());
        encoder.bytes(&body).expect("writing to a Vec cannot fail");
        encoder.into_writer()
    }

    /// Returns whether an unsealed change has the type of a statement. It may still be malformed.
    pub fn is_encoded_in(change: &[u8]) -> bool {
        change.starts_with(&PREFIX)
    }

    /// Decodes a change as a statement. Returns `None` if it is not one, or is malformed.
    #[must_use]
    pub fn decode(change: &[u8]) -> Option<Statement> {
        let value = change.strip_prefix(&PREFIX)?;
        let mut decoder = Decoder::new(value);
        let (&kind, mut fields) = decoder.bytes().ok()?.split_first()?;
        if decoder.position() != value.len() {
            return None;
        }

        let statement = match kind {
            TYPE_ERASE => {
                // The reason is only shown to people, so no content of it may void the erasure.
                let reason: Vec<u8> = codec::take(&mut fields)?;
                Statement::Erase {
                    reason: String::from_utf8_lossy(&reason).into_owned(),
                    changes: codec::take(&mut fields)?,
                    ranges: codec::take(&mut fields)?,
                }
            }
            TYPE_CHECKPOINT => Statement::Checkpoint {
                epoch: codec::take(&mut fields)?,
                ranges: codec::take(&mut fields)?,
            },
            TYPE_DELETE_NOW => Statement::DeleteNow {
                statements: codec::take(&mut fields)?,
                signature: codec::take(&mut fields)?,
            },
            TYPE_EXPEDITE => Statement::Expedite {
                entries: codec::take(&mut fields)?,
            },
            TYPE_CONFIRM => Statement::Confirm {
                entries: codec::take(&mut fields)?,
            },
            _ if kind < TYPE_HINT_MIN => Statement::Newer { kind },
            _ => Statement::UnknownHint { kind },
        };

        // A further field may limit what is deleted, and a deletion cannot be undone.
        if !fields.is_empty() && !statement.is_hint() {
            return Some(Statement::Newer { kind });
        }
        Some(statement)
    }

    /// Returns whether the statement only affects the order of requests and receipts. The ledger holds no hints.
    #[must_use]
    pub fn is_hint(&self) -> bool {
        matches!(
            self,
            Statement::Expedite { .. } | Statement::Confirm { .. } | Statement::UnknownHint { .. }
        )
    }
}

/// Metadata retained for an erased change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ErasedChange {
    /// Record id as it appears in the statement.
    pub record: RecordId,
    /// Location of the statement that erased the change.
    pub by: ChangeRef,
}

/// The changes that one member has erased or pruned. Applies only to that member's logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DroppedChanges {
    /// Erased changes. Each is retained until the statement that erased it is pruned.
    pub erased: BTreeMap<ChangeRef, ErasedChange>,
    /// Erased ranges, each with the location of its statement.
    pub erased_ranges: BTreeMap<ErasedRange, ChangeRef>,
    /// Pruned changes and entries.
    pub pruned: Pruned,
    /// The location and the ranges of each checkpoint.
    pub checkpoints: BTreeMap<ChangeRef, Pruned>,
}

impl DroppedChanges {
    /// Returns whether a change is erased or pruned.
    #[must_use]
    pub fn contains(&self, change: &ChangeRef) -> bool {
        self.is_erased(change) || self.pruned.has_change(change.log, change.seq, change.index)
    }

    /// Returns whether an erasure names a change, individually or in a range.
    pub fn is_erased(&self, change: &ChangeRef) -> bool {
        let mut ranges = self.ranges_in(change.log, change.seq.0, change.seq.0.saturating_add(1));
        self.erased.contains_key(change) || ranges.any(|(range, _)| range.contains(change))
    }

    /// Returns the erased ranges that touch the entries `from..to` of a log, each with the location of its statement.
    pub fn ranges_in(
        &self,
        log: LogId,
        from: u64,
        to: u64,
    ) -> impl Iterator<Item = (&ErasedRange, &ChangeRef)> {
        self.erased_ranges
            .range(ErasedRange::lowest_reaching(log, from)..)
            .take_while(move |(range, _)| range.log == log && range.entries().from < to)
            .filter(move |(range, _)| range.entries().to > from)
    }

    /// Returns the erased changes of a log, starting at entry `seq`.
    pub fn erased_from(
        &self,
        log: LogId,
        seq: Seq,
    ) -> impl Iterator<Item = (&ChangeRef, &ErasedChange)> {
        self.erased
            .range(
                ChangeRef {
                    log,
                    seq,
                    index: 0,
                    id: ChangeId([0; 16]),
                    key: None,
                    written: WallMs(0),
                }..,
            )
            .take_while(move |(change, _)| change.log == log)
    }

    /// Returns whether any part of an entry is erased or pruned.
    #[must_use]
    pub fn touches(&self, log: LogId, seq: Seq) -> bool {
        self.pruned.next_touched(log, seq.0) == Some(seq.0)
            || self
                .ranges_in(log, seq.0, seq.0.saturating_add(1))
                .next()
                .is_some()
            || self
                .erased_from(log, seq)
                .next()
                .is_some_and(|(change, _)| change.seq == seq)
    }

    /// Returns whether every change that is missing from `entry` has been erased or pruned by its member.
    #[must_use]
    pub fn permits_omissions(&self, entry: &CheckedEntry) -> bool {
        let mut slots = (0..).zip(&entry.entry().changes);
        slots.all(|(index, slot)| {
            let is_dropped = || self.contains(&ChangeRef::of(entry.entry(), &entry.hash(), index));
            slot.bytes().is_some() || (is_dropped() && !entry.header().is_announcement())
        })
    }

    /// Returns the entry with its dropped changes replaced by their hashes. A key announcement stays complete.
    #[must_use]
    pub fn strip(&self, entry: Arc<CheckedEntry>) -> Arc<CheckedEntry> {
        if entry.header().is_announcement() || !self.touches(entry.header().log, entry.header().seq)
        {
            return entry;
        }
        Arc::new(
            entry.without(|index| {
                self.contains(&ChangeRef::of(entry.entry(), &entry.hash(), index))
            }),
        )
    }

    /// Returns the statements that a receiver needs in order to accept the entries `from..to` of a log.
    pub fn needed_for(&self, log: LogId, from: u64, to: u64) -> impl Iterator<Item = &ChangeRef> {
        let touches =
            move |pruned: &Pruned| pruned.next_touched(log, from).is_some_and(|seq| seq < to);
        let checkpoints = self
            .checkpoints
            .iter()
            .filter(move |(_, pruned)| touches(pruned))
            .map(|(by, _)| by);
        let erased = self
            .erased_from(log, Seq(from))
            .take_while(move |(change, _)| change.seq.0 < to);
        checkpoints
            .chain(erased.map(|(_, erased)| &erased.by))
            .chain(self.ranges_in(log, from, to).map(|(_, by)| by))
            .filter(|by| !by.is_in_charter())
    }

    /// Returns the locations of all statements in effect that entries contain.
    pub fn statements(&self) -> impl Iterator<Item = &ChangeRef> {
        self.checkpoints
            .keys()
            .chain(self.erased.values().map(|erased| &erased.by))
            .chain(self.erased_ranges.values())
            .filter(|by| !by.is_in_charter())
    }
}

/// Appends `value` to a list for local storage. Each item is encoded separately to stay within the decoder's size limit.
fn push_item(list: &mut Vec<u8>, value: &impl Encode) {
    Encoder::new(list)
        .bytes(&codec::encode(value))
        .expect("writing to a Vec cannot fail");
}

/// Decodes a list that was written with [`push_item`].
fn decode_items<T: Decode<()>>(list: &[u8], what: &'static str) -> Result<Vec<T>, DecodeError> {
    let mut decoder = Decoder::new(list);
    let mut items = Vec::new();
    while decoder.position() < list.len() {
        items.push(codec::decode(decoder.bytes().unwrap_or_default(), what)?);
    }
    Ok(items)
}

#[cfg(test)]
mod tests;
