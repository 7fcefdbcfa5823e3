//! The valid statements of all members, and the changes that they hide and delete.
//!
//! The ledger keeps each statement separately and derives their combined effect, so that a revocation can undo one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use bincode::{Decode, Encode};
use thiserror::Error;

use super::{
    ChangeRef, DroppedChanges, ERASED_MAX, ErasedChange, ErasedRange, MEMBER_LIMIT_FACTOR, PREFIX,
    Pruned, RANGES_MAX, Statement, decode_items, is_deletion_authorised, push_item,
};
use crate::charter::{Charter, SignedEpoch, Writer};
use crate::codec::DecodeError;
use crate::{ChangeId, CheckedEntry, EntryHash, MemberCode, NodeKey, Seq, WallMs};

/// Minimum number of ranges that a checkpoint counts as. This bounds the number of checkpoints.
const CHECKPOINT_RANGES_MIN: usize = 32;

/// The reason why a statement has no effect. Its entry is still stored and relayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum InvalidStatement {
    /// The statement cannot be decoded, is empty, or prunes itself.
    #[error("the statement is malformed")]
    Malformed,
    /// A cutoff that applies to the signer does not keep the statement.
    #[error("the signer's key is revoked")]
    Revoked,
    /// The checkpoint names an epoch without a retention policy.
    #[error("the checkpoint names a charter epoch that sets no retention period")]
    NoRetention,
    /// The checkpoint names an epoch that this node does not have. It is checked again when the charter changes.
    #[error("the checkpoint names an unknown charter epoch")]
    UnknownEpoch,
    /// An immediate deletion is not signed with the member's current root key.
    #[error("the immediate deletion is not signed with the member's root key")]
    Unauthorised,
    /// The signer or its member has reached [`ERASED_MAX`] or [`RANGES_MAX`].
    #[error("the signer has reached the limit of erased changes or pruned ranges")]
    Limit,
}

impl InvalidStatement {
    /// All reasons.
    pub const ALL: [InvalidStatement; 6] = [
        Self::Malformed,
        Self::Revoked,
        Self::NoRetention,
        Self::UnknownEpoch,
        Self::Unauthorised,
        Self::Limit,
    ];

    /// Returns the label that identifies the reason in metrics and diagnostics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Revoked => "revoked",
            Self::NoRetention => "no_retention",
            Self::UnknownEpoch => "unknown_epoch",
            Self::Unauthorised => "unauthorised",
            Self::Limit => "limit",
        }
    }
}

/// A statement in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HeldStatement {
    /// The node key that signed the statement.
    pub signer: NodeKey,
    /// The term of the member in which the statement's log was opened.
    pub term: u16,
    /// The hash of the entry that contains the statement.
    pub entry: EntryHash,
    /// The statement, without the reason of an erasure.
    pub statement: Arc<Statement>,
    /// Whether this node may delete the bytes that the statement hides.
    pub is_due: bool,
    /// Whether the statement has no effect. It is kept because a later charter can make it valid.
    pub is_inactive: bool,
}

impl HeldStatement {
    /// Returns whether the version that added the statement to the ledger could not read it.
    #[must_use]
    pub fn is_newer(&self) -> bool {
        matches!(*self.statement, Statement::Newer { .. })
    }

    /// Decides whether the statement at `by` is valid. The result depends only on the statement and the charter.
    fn verdict(
        &self,
        member: MemberCode,
        by: &ChangeRef,
        charter: &Charter,
    ) -> Result<(), InvalidStatement> {
        let writer = Writer {
            member,
            key: self.signer,
            term: self.term,
        };

        // A cutoff does not list immediate deletions, which carry their own authorisation.
        let is_kept = matches!(*self.statement, Statement::DeleteNow { .. })
            || charter.is_statement_valid(writer, by);
        if !is_kept
            || charter
                .log_end(writer, &by.log)
                .is_some_and(|end| !end.covers(by.seq, self.entry))
        {
            return Err(InvalidStatement::Revoked);
        }

        match &*self.statement {
            Statement::Erase {
                changes, ranges, ..
            } if changes.is_empty() || !ranges.iter().all(ErasedRange::is_valid) => {
                Err(InvalidStatement::Malformed)
            }
            Statement::Erase { .. }
            | Statement::Expedite { .. }
            | Statement::Confirm { .. }
            | Statement::Newer { .. }
            | Statement::UnknownHint { .. } => Ok(()),
            Statement::Checkpoint { ranges, .. }
                if is_pruned(&Pruned::from_iter(ranges.iter().copied()), by) =>
            {
                Err(InvalidStatement::Malformed)
            }
            Statement::Checkpoint { epoch, .. } if *epoch > charter.current().epoch => {
                Err(InvalidStatement::UnknownEpoch)
            }
            Statement::Checkpoint { epoch, .. } => {
                let mut epochs = charter.epochs().iter().map(SignedEpoch::epoch);
                let has_retention =
                    epochs.any(|named| named.epoch == *epoch && named.retention.is_some());
                if has_retention {
                    Ok(())
                } else {
                    Err(InvalidStatement::NoRetention)
                }
            }
            Statement::DeleteNow {
                statements,
                signature,
            } => {
                let is_authorised = is_deletion_authorised(charter, member, statements, signature);
                if is_authorised {
                    Ok(())
                } else {
                    Err(InvalidStatement::Unauthorised)
                }
            }
        }
    }
}

/// Returns how much of [`ERASED_MAX`] and of [`RANGES_MAX`] a statement uses.
fn weight(statement: &Statement) -> (usize, usize) {
    match statement {
        Statement::Erase {
            changes, ranges, ..
        } => (changes.len() + ranges.len(), 0),
        Statement::Expedite { .. } | Statement::Confirm { .. } | Statement::UnknownHint { .. } => {
            (0, 0)
        }
        Statement::Newer { .. } => (0, CHECKPOINT_RANGES_MIN),
        Statement::Checkpoint { ranges, .. } => (0, ranges.len().max(CHECKPOINT_RANGES_MIN)),
        // It does not count as erased changes, so that a member at the limit of erased changes can still delete immediately.
        Statement::DeleteNow { statements, .. } => (0, statements.len().max(CHECKPOINT_RANGES_MIN)),
    }
}

fn is_pruned(pruned: &Pruned, change: &ChangeRef) -> bool {
    !change.is_in_charter() && pruned.has_change(change.log, change.seq, change.index)
}

type Statements = BTreeMap<ChangeRef, HeldStatement>;

/// Returns whether `signer` and its member stay within `quarters` fourths of their limits after adding `more`.
///
/// Active and inactive statements are limited separately, so that void statements cannot block valid ones.
fn fits(
    statements: &Statements,
    signer: NodeKey,
    is_inactive: bool,
    more: (usize, usize),
    quarters: usize,
) -> bool {
    let is_within = |only: Option<NodeKey>, factor: usize| {
        let counted = statements.values().filter(|held| {
            held.is_inactive == is_inactive && only.is_none_or(|key| key == held.signer)
        });
        let (erased, ranges) = counted
            .map(|held| weight(&held.statement))
            .fold(more, |sum, one| (sum.0 + one.0, sum.1 + one.1));
        (more.0 == 0 || erased <= ERASED_MAX / 4 * quarters * factor)
            && (more.1 == 0 || ranges <= RANGES_MAX / 4 * quarters * factor)
    };
    is_within(Some(signer), 1) && is_within(None, MEMBER_LIMIT_FACTOR)
}

/// Returns the combined effect of the statements that `is_included` selects.
fn effect(statements: &Statements, is_included: impl Fn(&HeldStatement) -> bool) -> DroppedChanges {
    let mut dropped = DroppedChanges::default();
    let active = statements
        .iter()
        .filter(|(_, held)| !held.is_inactive && is_included(held));
    for (by, held) in active {
        match &*held.statement {
            Statement::Erase {
                changes, ranges, ..
            } => {
                dropped
                    .erased_ranges
                    .extend(ranges.iter().map(|range| (*range, *by)));
                dropped
                    .erased
                    .extend(changes.iter().map(|(change, record)| {
                        (
                            *change,
                            ErasedChange {
                                record: *record,
                                by: *by,
                            },
                        )
                    }))
            }
            Statement::Checkpoint { ranges, .. } => {
                let pruned = Pruned::from_iter(ranges.iter().copied());
                dropped.pruned.merge(&pruned);
                dropped.checkpoints.insert(*by, pruned);
            }
            Statement::DeleteNow { .. }
            | Statement::Expedite { .. }
            | Statement::Confirm { .. }
            | Statement::Newer { .. }
            | Statement::UnknownHint { .. } => {}
        }
    }

    dropped
}

#[derive(Debug, Default, PartialEq, Eq)]
struct MemberLedger {
    statements: Statements,
    hidden: Arc<DroppedChanges>,
    deleted: Arc<DroppedChanges>,
}

/// The statements of all members. Cloning is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErasureLedger(BTreeMap<MemberCode, Arc<MemberLedger>>);

impl ErasureLedger {
    fn of(&self, member: MemberCode) -> &MemberLedger {
        static EMPTY: LazyLock<MemberLedger> = LazyLock::new(MemberLedger::default);
        self.0.get(&member).map_or(&*EMPTY, Arc::as_ref)
    }

    /// Returns the changes that the valid statements of `member` hide.
    #[must_use]
    pub fn for_member(&self, member: MemberCode) -> &Arc<DroppedChanges> {
        &self.of(member).hidden
    }

    /// Returns the hidden changes of `member` whose bytes this node deletes, because their statements are due.
    #[must_use]
    pub fn deleted(&self, member: MemberCode) -> &Arc<DroppedChanges> {
        &self.of(member).deleted
    }

    /// Returns the valid statements of `member`, with their locations.
    pub fn statements(
        &self,
        member: MemberCode,
    ) -> impl Iterator<Item = (&ChangeRef, &HeldStatement)> {
        self.of(member)
            .statements
            .iter()
            .filter(|(_, held)| !held.is_inactive)
    }

    /// Returns the statements of `member` that have no effect, but that a later charter can make valid.
    pub fn inactive_statements(
        &self,
        member: MemberCode,
    ) -> impl Iterator<Item = (&ChangeRef, &HeldStatement)> {
        self.of(member)
            .statements
            .iter()
            .filter(|(_, held)| held.is_inactive)
    }

    /// Returns the key that signed the statement of `member` at `by`, if the ledger has it.
    #[must_use]
    pub fn signer_of(&self, member: MemberCode, by: &ChangeRef) -> Option<NodeKey> {
        self.of(member).statements.get(by).map(|held| held.signer)
    }

    /// Returns the valid statements of all members.
    pub fn all_statements(&self) -> impl Iterator<Item = (MemberCode, &ChangeRef, &HeldStatement)> {
        self.0.keys().flat_map(|member| {
            self.statements(*member)
                .map(|(by, held)| (*member, by, held))
        })
    }

    /// Returns the member and the type of the valid statements that only a later version can carry out.
    #[must_use]
    pub fn newer_types(&self) -> BTreeSet<(MemberCode, u8)> {
        let mut types = BTreeSet::new();
        for (member, _, held) in self.all_statements() {
            if let Statement::Newer { kind } = *held.statement {
                types.insert((member, kind));
            }
        }
        types
    }

    /// Returns whether `member` has a valid statement that only a later version can carry out.
    #[must_use]
    pub fn has_newer(&self, member: MemberCode) -> bool {
        self.statements(member).any(|(_, held)| held.is_newer())
    }

    /// Returns the members that have statements, with the changes that those hide.
    pub fn iter(&self) -> impl Iterator<Item = (MemberCode, &DroppedChanges)> {
        self.0
            .iter()
            .map(|(member, ledger)| (*member, &*ledger.hidden))
    }

    /// Returns whether no member has a statement.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a node may erase `changes` more changes. It may use three quarters of the limits; the rest is
    /// reserved for concurrent erasures.
    #[must_use]
    pub fn may_erase(&self, member: MemberCode, signer: NodeKey, changes: usize) -> bool {
        fits(&self.of(member).statements, signer, false, (changes, 0), 3)
    }

    /// Returns the number of erased changes that count against a node's limit, and the number that
    /// [`ErasureLedger::may_erase`] allows.
    #[must_use]
    pub fn erased_usage(&self, member: MemberCode, signer: NodeKey) -> (usize, usize) {
        let counted = self
            .of(member)
            .statements
            .values()
            .filter(|held| !held.is_inactive && held.signer == signer);
        (
            counted.map(|held| weight(&held.statement).0).sum(),
            ERASED_MAX / 4 * 3,
        )
    }

    /// Adds the valid statements in an entry that the given writer signed. A sealed entry has none.
    ///
    /// Returns whether the ledger changed, and the reason for each new statement that has no effect.
    pub fn apply_entry(
        &mut self,
        writer: Writer,
        entry: &CheckedEntry,
        charter: &Charter,
    ) -> (bool, Vec<InvalidStatement>) {
        if entry.header().key.is_some() {
            return (false, Vec::new());
        }

        let member = writer.member;
        let signer = writer.key;
        let mut updated = None;
        let mut invalid = Vec::new();
        for (index, slot) in (0..).zip(&entry.entry().changes) {
            let Some(bytes) = slot.bytes().filter(|bytes| bytes.starts_with(&PREFIX)) else {
                continue;
            };

            let by = ChangeRef::of(entry.entry(), &entry.hash(), index);

            // What an earlier version could not read is evaluated again, when the upgrade rebuilds the store.
            let known = self.of(member).statements.get(&by);
            let is_evaluated = known.is_some_and(|held| !held.is_newer());
            if is_evaluated || is_pruned(&self.deleted(member).pruned, &by) {
                continue;
            }
            let Some(mut statement) = Statement::decode(bytes) else {
                if known.is_some() {
                    let statements: &mut Statements =
                        updated.get_or_insert_with(|| self.of(member).statements.clone());
                    statements.remove(&by);
                }
                invalid.push(InvalidStatement::Malformed);
                continue;
            };

            let is_unchanged = known.is_some_and(|held| *held.statement == statement);
            if is_unchanged || statement.is_hint() {
                continue;
            }
            if let Statement::Erase { reason, .. } = &mut statement {
                *reason = String::new();
            }

            let held = HeldStatement {
                signer,
                term: writer.term,
                entry: entry.hash(),
                statement: Arc::new(statement),
                is_due: false,
                is_inactive: false,
            };

            let statements: &mut Statements =
                updated.get_or_insert_with(|| self.of(member).statements.clone());
            statements.remove(&by);

            let size = weight(&held.statement);
            let mut verdict = held.verdict(member, &by, charter);
            if verdict.is_ok() && !fits(statements, signer, false, size, 4) {
                verdict = Err(InvalidStatement::Limit);
            }

            // An authorisation lapses with its root key, which is no sign of misbehaviour.
            let has_lapsed = verdict == Err(InvalidStatement::Unauthorised)
                && super::was_deletion_authorised(charter, member, &held.statement);
            if let Err(reason) = verdict
                && !has_lapsed
                && !held.is_newer()
            {
                invalid.push(reason);
            }

            let is_final = matches!(
                verdict,
                Err(InvalidStatement::Malformed | InvalidStatement::NoRetention)
            );
            if verdict.is_ok() || (!is_final && fits(statements, signer, true, size, 4)) {
                let held = HeldStatement {
                    is_inactive: verdict.is_err(),
                    ..held
                };
                statements.insert(by, held);
            }
        }

        let has_changed = updated.is_some_and(|statements| self.set(member, statements));
        (has_changed, invalid)
    }

    /// Checks all statements against `charter`, which can make them void or valid. Returns whether the ledger changed.
    pub fn apply_charter(&mut self, charter: &Charter) -> bool {
        let stated = charter_erasures(charter);
        for member in stated.keys() {
            self.0.entry(*member).or_default();
        }

        self.modify(|member, statements| {
            let stated = stated.get(&member).cloned().unwrap_or_default();
            statements.retain(|by, _| !by.is_in_charter() || stated.contains_key(by));
            for (by, held) in stated {
                statements.entry(by).or_insert(held);
            }

            let mut valid_again = Vec::new();
            for (by, held) in statements.iter_mut().filter(|(by, _)| !by.is_in_charter()) {
                match held.verdict(member, by, charter) {
                    Ok(()) => {
                        if held.is_inactive {
                            valid_again.push((*by, held.clone()));
                        }
                    }
                    Err(_) => {
                        held.is_inactive = true;
                        held.is_due = false;
                    }
                }
            }

            for (by, held) in valid_again {
                if fits(statements, held.signer, false, weight(&held.statement), 4) {
                    statements.insert(
                        by,
                        HeldStatement {
                            is_inactive: false,
                            ..held
                        },
                    );
                }
            }
        })
    }

    /// Marks the statements in `due` as due, and removes those in `replaced`. Returns whether the ledger changed.
    pub fn update(&mut self, due: &BTreeSet<ChangeId>, replaced: &BTreeSet<ChangeId>) -> bool {
        self.modify(|_, statements| {
            statements.retain(|by, held| {
                held.is_due |= !held.is_inactive && due.contains(&by.id);
                !replaced.contains(&by.id)
            });
        })
    }

    fn modify(&mut self, change: impl Fn(MemberCode, &mut Statements)) -> bool {
        let mut has_changed = false;
        for member in Vec::from_iter(self.0.keys().copied()) {
            let mut statements = self.of(member).statements.clone();
            change(member, &mut statements);
            has_changed |= self.set(member, statements);
        }
        has_changed
    }

    /// Merges another copy of this node's ledger into this one. Call [`apply_charter`](Self::apply_charter) afterwards.
    pub fn merge(&mut self, other: &ErasureLedger) {
        for (member, ledger) in &other.0 {
            let mut statements = self.of(*member).statements.clone();
            for (by, held) in &ledger.statements {
                let ours = statements.entry(*by).or_insert_with(|| held.clone());

                // One copy may have been written before an upgrade.
                if ours.is_newer() {
                    *ours = held.clone();
                }
                ours.is_due |= held.is_due;
            }
            self.set(*member, statements);
        }
    }

    /// Replaces the statements of `member` and derives their effect. Returns whether anything changed.
    fn set(&mut self, member: MemberCode, mut statements: Statements) -> bool {
        let before = self.of(member);
        if statements == before.statements {
            return false;
        }

        apply_immediate_deletions(&mut statements);

        // A pruned statement stays in effect until its own bytes are deleted. The checkpoints that repeat it may arrive
        // in any order, or be revoked.
        let pruned = effect(&statements, |held| held.is_due).pruned;
        statements.retain(|by, _| !is_pruned(&pruned, by));
        if statements == before.statements {
            return false;
        }

        // Reuse equal values, so that users can detect a change by comparing pointers.
        let reuse = |old: &Arc<DroppedChanges>, new| {
            if **old == new {
                old.clone()
            } else {
                Arc::new(new)
            }
        };
        let hidden = reuse(&before.hidden, effect(&statements, |_| true));

        let deleted = reuse(&before.deleted, effect(&statements, |held| held.is_due));
        if statements.is_empty() {
            self.0.remove(&member);
        } else {
            self.0.insert(
                member,
                Arc::new(MemberLedger {
                    statements,
                    hidden,
                    deleted,
                }),
            );
        }

        true
    }

    /// Encodes the ledger for local storage.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut list = Vec::new();
        for (member, ledger) in &self.0 {
            for (by, held) in ledger.statements.iter() {
                push_item(&mut list, &(member.as_str(), by, held));
            }
        }
        list
    }

    /// Decodes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    /// Returns a [`DecodeError`] if the input is corrupt.
    pub fn decode(bytes: &[u8]) -> Result<ErasureLedger, DecodeError> {
        const WHAT: &str = "the erasure ledger";

        let mut members: BTreeMap<MemberCode, Statements> = BTreeMap::new();
        for (member, by, held) in decode_items::<(String, ChangeRef, HeldStatement)>(bytes, WHAT)? {
            let member = member.parse().map_err(|_| DecodeError {
                what: WHAT,
                reason: "invalid member".to_owned(),
            })?;
            members.entry(member).or_default().insert(by, held);
        }

        let mut ledger = ErasureLedger::default();
        for (member, statements) in members {
            ledger.set(member, statements);
        }

        Ok(ledger)
    }
}

/// Marks the erasures that a [`Statement::DeleteNow`] names as due, and removes it once all of them have arrived.
fn apply_immediate_deletions(statements: &mut Statements) {
    let named = statements
        .values()
        .filter(|held| !held.is_inactive)
        .flat_map(|held| match &*held.statement {
            Statement::DeleteNow { statements, .. } => statements.as_slice(),
            _ => &[],
        });
    let mut awaited = BTreeSet::from_iter(named.copied());
    for (by, held) in statements.iter_mut().filter(|(_, held)| !held.is_inactive) {
        held.is_due |= matches!(*held.statement, Statement::Erase { .. }) && awaited.remove(&by.id);
    }

    statements.retain(|_, held| match &*held.statement {
        Statement::DeleteNow { statements, .. } if !held.is_inactive => {
            statements.iter().any(|id| awaited.contains(id))
        }
        _ => true,
    });
}

/// Returns the erasures that the epochs of `charter` state on behalf of former members.
fn charter_erasures(charter: &Charter) -> BTreeMap<MemberCode, Statements> {
    let mut stated: BTreeMap<MemberCode, Statements> = BTreeMap::new();
    for signed in charter.epochs() {
        let entry = EntryHash(signed.hash());
        for (index, (member, changes)) in (0..).zip(&signed.epoch().erasures) {
            let by = ChangeRef {
                log: super::CHARTER_LOG,
                seq: Seq(signed.epoch().epoch),
                index,
                id: ChangeId::derive(&entry, index),
                key: None,
                written: WallMs(0),
            };
            let statement = Statement::Erase {
                reason: String::new(),
                changes: changes.clone(),
                ranges: Vec::new(),
            };
            let held = HeldStatement {
                signer: NodeKey([0; 32]),
                term: 0,
                entry,
                statement: Arc::new(statement),
                is_due: false,
                is_inactive: false,
            };
            stated.entry(*member).or_default().insert(by, held);
        }
    }

    stated
}
