//! Changes without effect: which, whose and why, durably and for everyone who asks.
//!
//! Most are a matter of their bytes and of what they rest on, and then every node finds the same. The others are faults
//! of this program, which a change brought to light; they are held back and brought again by the next version, so that
//! nodes agree again once no version with the fault is left.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use vatra_model::{LogId, MemberCode, NodeKey, Seq, WallMs, codec};
use vatra_record::{QuarantineReason, RejectReason};
use vatra_store::{ReadError, Snapshot};

use crate::Result;
use crate::origins::Origins;
use crate::pending::ChangeLocation;

/// Changes of which the place is kept; past it they are only counted.
const ROWS_MAX: usize = 10_000;
/// The newest ones, which are at hand for whoever asks.
const NEWEST_MAX: usize = 256;
/// Entries of one origin that crashed this program, after which its further ones are not tried any more.
const ORIGIN_CRASHES_MAX: u32 = 3;
/// What the keys of the rows begin with.
const PREFIX: &[u8] = b"quarantine/";
/// Stands for all changes of an entry.
pub const WHOLE_ENTRY: u16 = u16::MAX;
/// This version, by which a later one knows what to try again.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Why a change has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Its bytes are no change.
    Malformed,
    /// It stands in a sealed log and does not open to a change.
    Unreadable,
    /// Its log is not sealed as its entry 0 says; nothing in that log has an effect.
    SealingMismatch,
    /// Its author may not make it.
    Rejected(RejectReason),
    /// The record does not take it.
    Quarantined(QuarantineReason),
    /// It makes this version panic.
    Panicked,
    /// It crashed this version twice.
    Crashed,
    /// Other entries of its origin crashed this version.
    OriginBlocked,
}

impl Reason {
    /// All of them.
    pub const ALL: [Reason; 16] = [
        Reason::Unreadable,
        Reason::SealingMismatch,
        Reason::Rejected(RejectReason::OtherAudience),
        Reason::Malformed,
        Reason::Panicked,
        Reason::Crashed,
        Reason::OriginBlocked,
        Reason::Rejected(RejectReason::NotRecordChange),
        Reason::Rejected(RejectReason::OtherRecord),
        Reason::Rejected(RejectReason::NotWriter),
        Reason::Rejected(RejectReason::NotOwnResponse),
        Reason::Rejected(RejectReason::NoSuchSection),
        Reason::Rejected(RejectReason::NoAlert),
        Reason::Rejected(RejectReason::TooMany),
        Reason::Quarantined(QuarantineReason::SectionFull),
        Reason::Quarantined(QuarantineReason::Underivable),
    ];

    /// One word for it, of a fixed set.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Malformed => "malformed",
            Reason::Unreadable => "unreadable",
            Reason::SealingMismatch => "sealed_otherwise",
            Reason::Rejected(RejectReason::OtherAudience) => "other_audience",
            Reason::Panicked => "panicked",
            Reason::Crashed => "crashed",
            Reason::OriginBlocked => "origin_held",
            Reason::Rejected(RejectReason::NotRecordChange) => "no_record_change",
            Reason::Rejected(RejectReason::OtherRecord) => "other_record",
            Reason::Rejected(RejectReason::NotWriter) => "not_writer",
            Reason::Rejected(RejectReason::NotOwnResponse) => "not_own_response",
            Reason::Rejected(RejectReason::NoSuchSection) => "no_such_section",
            Reason::Rejected(RejectReason::NoAlert) => "no_alert",
            Reason::Rejected(RejectReason::TooMany) => "too_many",
            Reason::Quarantined(QuarantineReason::SectionFull) => "section_full",
            Reason::Quarantined(QuarantineReason::Underivable) => "underivable",
        }
    }

    /// Whether it is a fault of this version, so that another may take the change.
    pub fn is_bug(self) -> bool {
        matches!(self, Reason::Panicked | Reason::Crashed | Reason::OriginBlocked)
    }
}

/// A change without effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantinedChange {
    /// The log of its entry.
    pub log: LogId,
    /// The entry's place in the log.
    pub seq: Seq,
    /// The change's place in the entry, or [`WHOLE_ENTRY`].
    pub index: u16,
    /// Whose node signed it.
    pub member: MemberCode,
    /// The node that signed it.
    pub node: NodeKey,
    /// Why.
    pub reason: Reason,
    /// When this node found out.
    pub at: WallMs,
}

/// A row as the store keeps it; its key tells the place.
#[derive(bincode::Encode, bincode::Decode)]
struct Row {
    reason: String,
    at: WallMs,
    version: String,
}

/// All that this node knows of changes without effect.
#[derive(Default)]
pub struct Quarantine(Mutex<QuarantineState>);

#[derive(Default)]
struct QuarantineState {
    by_member: BTreeMap<MemberCode, u64>,
    newest: VecDeque<QuarantinedChange>,
    rows: usize,
    /// The second in which the log was told last.
    last_logged_second: Option<u64>,
    crashes: BTreeMap<NodeKey, u32>,
    /// What another version held back.
    retries: Vec<ChangeLocation>,
}

impl Quarantine {
    /// As the store has it.
    pub fn load(snapshot: &Snapshot, origins: &Origins) -> Result<Quarantine, ReadError> {
        let mut state = QuarantineState::default();
        let mut after: Option<Vec<u8>> = None;
        loop {
            let page = snapshot.index_with_prefix(PREFIX, after.as_deref(), vatra_store::PAGE_ROWS_MAX)?;
            for (key, value) in &page.rows {
                state.load(key, value, origins);
            }
            match page.last {
                Some(last) if page.has_more => after = Some(last),
                _ => break,
            }
        }
        state.newest.make_contiguous().sort_by_key(|change| std::cmp::Reverse(change.at));
        state.newest.truncate(NEWEST_MAX);
        Ok(Quarantine(Mutex::new(state)))
    }

    /// The row of a change, unless there are too many already.
    pub fn row(&self, change: &QuarantinedChange) -> Option<(Vec<u8>, Vec<u8>)> {
        // What is to be tried again must not be forgotten.
        if self.lock().rows >= ROWS_MAX && !change.reason.is_bug() {
            return None;
        }
        let row = Row { reason: change.reason.name().to_owned(), at: change.at, version: VERSION.to_owned() };
        Some((key(change.log, change.seq, change.index), codec::encode(&row)))
    }

    /// These changes have no effect, durably. The log says so once a second at most.
    pub fn add(&self, changes: &[QuarantinedChange]) {
        let mut state = self.lock();
        for change in changes {
            state.insert(change.clone());
        }
        if let Some(first) = changes.first()
            && state.last_logged_second.replace(first.at.0 / 1_000) != Some(first.at.0 / 1_000)
        {
            let (log, seq, index, reason) = (first.log, first.seq.0, first.index, first.reason.name());
            tracing::warn!(member = %first.member, %log, seq, index, reason, count = changes.len(),
                "changes quarantined");
        }
    }

    /// Whether entries of this node are not tried any more.
    pub fn is_origin_blocked(&self, node: &NodeKey) -> bool {
        self.lock().crashes.get(node).is_some_and(|crashes| *crashes >= ORIGIN_CRASHES_MAX)
    }

    /// What another version held back, once.
    pub fn take_retries(&self) -> Vec<ChangeLocation> {
        std::mem::take(&mut self.lock().retries)
    }

    /// How many changes of each member have no effect; of an entry that is held back as a whole, one is counted.
    pub fn by_member(&self) -> BTreeMap<MemberCode, u64> {
        self.lock().by_member.clone()
    }

    /// The newest changes without effect, newest first.
    pub fn newest(&self) -> Vec<QuarantinedChange> {
        self.lock().newest.iter().take(NEWEST_MAX).cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, QuarantineState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QuarantineState {
    fn load(&mut self, key: &[u8], value: &[u8], origins: &Origins) {
        let Some((log, seq, index)) = parse(key) else { return };
        let Ok(row) = codec::decode::<Row>(value, "a quarantined change") else { return };
        let known = Reason::ALL.into_iter().find(|reason| reason.name() == row.reason);
        let (Some(reason), Some(origin)) = (known, origins.get(&log)) else { return };
        if reason.is_bug() && row.version != VERSION {
            self.retries.push(ChangeLocation { log, seq, index });
            return;
        }
        let (member, node) = (origin.member, origin.node);
        self.insert(QuarantinedChange { log, seq, index, member, node, reason, at: row.at });
        // Rows come in the order of their logs; the newest are found when all are there.
        if self.newest.len() >= 2 * NEWEST_MAX {
            self.newest.make_contiguous().sort_by_key(|change| std::cmp::Reverse(change.at));
            self.newest.truncate(NEWEST_MAX);
        }
    }

    fn insert(&mut self, change: QuarantinedChange) {
        *self.by_member.entry(change.member).or_default() += 1;
        self.rows += 1;
        if change.reason == Reason::Crashed {
            *self.crashes.entry(change.node).or_default() += 1;
        }
        self.newest.push_front(change);
        self.newest.truncate(2 * NEWEST_MAX);
    }
}

/// The key of the row of a change.
pub fn key(log: LogId, seq: Seq, index: u16) -> Vec<u8> {
    [PREFIX, &log.0, &seq.0.to_be_bytes(), &index.to_be_bytes()].concat()
}

fn parse(key: &[u8]) -> Option<(LogId, Seq, u16)> {
    let (log, rest) = key.strip_prefix(PREFIX)?.split_first_chunk()?;
    let (seq, rest) = rest.split_first_chunk()?;
    Some((LogId(*log), Seq(u64::from_be_bytes(*seq)), u16::from_be_bytes(rest.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_names_are_unique() {
        let names: std::collections::BTreeSet<_> = Reason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(names.len(), Reason::ALL.len());
    }

    #[test]
    fn key_round_trips_location() {
        let key = key(LogId([1; 16]), Seq(300), WHOLE_ENTRY);
        assert_eq!(parse(&key), Some((LogId([1; 16]), Seq(300), WHOLE_ENTRY)));
        assert_eq!(parse(&key[..key.len() - 1]), None);
    }
}
