//! State of a forked log: a trunk that ends at the fork point, and a bounded set of strays that peers compare by hash.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_protocol::charter::LogEnd;
use vatra_protocol::fork::fork_head;
use vatra_protocol::limits::STRAYS_MAX;
use vatra_protocol::{CheckedEntry, EntryHash, ForkProof, LogId, Seq};

use super::{AheadRow, InsertOutcome};
use crate::branches;
use crate::input::Reject;

/// Maximum number of entries buffered while the store is scanned for the strays of a new fork.
const WAITING_MAX: usize = 64;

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
    strays: BTreeMap<(u64, EntryHash), Stray>,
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
        let scanned_from = before
            .as_ref()
            .map_or(u64::MAX, |before| before.scanned_from);
        let (strays, waiting) = before
            .map(|before| (before.strays, before.waiting))
            .unwrap_or_default();
        Fork {
            seq: fork_seq,
            proof,
            strays,
            is_saved: false,
            is_scanned: false,
            scanned_from,
            waiting,
            head: None,
            set: None,
        }
    }

    /// Creates the state for a fork that was read from the store.
    pub(crate) fn restored(fork_seq: u64, proof: ForkProof, strays: &[AheadRow]) -> Fork {
        let strays = strays.iter().take(STRAYS_MAX).map(durable).collect();
        let waiting = Vec::new();
        let head = None;
        let set = None;
        Fork {
            seq: fork_seq,
            proof,
            strays,
            is_saved: true,
            is_scanned: true,
            scanned_from: fork_seq,
            waiting,
            head,
            set,
        }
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
        if self.is_full() {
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
        Ok(InsertOutcome::Stray)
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
        let capacity = STRAYS_MAX.saturating_sub(self.strays.len());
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
        self.waiting
            .retain(|entry| end.covers(entry.header().seq, entry.hash()));
        self.invalidate_set();
    }

    /// Marks a stray as durable. Returns whether it was known and not durable before.
    pub(crate) fn mark_durable(&mut self, stray: (u64, EntryHash)) -> bool {
        match self.strays.get_mut(&stray) {
            Some(stray) if !stray.is_durable => {
                stray.is_durable = true;
                self.invalidate_set();
                true
            }
            _ => false,
        }
    }

    /// Drops the buffered entries and the strays that are not durable.
    pub(crate) fn discard_unsaved(&mut self) {
        self.strays.retain(|_, stray| stray.is_durable);
        self.waiting.clear();
        self.invalidate_head();
    }

    pub(crate) fn contains(&self, stray: &(u64, EntryHash)) -> bool {
        self.strays.contains_key(stray)
    }

    /// Returns the durable strays, ordered by sequence number and hash.
    pub(crate) fn durable_strays(&self) -> impl Iterator<Item = &(u64, EntryHash)> {
        self.strays
            .iter()
            .filter(|(_, stray)| stray.is_durable)
            .map(|(id, _)| id)
    }

    /// Returns the first sequence number at which the strays have [branches that `end` does not pin](branches::unpinned).
    pub(crate) fn first_unpinned(&self, end: &LogEnd) -> Option<u64> {
        let rows = self.strays.iter().map(|(&(seq, hash), stray)| AheadRow {
            seq,
            hash,
            prev: stray.prev,
        });
        branches::first_unpinned(self.seq, &Vec::from_iter(rows), end)
    }

    /// Returns a durable stray at the fork point whose `prev` is not `trunk`. Such a stray proves an earlier fork.
    pub(crate) fn unchained_stray(&self, trunk: EntryHash) -> Option<EntryHash> {
        let first = (self.seq, EntryHash::ZERO)..(self.seq.saturating_add(1), EntryHash::ZERO);
        let unchained = self
            .strays
            .range(first)
            .find(|(_, stray)| stray.is_durable && stray.prev != trunk);
        unchained.map(|((_, hash), _)| *hash)
    }

    /// Returns whether the stray limit has been reached.
    pub(crate) fn is_full(&self) -> bool {
        self.strays.len() >= STRAYS_MAX
    }

    /// Returns whether a stray is durable.
    pub(crate) fn contains_durable(&self, stray: &(u64, EntryHash)) -> bool {
        self.strays.get(stray).is_some_and(|stray| stray.is_durable)
    }

    /// Returns the entries buffered until the scan finishes.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.waiting.iter()
    }

    pub(crate) fn stray_count(&self) -> usize {
        self.strays.len()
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

fn durable(row: &AheadRow) -> ((u64, EntryHash), Stray) {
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
