//! What a log is after a fork: a trunk that ends at the fork place, and strays, a bounded set compared by hash.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_model::charter::LogEnd;
use vatra_model::fork::fork_head;
use vatra_model::limits::STRAYS_MAX;
use vatra_model::{CheckedEntry, EntryHash, ForkProof, LogId, Seq};

use super::{AheadRow, InsertOutcome};
use crate::input::Reject;

/// Entries kept until it is known what the store holds of a log that has just forked.
const WAITING_MAX: usize = 64;

/// A fork whose proof was checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedFork {
    /// The log.
    pub log: LogId,
    /// Where it ends.
    pub seq: u64,
    /// What anybody can check.
    pub proof: ForkProof,
}

#[derive(Clone, Copy, Debug)]
struct Stray {
    prev: EntryHash,
    is_durable: bool,
}

/// The fork of one log.
#[derive(Clone, Debug)]
pub(crate) struct Fork {
    /// First place that is no longer of the trunk.
    pub(crate) seq: u64,
    pub(crate) proof: ForkProof,
    /// Entries at and past it, by place and hash.
    strays: BTreeMap<(u64, EntryHash), Stray>,
    /// The proof is on disk.
    pub(crate) is_saved: bool,
    /// It is known which entries past the place the store had before it knew of the fork.
    pub(crate) is_scanned: bool,
    /// From here on it is: a lower place need only be looked for up to there.
    scanned_from: u64,
    /// Came before that was known.
    waiting: Vec<Arc<CheckedEntry>>,
    /// The head in frontiers, and the hash of the strays alone, made anew when trunk or durable strays change.
    head: Option<EntryHash>,
    set: Option<EntryHash>,
}

impl Fork {
    /// A fork that has just been proved. `before` is the one known so far, at a higher place.
    pub(crate) fn proved(fork_seq: u64, proof: ForkProof, before: Option<Fork>) -> Fork {
        let scanned_from = before.as_ref().map_or(u64::MAX, |before| before.scanned_from);
        let (strays, waiting) = before.map(|before| (before.strays, before.waiting)).unwrap_or_default();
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

    /// A fork as found on disk.
    pub(crate) fn restored(fork_seq: u64, proof: ForkProof, strays: &[AheadRow]) -> Fork {
        let strays = strays.iter().take(STRAYS_MAX).map(durable).collect();
        let (waiting, head, set) = (Vec::new(), None, None);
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

    /// Takes an entry at or past the place.
    pub(crate) fn insert(&mut self, entry: &CheckedEntry) -> Result<InsertOutcome, Reject> {
        let stray = (entry.header().seq.0, entry.hash());
        if !self.is_scanned {
            if self.waiting.len() < WAITING_MAX && self.waiting.iter().all(|known| known.hash() != stray.1) {
                self.waiting.push(Arc::new(entry.clone()));
            }
            return Ok(InsertOutcome::Deferred);
        }
        if self.strays.contains_key(&stray) {
            return Ok(InsertOutcome::Duplicate);
        }
        // An origin that writes more than this past its fork has what came first kept: disks are bounded, whatever it
        // signs, and its log is no longer compared.
        if self.is_full() {
            return Err(Reject::Full { what: "strays of a log", limit: STRAYS_MAX });
        }
        self.strays.insert(stray, Stray { prev: entry.header().prev, is_durable: false });
        Ok(InsertOutcome::Stray)
    }

    /// How many headers are to be looked for in the store: the last of the trunk, and all from the place on that were not
    /// looked for before. More than a pair, which other questions ask for.
    pub(crate) fn scan_count(&self) -> usize {
        let unknown = self.scanned_from.saturating_sub(self.seq).saturating_add(1);
        usize::try_from(unknown).unwrap_or(usize::MAX).clamp(3, STRAYS_MAX + 1)
    }

    /// The store holds these entries at and past the place. Gives what waited for that.
    pub(crate) fn finish_scan(&mut self, stored: &[AheadRow]) -> Vec<Arc<CheckedEntry>> {
        let capacity = STRAYS_MAX.saturating_sub(self.strays.len());
        self.strays.extend(stored.iter().filter(|row| row.seq >= self.seq).take(capacity).map(durable));
        self.is_scanned = true;
        self.scanned_from = self.seq;
        self.invalidate_set();
        std::mem::take(&mut self.waiting)
    }

    /// A revocation ends the log: strays past that are no longer of it.
    pub(crate) fn end_at(&mut self, end: &LogEnd) {
        self.strays.retain(|(seq, hash), _| end.covers(Seq(*seq), *hash));
        self.waiting.retain(|entry| end.covers(entry.header().seq, entry.hash()));
        self.invalidate_set();
    }

    /// A stray is on disk; `true` if it was not before.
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

    /// Forgets strays that are not on disk.
    pub(crate) fn discard_unsaved(&mut self) {
        self.strays.retain(|_, stray| stray.is_durable);
        self.waiting.clear();
        self.invalidate_head();
    }

    pub(crate) fn contains(&self, stray: &(u64, EntryHash)) -> bool {
        self.strays.contains_key(stray)
    }

    /// Strays on disk, in order.
    pub(crate) fn durable_strays(&self) -> impl Iterator<Item = &(u64, EntryHash)> {
        self.strays.iter().filter(|(_, stray)| stray.is_durable).map(|(id, _)| id)
    }

    /// A stray at the fork place that does not follow the last entry of the trunk: the log parts before the place.
    pub(crate) fn unchained_stray(&self, trunk: EntryHash) -> Option<EntryHash> {
        let first = (self.seq, EntryHash::ZERO)..(self.seq.saturating_add(1), EntryHash::ZERO);
        let unchained = self.strays.range(first).find(|(_, stray)| stray.is_durable && stray.prev != trunk);
        unchained.map(|((_, hash), _)| *hash)
    }

    /// Whether no more strays are taken.
    pub(crate) fn is_full(&self) -> bool {
        self.strays.len() >= STRAYS_MAX
    }

    /// Whether a stray is on disk.
    pub(crate) fn contains_durable(&self, stray: &(u64, EntryHash)) -> bool {
        self.strays.get(stray).is_some_and(|stray| stray.is_durable)
    }

    /// Entries that came before it was known what the store holds.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.waiting.iter()
    }

    pub(crate) fn stray_count(&self) -> usize {
        self.strays.len()
    }

    /// Makes the head known for what there is of the trunk.
    pub(crate) fn update_head(&mut self, log: LogId, trunk: EntryHash) {
        if self.head.is_none() {
            self.head = Some(fork_head(log, self.seq, trunk, self.durable_strays()));
        }
        if self.set.is_none() {
            self.set = Some(fork_head(log, self.seq, EntryHash::ZERO, self.durable_strays()));
        }
    }

    /// The trunk has grown.
    pub(crate) fn invalidate_head(&mut self) {
        self.head = None;
    }

    fn invalidate_set(&mut self) {
        (self.head, self.set) = (None, None);
    }

    /// The head in frontiers, unless something of it is not known yet.
    pub(crate) fn head(&self) -> Option<EntryHash> {
        self.head.filter(|_| self.is_saved && self.is_scanned)
    }

    /// The hash of the strays alone: what peers compare, however much of the trunk they have.
    pub(crate) fn set(&self) -> Option<EntryHash> {
        self.set.filter(|_| self.is_saved && self.is_scanned)
    }
}

fn durable(row: &AheadRow) -> ((u64, EntryHash), Stray) {
    ((row.seq, row.hash), Stray { prev: row.prev, is_durable: true })
}

#[cfg(test)]
mod tests {
    use vatra_model::wire::LogDescriptor;
    use vatra_model::{AudienceId, Class, Entry, EntryDraft, Hlc, Incarnation, Realm, Secret, SignedHeader};

    use super::*;

    fn entry(seq: u64) -> CheckedEntry {
        let draft = EntryDraft {
            realm: Realm::OPS,
            log: LogId([7; 16]),
            seq: Seq(seq),
            prev: EntryHash([1; 32]),
            hlc: Hlc(1),
            class: Class::Routine,
            expires_hours: 0,
        };
        Entry::sign(&draft, vec![b"a stray".to_vec()], &Secret::from_seed(&[5; 32])).expect("entry is within limits")
    }

    #[test]
    fn stray_limit_applies_at_any_sequence_number() {
        let signed = SignedHeader::of(entry(5).entry());
        let (incarnation, audience, realm) = (Incarnation(1), AudienceId::FEDERATION, Realm::OPS);
        let log = LogDescriptor { certificate: [].into(), incarnation, audience, realm };
        let stray_row = |number: usize| {
            let mut hash = EntryHash([9; 32]);
            hash.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
            AheadRow { seq: 100, hash, prev: EntryHash([1; 32]) }
        };
        let mut rows: Vec<AheadRow> = (1..STRAYS_MAX).map(stray_row).collect();
        let proof = ForkProof::new(log, signed, signed);
        let mut fork = Fork::restored(5, proof, &rows);
        assert_eq!(fork.insert(&entry(6)), Ok(InsertOutcome::Stray));
        assert_eq!(fork.insert(&entry(6)), Ok(InsertOutcome::Duplicate));
        for lower_or_higher in [5, 200] {
            assert!(matches!(fork.insert(&entry(lower_or_higher)), Err(Reject::Full { .. })));
        }
        rows.truncate(3);
        let fork = Fork::restored(5, fork.proof, &rows);
        assert_eq!(
            fork.unchained_stray(EntryHash([1; 32])),
            None,
            "only strays at the fork point are checked against the trunk"
        );
    }

    /// Who forks its log at ever lower places makes nobody look at all that lies past them each time.
    #[test]
    fn lower_fork_scans_only_unscanned_entries() {
        let signed = SignedHeader::of(entry(5).entry());
        let (incarnation, audience, realm) = (Incarnation(1), AudienceId::FEDERATION, Realm::OPS);
        let log = LogDescriptor { certificate: [].into(), incarnation, audience, realm };
        let proof = ForkProof::new(log, signed, signed);
        let mut fork = Fork::proved(15, proof.clone(), None);
        assert_eq!(fork.scan_count(), STRAYS_MAX + 1);
        let row = |seq: u64| AheadRow { seq, hash: EntryHash([seq as u8; 32]), prev: EntryHash([9; 32]) };
        fork.finish_scan(&[14, 15, 16].map(row));
        let lower = Fork::proved(12, proof.clone(), Some(fork.clone()));
        assert_eq!(lower.scan_count(), 4, "entries 11 to 14");
        let lowest = Fork::proved(5, proof.clone(), Some(lower.clone()));
        assert_eq!(lowest.scan_count(), 11, "the intermediate fork was never scanned");
        let mut scanned = lower;
        scanned.finish_scan(&[11, 12, 13, 14].map(row));
        assert_eq!(scanned.durable_strays().map(|(seq, _)| *seq).collect::<Vec<_>>(), [12, 13, 14, 15, 16]);
        assert_eq!(
            Fork::proved(11, proof.clone(), Some(scanned)).scan_count(),
            3,
            "a count of 2 is reserved for pair lookups"
        );
        assert_eq!(Fork::restored(7, proof.clone(), &[]).scan_count(), 3);
    }
}
