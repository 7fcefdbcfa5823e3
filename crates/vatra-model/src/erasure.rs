//! Erasure and pruning: the statements by which a member drops changes from its own logs, and their combined effect
//! (ADR 0057).
//!
//! A member can drop only its own changes, so a node can decide whether a change may be absent even if it never
//! received the change or cannot decrypt it. Statements are cumulative, and their arrival order does not matter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use bincode::{Decode, Encode};
use minicbor::{Decoder, Encoder};

use crate::codec::{self, DecodeError};
use crate::{ChangeId, CheckedEntry, Entry, EntryHash, KeyId, LogId, MemberCode, RecordId, Seq};

mod pruned;

pub use pruned::Pruned;

/// Maximum number of changes or ranges that a writer puts in one statement, so that it fits in a change.
pub const STATEMENT_ITEMS_MAX: usize = 750;
/// Maximum number of erased but not yet pruned changes per member.
///
/// A statement that would exceed this limit or [`RANGES_MAX`] has no effect.
pub const ERASED_MAX: usize = 16_384;
/// Maximum number of pruned ranges per member. There is about one range for each old alert that is still active, for each
/// old key announcement and for each closed log.
pub const RANGES_MAX: usize = 65_536;
/// Maximum number of checkpoint locations retained per member.
const CHECKPOINTS_MAX: usize = 256;
/// CBOR prefix of a statement, which is encoded as the change `{0: 4, 15: bytes}`.
const PREFIX: [u8; 4] = [0xa2, 0, 4, 15];

/// Reference to a change by location and id. The id distinguishes the branches of a fork.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[expect(missing_docs, reason = "the fields are self-explanatory")]
pub struct ChangeRef {
    pub log: LogId,
    pub seq: Seq,
    pub index: u16,
    pub id: ChangeId,
    /// The key that the change is sealed with, if any.
    pub key: Option<KeyId>,
}

impl ChangeRef {
    /// Returns a reference to the change at `index` in `entry`, whose hash is `hash`.
    #[must_use]
    pub fn of(entry: &Entry, hash: &EntryHash, index: u16) -> ChangeRef {
        let (header, id) = (&entry.header, ChangeId::derive(hash, index));
        ChangeRef { log: header.log, seq: header.seq, index, id, key: header.key.map(|key| key.id) }
    }
}

/// A member's instruction to drop changes from its logs. It is stored in an unsealed entry.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Statement {
    /// Removes the bytes of changes but keeps their hashes.
    Erase {
        /// Reason for the erasure. Empty for a sealed record.
        reason: String,
        /// Changes to erase, each with its record id, which is masked for a sealed record. Listing another member's
        /// change is only a request to that member.
        changes: Vec<(ChangeRef, RecordId)>,
    },
    /// Prunes ranges, in the format of [`Pruned::ranges`]. Each checkpoint includes the earlier ones, so that they can
    /// be pruned too.
    Checkpoint(Vec<(LogId, u64, u64)>),
}

impl Statement {
    /// Encodes the statement as a change.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut encoder = Encoder::new(PREFIX.to_vec());
        encoder.bytes(&codec::encode(self)).expect("writing to a Vec cannot fail");
        encoder.into_writer()
    }

    /// Decodes a change as a statement. Returns `None` if it is not one.
    #[must_use]
    pub fn decode(change: &[u8]) -> Option<Statement> {
        codec::decode(Decoder::new(change.strip_prefix(&PREFIX)?).bytes().ok()?, "a statement").ok()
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
    /// Pruned changes and entries.
    pub pruned: Pruned,
    /// Locations of the checkpoints that have not been pruned themselves.
    pub checkpoints: BTreeSet<ChangeRef>,
}

impl DroppedChanges {
    /// Returns whether a change is erased or pruned.
    #[must_use]
    pub fn contains(&self, change: &ChangeRef) -> bool {
        self.erased.contains_key(change) || self.pruned.has_change(change.log, change.seq, change.index)
    }

    /// Returns the erased changes of a log, starting at entry `seq`.
    pub fn erased_from(&self, log: LogId, seq: Seq) -> impl Iterator<Item = (&ChangeRef, &ErasedChange)> {
        self.erased
            .range(ChangeRef { log, seq, index: 0, id: ChangeId([0; 16]), key: None }..)
            .take_while(move |(change, _)| change.log == log)
    }

    /// Returns whether any part of an entry is erased or pruned.
    #[must_use]
    pub fn touches(&self, log: LogId, seq: Seq) -> bool {
        self.pruned.next_touched(log, seq.0) == Some(seq.0)
            || self.erased_from(log, seq).next().is_some_and(|(change, _)| change.seq == seq)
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
        if entry.header().is_announcement() || !self.touches(entry.header().log, entry.header().seq) {
            return entry;
        }
        Arc::new(entry.without(|index| self.contains(&ChangeRef::of(entry.entry(), &entry.hash(), index))))
    }

    /// Returns the statements that a receiver needs in order to accept the entries `from..to` of a log.
    pub fn needed_for(&self, log: LogId, from: u64, to: u64) -> impl Iterator<Item = &ChangeRef> {
        let is_pruned = self.pruned.next_touched(log, from).is_some_and(|seq| seq < to);
        let erased = self.erased_from(log, Seq(from)).take_while(move |(change, _)| change.seq.0 < to);
        self.checkpoints.iter().filter(move |_| is_pruned).chain(erased.map(|(_, erased)| &erased.by))
    }

    /// Returns the locations of all statements in effect.
    pub fn statements(&self) -> impl Iterator<Item = &ChangeRef> {
        self.checkpoints.iter().chain(self.erased.values().map(|erased| &erased.by))
    }

    fn union(&self, more: &DroppedChanges) -> DroppedChanges {
        let DroppedChanges { mut erased, mut pruned, mut checkpoints } = self.clone();
        pruned.merge(&more.pruned);
        erased.extend(&more.erased);
        checkpoints.extend(&more.checkpoints);
        let is_retained = |change: &ChangeRef| !pruned.has_change(change.log, change.seq, change.index);
        erased.retain(|_, erased| is_retained(&erased.by));
        let checkpoints = checkpoints.into_iter().filter(is_retained).take(CHECKPOINTS_MAX).collect();
        DroppedChanges { erased, pruned, checkpoints }
    }
}

/// The erasures and prunings of all members. Cloning is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErasureLedger(BTreeMap<MemberCode, Arc<DroppedChanges>>);

impl ErasureLedger {
    /// Returns the changes that `member` has dropped.
    #[must_use]
    pub fn for_member(&self, member: MemberCode) -> &Arc<DroppedChanges> {
        static EMPTY: LazyLock<Arc<DroppedChanges>> = LazyLock::new(Arc::default);
        self.0.get(&member).unwrap_or(&EMPTY)
    }

    /// Returns the members that have dropped changes, with those changes.
    pub fn iter(&self) -> impl Iterator<Item = (MemberCode, &DroppedChanges)> {
        self.0.iter().map(|(member, dropped)| (*member, &**dropped))
    }

    /// Returns whether no member has dropped any changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Applies the statements in an entry written by `member`, and returns whether the ledger changed.
    ///
    /// A new statement replaces an earlier one about the same change, because the earlier one may have been lost. A
    /// statement from an entry that was already stored (`is_stored`) does not.
    pub fn apply_entry(&mut self, member: MemberCode, entry: &CheckedEntry, is_stored: bool) -> bool {
        if entry.header().key.is_some() {
            return false;
        }
        let mut update = DroppedChanges::default();
        for (index, slot) in (0..).zip(&entry.entry().changes) {
            let Some(statement) = slot.bytes().and_then(Statement::decode) else { continue };
            let by = ChangeRef::of(entry.entry(), &entry.hash(), index);
            match statement {
                Statement::Erase { changes, .. } => update
                    .erased
                    .extend(changes.into_iter().map(|(change, record)| (change, ErasedChange { record, by }))),
                Statement::Checkpoint(ranges) => {
                    ranges.into_iter().for_each(|range| update.pruned.insert(range));
                    update.checkpoints.insert(by);
                }
            }
        }
        update.erased.retain(|change, _| !is_stored || !self.for_member(member).contains(change));
        update != DroppedChanges::default() && self.add(member, &update)
    }

    /// Merges another copy of the ledger into this one.
    pub fn merge(&mut self, other: &ErasureLedger) {
        for (member, dropped) in other.iter() {
            self.add(member, dropped);
        }
    }

    fn add(&mut self, member: MemberCode, more: &DroppedChanges) -> bool {
        let sum = self.for_member(member).union(more);
        let is_accepted = sum != **self.for_member(member)
            && sum.erased.len() <= ERASED_MAX
            && sum.pruned.ranges().len() <= RANGES_MAX;
        if is_accepted {
            self.0.insert(member, Arc::new(sum));
        }
        is_accepted
    }

    /// Encodes the ledger for local storage.
    ///
    /// Each component is encoded separately to stay within the decoder's size limit.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut encoder = Encoder::new(Vec::new());
        for (member, dropped) in self.iter() {
            for part in [
                codec::encode_serde(&member),
                codec::encode(&dropped.erased),
                codec::encode(&dropped.pruned),
                codec::encode(&dropped.checkpoints),
            ] {
                encoder.bytes(&part).expect("writing to a Vec cannot fail");
            }
        }
        encoder.into_writer()
    }

    /// Decodes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    /// Returns a [`DecodeError`] if the input is corrupt.
    pub fn decode(bytes: &[u8]) -> Result<ErasureLedger, DecodeError> {
        const WHAT: &str = "the erasure ledger";
        let (mut decoder, mut ledger) = (Decoder::new(bytes), ErasureLedger::default());
        while decoder.position() < bytes.len() {
            let [member, erased, pruned, checkpoints] = [(); 4].map(|()| decoder.bytes().unwrap_or_default());
            let dropped = DroppedChanges {
                erased: codec::decode(erased, WHAT)?,
                pruned: codec::decode(pruned, WHAT)?,
                checkpoints: codec::decode(checkpoints, WHAT)?,
            };
            ledger.0.insert(codec::decode_serde(member, WHAT)?, Arc::new(dropped));
        }
        Ok(ledger)
    }
}
