//! Erasing and pruning: statements by which a member drops changes from its own logs, and what they add up to (ADR 0057).
//!
//! Nobody can drop another member's changes. So a node that never saw a change, or cannot open it, can still tell whether it may
//! be missing. Statements only add up; the order in which they come does not matter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use bincode::{Decode, Encode};
use minicbor::{Decoder, Encoder};

use crate::codec::{self, DecodeError};
use crate::{ChangeId, CheckedEntry, Entry, EntryHash, LogId, MemberCode, RecordId, Seq};

mod pruned;

pub use pruned::Pruned;

/// Changes or ranges that a writer puts into one statement, so that it fits a change.
pub const STATEMENT_ITEMS_MAX: usize = 1_000;
/// Erased changes of one member that are not pruned yet. A statement that would exceed this or the next bound has no effect.
pub const ERASED_MAX: usize = 16_384;
/// Pruned ranges of one member: about one for each old alert that is still in force, and for each closed log.
pub const RANGES_MAX: usize = 65_536;
/// Checkpoints of one member whose places are remembered.
const CHECKPOINTS_MAX: usize = 256;
/// A statement is the change `{0: 4, 15: bytes}`.
const PREFIX: [u8; 4] = [0xa2, 0, 4, 15];

/// One change, by its place and its id. The id tells the branches of a fork apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[expect(missing_docs, reason = "the fields are self-explanatory")]
pub struct ChangeRef {
    pub log: LogId,
    pub seq: Seq,
    pub index: u16,
    pub id: ChangeId,
}

impl ChangeRef {
    /// A change of the entry with this hash.
    #[must_use]
    pub fn of(entry: &Entry, hash: &EntryHash, index: u16) -> ChangeRef {
        ChangeRef { log: entry.header.log, seq: entry.header.seq, index, id: ChangeId::derive(hash, index) }
    }
}

/// A member's word that changes of its logs are to be dropped. It stands in clear in a log for the federation.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Statement {
    /// Their bytes go, their hashes stay.
    Erase {
        /// Why; empty for a sealed record.
        reason: String,
        /// Each with its record, which is masked if it is sealed. Naming another member's change only asks that member.
        changes: Vec<(ChangeRef, RecordId)>,
    },
    /// Ranges as [`Pruned::ranges`] gives them. Each checkpoint repeats the earlier ones, so that these can go too.
    Checkpoint(Vec<(LogId, u64, u64)>),
}

impl Statement {
    /// The statement as a change.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut encoder = Encoder::new(PREFIX.to_vec());
        encoder.bytes(&codec::encode(self)).expect("writing to a Vec cannot fail");
        encoder.into_writer()
    }

    /// The statement that a change is, if it is one.
    #[must_use]
    pub fn decode(change: &[u8]) -> Option<Statement> {
        codec::decode(Decoder::new(change.strip_prefix(&PREFIX)?).bytes().ok()?, "a statement").ok()
    }
}

/// What is remembered of an erased change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ErasedChange {
    /// Its record, as the statement names it.
    pub record: RecordId,
    /// The statement.
    pub by: ChangeRef,
}

/// What one member has dropped. It counts for that member's logs only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DroppedChanges {
    /// Erased changes, until their statement is pruned with them.
    pub erased: BTreeMap<ChangeRef, ErasedChange>,
    /// Pruned changes and entries.
    pub pruned: Pruned,
    /// The checkpoints that are not pruned themselves.
    pub checkpoints: BTreeSet<ChangeRef>,
}

impl DroppedChanges {
    /// Whether a change is erased or pruned.
    #[must_use]
    pub fn contains(&self, change: &ChangeRef) -> bool {
        self.erased.contains_key(change) || self.pruned.has_change(change.log, change.seq, change.index)
    }

    /// Erased changes of a log from one entry on.
    pub fn erased_from(&self, log: LogId, seq: Seq) -> impl Iterator<Item = (&ChangeRef, &ErasedChange)> {
        self.erased
            .range(ChangeRef { log, seq, index: 0, id: ChangeId([0; 16]) }..)
            .take_while(move |(change, _)| change.log == log)
    }

    /// Whether anything is dropped at a place.
    #[must_use]
    pub fn touches(&self, log: LogId, seq: Seq) -> bool {
        self.pruned.next_touched(log, seq.0) == Some(seq.0)
            || self.erased_from(log, seq).next().is_some_and(|(change, _)| change.seq == seq)
    }

    /// Whether all that an entry leaves out was dropped.
    #[must_use]
    pub fn permits_omissions(&self, entry: &CheckedEntry) -> bool {
        let mut slots = (0..).zip(&entry.entry().changes);
        slots.all(|(index, slot)| {
            slot.bytes().is_some() || self.contains(&ChangeRef::of(entry.entry(), &entry.hash(), index))
        })
    }

    /// The entry with hashes in place of what is dropped.
    #[must_use]
    pub fn strip(&self, entry: Arc<CheckedEntry>) -> Arc<CheckedEntry> {
        if !self.touches(entry.header().log, entry.header().seq) {
            return entry;
        }
        Arc::new(entry.without(|index| self.contains(&ChangeRef::of(entry.entry(), &entry.hash(), index))))
    }

    /// The statements that somebody needs to accept a part of a log.
    pub fn needed_for(&self, log: LogId, from: u64, to: u64) -> impl Iterator<Item = &ChangeRef> {
        let is_pruned = self.pruned.next_touched(log, from).is_some_and(|seq| seq < to);
        let erased = self.erased_from(log, Seq(from)).take_while(move |(change, _)| change.seq.0 < to);
        self.checkpoints.iter().filter(move |_| is_pruned).chain(erased.map(|(_, erased)| &erased.by))
    }

    /// All statements that count.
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

/// What all members have dropped. Clones are cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErasureLedger(BTreeMap<MemberCode, Arc<DroppedChanges>>);

impl ErasureLedger {
    /// What one member has dropped.
    #[must_use]
    pub fn for_member(&self, member: MemberCode) -> &Arc<DroppedChanges> {
        static EMPTY: LazyLock<Arc<DroppedChanges>> = LazyLock::new(Arc::default);
        self.0.get(&member).unwrap_or(&EMPTY)
    }

    /// The members that have dropped something.
    pub fn iter(&self) -> impl Iterator<Item = (MemberCode, &DroppedChanges)> {
        self.0.iter().map(|(member, dropped)| (*member, &**dropped))
    }

    /// Whether nobody has.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes in the statements of an entry that a member has written; `true` if one was news. A new statement takes the
    /// place of an earlier one about the same change, which may be lost; one that `is_held` already does not.
    pub fn apply_entry(&mut self, member: MemberCode, entry: &CheckedEntry, is_stored: bool) -> bool {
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

    /// Takes in what another copy knows.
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

    /// For a node's own disk. Each part is encoded alone, and so stays within what the codec reads.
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

    /// Reads that.
    ///
    /// # Errors
    /// The bytes are damaged.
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
