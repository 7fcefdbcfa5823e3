//! State of a forked log: a trunk that ends at the fork point, and a bounded set of strays that peers compare by hash.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use vatra_protocol::charter::LogEnd;
use vatra_protocol::fork::fork_head;
use vatra_protocol::limits::{STORED_STRAYS_MAX, STRAYS_MAX};
use vatra_protocol::{CheckedEntry, EntryHash, ForkProof, LogId, Seq};

use super::chain::Chain;
use super::{AheadRow, InsertOutcome};
use crate::branches::{self, LocalPins};
use crate::input::Reject;

/// Maximum number of entries buffered while the store is scanned for the strays of a new fork.
const WAITING_MAX: usize = 64;

/// The sequence number and hash of a stray.
pub(crate) type StrayId = (u64, EntryHash);

/// A fork with a verified proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedFork {
    /// The forked log.
    pub log: LogId,
    /// The fork point: the first sequence number that is not part of the trunk.
    pub seq: u64,
    /// The proof of equivocation, which any node can verify.
    pub proof: ForkProof,
}

#[derive(Clone, Copy, Debug)]
struct Stray {
    prev: EntryHash,
    is_durable: bool,
}

/// The fork state of one log.
#[derive(Clone, Debug)]
pub(crate) struct Fork {
    /// The fork point: the first sequence number that is not part of the trunk.
    pub(crate) seq: u64,
    pub(crate) proof: ForkProof,
    /// Entries at or after the fork point, by sequence number and hash.
    strays: BTreeMap<StrayId, Stray>,
    /// The strays that the chain excludes. They are neither compared nor served, but return if the cutoff changes.
    void: BTreeSet<StrayId>,
    /// The hash chain below the cutoff, if the log has ended.
    pub(super) chain: Option<Chain>,
    /// The local pins that were last stored or staged.
    saved_pins: Option<LocalPins>,
    /// Whether the chain or its verdicts have changed since `saved_pins` was computed.
    pub(super) is_judged_again: bool,
    /// Whether the proof is durable.
    pub(crate) is_saved: bool,
    /// Whether the store has been scanned for entries at or after the fork point that predate the proof.
    pub(crate) is_scanned: bool,
    /// The lowest sequence number that earlier scans covered. After a lower fork, only the entries below it need
    /// scanning.
    scanned_from: u64,
    /// Entries that arrived before the scan finished.
    waiting: Vec<Arc<CheckedEntry>>,
    /// The cached frontier hash of the trunk and the durable strays.
    head: Option<EntryHash>,
    /// The cached hash of the durable strays alone.
    set: Option<EntryHash>,
}

impl Fork {
    /// Creates the state for a newly proved fork. `before` is the previously known fork at a higher sequence number, if
    /// any.
    pub(crate) fn proved(fork_seq: u64, proof: ForkProof, before: Option<Fork>) -> Fork {
        let earlier = match before {
            Some(before) => before,
            None => Fork {
                scanned_from: u64::MAX,
                ..Fork::restored(fork_seq, proof.clone(), &[])
            },
        };

        Fork {
            seq: fork_seq,
            proof,
            is_saved: false,
            is_scanned: false,
            head: None,
            set: None,
            ..earlier
        }
    }

    /// Creates the state for a fork that was read from the store.
    pub(crate) fn restored(fork_seq: u64, proof: ForkProof, strays: &[AheadRow]) -> Fork {
        Fork {
            seq: fork_seq,
            proof,
            strays: strays.iter().map(durable).collect(),
            void: BTreeSet::new(),
            chain: None,
            saved_pins: None,
            is_judged_again: false,
            is_saved: true,
            is_scanned: true,
            scanned_from: fork_seq,
            waiting: Vec::new(),
            head: None,
            set: None,
        }
    }

    /// Returns this fork with the local pins that were read from the store.
    pub(crate) fn with_saved_pins(self, saved_pins: Option<LocalPins>) -> Fork {
        Fork { saved_pins, ..self }
    }

    /// Adds an entry at or after the fork point as a stray, or buffers it until the scan finishes.
    pub(crate) fn insert(&mut self, entry: &CheckedEntry) -> Result<InsertOutcome, Reject> {
        let stray = (entry.header().seq.0, entry.hash());
        if !self.is_scanned {
            if self.waiting.len() < WAITING_MAX
                && self.waiting.iter().all(|known| known.hash() != stray.1)
            {
                self.waiting.push(Arc::new(entry.clone()));
            }
            return Ok(InsertOutcome::Deferred);
        }

        if self.strays.contains_key(&stray) {
            return Ok(InsertOutcome::Duplicate);
        }

        // Keep only the first strays, so that a malicious origin cannot fill the disk. A full set is no longer
        // reconciled with peers.
        if !self.has_room_for(&stray) {
            return Err(Reject::Full {
                what: "strays of a log",
                limit: STRAYS_MAX,
            });
        }

        self.strays.insert(
            stray,
            Stray {
                prev: entry.header().prev,
                is_durable: false,
            },
        );

        if let Some(chain) = &mut self.chain {
            self.is_judged_again = true;
            if chain.names(&stray) {
                let lowest = chain.follow(stray, |id| self.strays.get(id).map(|it| it.prev));
                self.judge_numbers(lowest..=stray.0);
            }
        }

        Ok(InsertOutcome::Stray)
    }

    /// Returns whether a new `stray` of an ended log must not be stored. `is_complete` is called only if that decides.
    pub(super) fn refuses(&self, stray: &StrayId, is_complete: impl FnOnce() -> bool) -> bool {
        let Some(chain) = &self.chain else {
            return false;
        };
        if chain.excludes(stray) {
            return true;
        }

        !chain.names(stray) && self.has_number(stray.0) && is_complete()
    }

    /// Decides which strays are void under a new `chain`, which is `None` if the log has not ended.
    pub(super) fn judge(&mut self, mut chain: Option<Chain>) {
        if let Some(chain) = &mut chain {
            if let Some(saved) = &self.saved_pins {
                chain.keep(saved);
            }
            chain.follow_all(|id| self.strays.get(id).map(|it| it.prev));
        }

        self.chain = chain;
        self.judge_numbers(0..=u64::MAX);
        self.is_judged_again |= self.local_pins() != self.saved_pins;
    }

    /// Brings the verdicts on the strays with these `numbers` in line with the chain.
    fn judge_numbers(&mut self, numbers: RangeInclusive<u64>) {
        let mut has_changed = false;
        for stray in self.strays.range(ids_of(numbers)).map(|(id, _)| id) {
            has_changed |= match &mut self.chain {
                Some(chain) if chain.excludes(stray) => {
                    chain.note_stored(stray);
                    self.void.insert(*stray)
                }
                _ => self.void.remove(stray),
            };
        }

        if has_changed {
            self.is_judged_again = true;
            self.invalidate_set();
        }
    }

    /// Returns what the chain has decided, or `None` if the cutoff alone says which strays are valid.
    pub(super) fn local_pins(&self) -> Option<LocalPins> {
        let chain = self.chain.as_ref()?;
        let is_undecided = self.first_unpinned().is_some();
        if !is_undecided && !chain.is_contested() {
            return None;
        }

        Some(LocalPins {
            cutoff: chain.cutoff.clone(),
            end: chain.end(),
            is_undecided,
        })
    }

    /// Records that the current local pins are about to be stored. Returns whether they differ from the previous ones.
    pub(super) fn save_pins(&mut self) -> bool {
        let pins = self.local_pins();
        let has_changed = pins != self.saved_pins;

        self.saved_pins = pins;
        self.is_judged_again = false;
        has_changed
    }

    /// Returns the number of headers to scan: the last trunk entry, and the entries from the fork point that no earlier
    /// scan covered.
    ///
    /// The result is at least 3, which distinguishes a scan from a lookup of one header or a pair.
    pub(crate) fn scan_count(&self) -> usize {
        let unknown = self.scanned_from.saturating_sub(self.seq).saturating_add(1);
        usize::try_from(unknown)
            .unwrap_or(usize::MAX)
            .clamp(3, STRAYS_MAX + 1)
    }

    /// Adds the entries found by the scan as strays, and returns the entries that were buffered meanwhile.
    pub(crate) fn finish_scan(&mut self, stored: &[AheadRow]) -> Vec<Arc<CheckedEntry>> {
        let capacity = stored_max(self.chain.is_some()).saturating_sub(self.strays.len());
        self.strays.extend(
            stored
                .iter()
                .filter(|row| row.seq >= self.seq)
                .take(capacity)
                .map(durable),
        );
        self.is_scanned = true;
        self.scanned_from = self.seq;
        self.invalidate_set();
        std::mem::take(&mut self.waiting)
    }

    /// Drops the strays and buffered entries that a revocation invalidates.
    pub(crate) fn end_at(&mut self, end: &LogEnd) {
        self.strays
            .retain(|(seq, hash), _| end.covers(Seq(*seq), *hash));
        self.void.retain(|stray| self.strays.contains_key(stray));
        self.waiting
            .retain(|entry| end.covers(entry.header().seq, entry.hash()));
        self.invalidate_set();
    }

    /// Marks a stray as durable. Returns whether it is valid, and was known and not durable before.
    pub(crate) fn mark_durable(&mut self, id: StrayId) -> bool {
        match self.strays.get_mut(&id) {
            Some(stray) if !stray.is_durable => {
                stray.is_durable = true;
                self.invalidate_set();
                !self.void.contains(&id)
            }
            _ => false,
        }
    }

    /// Drops the buffered entries and the strays that are not durable.
    pub(crate) fn discard_unsaved(&mut self) {
        self.strays.retain(|_, stray| stray.is_durable);
        self.void.retain(|stray| self.strays.contains_key(stray));
        self.waiting.clear();
        self.invalidate_head();
    }

    /// Returns whether a stray is stored or staged, even if it is void.
    pub(crate) fn contains(&self, stray: &StrayId) -> bool {
        self.strays.contains_key(stray)
    }

    /// Returns whether a valid stray has the sequence number `seq`.
    pub(super) fn has_number(&self, seq: u64) -> bool {
        self.valid_strays(seq..=seq).next().is_some()
    }

    fn valid_strays(
        &self,
        numbers: RangeInclusive<u64>,
    ) -> impl Iterator<Item = (&StrayId, &Stray)> {
        let strays = self.strays.range(ids_of(numbers));
        strays.filter(|(id, _)| !self.void.contains(id))
    }

    /// Returns the valid strays that are durable, ordered by sequence number and hash.
    pub(crate) fn durable_strays(&self) -> impl Iterator<Item = &StrayId> {
        self.valid_strays(0..=u64::MAX)
            .filter(|(_, stray)| stray.is_durable)
            .map(|(id, _)| id)
    }

    /// Returns the first sequence number at which an ended log has valid [branches without a pin](branches::unpinned).
    pub(super) fn first_unpinned(&self) -> Option<u64> {
        let cutoff = &self.chain.as_ref()?.cutoff;
        let rows = self.valid_strays(0..=u64::MAX);
        let rows = rows.map(|(&(seq, hash), stray)| AheadRow {
            seq,
            hash,
            prev: stray.prev,
        });
        branches::first_unpinned(self.seq, &Vec::from_iter(rows), cutoff)
    }

    /// Returns a durable stray at the fork point whose `prev` is not `trunk`. Such a stray proves an earlier fork.
    pub(crate) fn unchained_stray(&self, trunk: EntryHash) -> Option<EntryHash> {
        let unchained = self
            .valid_strays(self.seq..=self.seq)
            .find(|(_, stray)| stray.is_durable && stray.prev != trunk);
        unchained.map(|((_, hash), _)| *hash)
    }

    /// Returns whether the limit of strays has been reached, even for those that the chain names.
    pub(crate) fn is_full(&self) -> bool {
        !self.has_room_for_any() && !self.has_room_for_named()
    }

    /// Returns whether the limits allow `stray` to be stored.
    pub(super) fn has_room_for(&self, stray: &StrayId) -> bool {
        let is_named = self.chain.as_ref().is_some_and(|chain| chain.names(stray));
        self.has_room_for_any() || (is_named && self.has_room_for_named())
    }

    fn has_room_for_any(&self) -> bool {
        // The last part of the capacity is reserved for the strays that the chain names.
        self.stray_count() < STRAYS_MAX && self.strays.len() < STORED_STRAYS_MAX - STRAYS_MAX
    }

    /// Returns whether the genuine strays fit, however many others a retired key has signed.
    fn has_room_for_named(&self) -> bool {
        let Some(chain) = &self.chain else {
            return false;
        };

        let is_short = chain.cutoff.count_from(Seq(self.seq)) < STRAYS_MAX as u64;
        is_short && self.strays.len() < STORED_STRAYS_MAX
    }

    /// Returns whether a stray is valid and durable.
    pub(crate) fn contains_durable(&self, stray: &StrayId) -> bool {
        let is_durable = self.strays.get(stray).is_some_and(|stray| stray.is_durable);
        is_durable && !self.void.contains(stray)
    }

    /// Returns the entries buffered until the scan finishes.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.waiting.iter()
    }

    /// Returns the number of valid strays.
    pub(crate) fn stray_count(&self) -> usize {
        self.strays.len() - self.void.len()
    }

    /// Recomputes any invalidated hashes. `trunk` is the hash of the last contiguous trunk entry.
    pub(crate) fn update_head(&mut self, log: LogId, trunk: EntryHash) {
        if self.head.is_none() {
            self.head = Some(fork_head(log, self.seq, trunk, self.durable_strays()));
        }
        if self.set.is_none() {
            self.set = Some(fork_head(
                log,
                self.seq,
                EntryHash::ZERO,
                self.durable_strays(),
            ));
        }
    }

    /// Invalidates the cached frontier hash.
    pub(crate) fn invalidate_head(&mut self) {
        self.head = None;
    }

    fn invalidate_set(&mut self) {
        self.head = None;
        self.set = None;
    }

    /// Returns the hash to advertise in frontiers, or `None` until the proof is durable and the scan has finished.
    pub(crate) fn head(&self) -> Option<EntryHash> {
        self.head.filter(|_| self.is_saved && self.is_scanned)
    }

    /// Returns the hash of the strays alone, which peers can compare however much of the trunk they have.
    pub(crate) fn set(&self) -> Option<EntryHash> {
        self.set.filter(|_| self.is_saved && self.is_scanned)
    }
}

/// Returns the maximum number of stored strays that a log keeps in memory.
pub(crate) fn stored_max(has_ended: bool) -> usize {
    if has_ended {
        STORED_STRAYS_MAX
    } else {
        STRAYS_MAX
    }
}

/// Returns the range of all strays with these sequence `numbers`.
fn ids_of(numbers: RangeInclusive<u64>) -> RangeInclusive<StrayId> {
    (*numbers.start(), EntryHash::ZERO)..=(*numbers.end(), EntryHash([0xff; 32]))
}

fn durable(row: &AheadRow) -> (StrayId, Stray) {
    (
        (row.seq, row.hash),
        Stray {
            prev: row.prev,
            is_durable: true,
        },
    )
}

#[cfg(test)]
mod tests {
    use vatra_protocol::wire::LogDescriptor;
    use vatra_protocol::{Class, Entry, EntryDraft, Hlc, Incarnation, Realm, Secret, SignedHeader};

    use super::*;

    fn entry(seq: u64) -> CheckedEntry {
        let draft = EntryDraft {
            realm: Realm::OPS,
            log: LogId([7; 16]),
            seq: Seq(seq),
            prev: EntryHash([1; 32]),
            hlc: Hlc(1),
            class: Class::Routine,
            key: None,
        };

        Entry::sign(
            &draft,
            vec![b"a stray".to_vec()],
            &Secret::from_seed(&[5; 32]),
        )
        .expect("entry is within limits")
    }

    #[test]
    fn stray_limit_applies_at_any_sequence_number() {
        let signed = SignedHeader::of(entry(5).entry());
        let incarnation = Incarnation(1);
        let log = LogDescriptor {
            certificate: [].into(),
            incarnation,
        };

        let stray_row = |number: usize| {
            let mut hash = EntryHash([9; 32]);
            hash.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
            AheadRow {
                seq: 100,
                hash,
                prev: EntryHash([1; 32]),
            }
        };
        let mut rows: Vec<AheadRow> = (1..STRAYS_MAX).map(stray_row).collect();
        let proof = ForkProof::new(log, signed, signed);
        let mut fork = Fork::restored(5, proof, &rows);
        assert_eq!(fork.insert(&entry(6)), Ok(InsertOutcome::Stray));
        assert_eq!(fork.insert(&entry(6)), Ok(InsertOutcome::Duplicate));

        for lower_or_higher in [5, 200] {
            assert!(matches!(
                fork.insert(&entry(lower_or_higher)),
                Err(Reject::Full { .. })
            ));
        }

        rows.truncate(3);
        let fork = Fork::restored(5, fork.proof, &rows);
        assert_eq!(
            fork.unchained_stray(EntryHash([1; 32])),
            None,
            "only strays at the fork point are checked against the trunk"
        );
    }

    /// An origin that forks its log at ever lower points must not cause a full rescan each time.
    #[test]
    fn lower_fork_scans_only_unscanned_entries() {
        let signed = SignedHeader::of(entry(5).entry());
        let incarnation = Incarnation(1);
        let log = LogDescriptor {
            certificate: [].into(),
            incarnation,
        };
        let proof = ForkProof::new(log, signed, signed);
        let mut fork = Fork::proved(15, proof.clone(), None);
        assert_eq!(fork.scan_count(), STRAYS_MAX + 1);

        let row = |seq: u64| AheadRow {
            seq,
            hash: EntryHash([seq as u8; 32]),
            prev: EntryHash([9; 32]),
        };
        fork.finish_scan(&[14, 15, 16].map(row));
        let lower = Fork::proved(12, proof.clone(), Some(fork.clone()));
        assert_eq!(lower.scan_count(), 4, "entries 11 to 14");

        let lowest = Fork::proved(5, proof.clone(), Some(lower.clone()));
        assert_eq!(
            lowest.scan_count(),
            11,
            "the intermediate fork was never scanned"
        );

        let mut scanned = lower;
        scanned.finish_scan(&[11, 12, 13, 14].map(row));
        assert_eq!(
            scanned
                .durable_strays()
                .map(|(seq, _)| *seq)
                .collect::<Vec<_>>(),
            [12, 13, 14, 15, 16]
        );
        assert_eq!(
            Fork::proved(11, proof.clone(), Some(scanned)).scan_count(),
            3,
            "a count of 2 is reserved for pair lookups"
        );
        assert_eq!(Fork::restored(7, proof.clone(), &[]).scan_count(), 3);
    }
}
