//! Durable record of suppressed changes, which are stored and relayed but have no effect.
//!
//! Most reasons depend only on a change's bytes and its dependencies, so every node reaches the same verdict. The
//! others are bugs in this version that a change triggered. Those changes are retried by the next version, so nodes
//! converge again once no affected version is running.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::{Mutex, MutexGuard};
use vatra_protocol::{LogId, MemberCode, NodeKey, Seq, WallMs, codec};
use vatra_record::{RejectReason, SuppressionReason};
use vatra_store::{ReadError, Snapshot};

use crate::Result;
use crate::entry_codec::unpack_header;
use crate::index_pages::index_pages;
use crate::origins::Origins;
use crate::pending::ChangeLocation;

/// Maximum number of suppression rows. Further changes are only counted, unless they triggered a bug.
const ROWS_MAX: usize = 10_000;
/// Number of recent changes that are kept in memory for queries.
const NEWEST_MAX: usize = 256;
/// Number of poison entries from one origin after which its further entries are not applied.
const ORIGIN_CRASHES_MAX: u32 = 3;
/// Key prefix of suppression rows. It is part of the store format, and unrelated to a site's quarantine.
const PREFIX: &[u8] = b"quarantine/";
/// The change index that denotes all changes of an entry.
pub const WHOLE_ENTRY: u16 = u16::MAX;
/// The version stored in each row, so that a different version knows which changes to retry.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The reason a change is suppressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The bytes do not decode to a change.
    Malformed,
    /// The change is sealed and does not decrypt to a valid change.
    Unreadable,
    /// A key announcement is inconsistent. No change that is sealed with its key has an effect.
    SealingMismatch,
    /// The author is not allowed to make the change.
    Rejected(RejectReason),
    /// The record cannot accept the change.
    Suppressed(SuppressionReason),
    /// The change makes this version panic.
    Panicked,
    /// The entry crashed this version twice.
    Crashed,
    /// Other entries from the same origin crashed this version.
    OriginBlocked,
}

impl Reason {
    /// All reasons.
    pub const ALL: [Reason; 15] = [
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
        Reason::Suppressed(SuppressionReason::SectionFull),
    ];

    /// Returns the stable name of the reason, as used in metrics and in stored rows.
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
            Reason::Suppressed(SuppressionReason::SectionFull) => "section_full",
        }
    }

    /// Returns whether the reason is a bug in this version, so that another version may apply the change.
    pub fn is_bug(self) -> bool {
        matches!(
            self,
            Reason::Panicked | Reason::Crashed | Reason::OriginBlocked
        )
    }
}

/// A change that has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuppressedChange {
    /// The log that contains the entry.
    pub log: LogId,
    /// The entry's sequence number.
    pub seq: Seq,
    /// The index of the change in the entry, or [`WHOLE_ENTRY`].
    pub index: u16,
    /// The member whose node signed the entry.
    pub member: MemberCode,
    /// The node that signed the entry.
    pub node: NodeKey,
    /// The reason the change is suppressed.
    pub reason: Reason,
    /// The local time at which the change was suppressed.
    pub at: WallMs,
}

/// The value of a suppression row. The key holds the change's location.
#[derive(bincode::Encode, bincode::Decode)]
struct Row {
    reason: String,
    at: WallMs,
    version: String,
}

/// This node's suppressed changes. Can be shared between threads.
#[derive(Default)]
pub struct Suppressions(Mutex<SuppressionState>);

#[derive(Default)]
struct SuppressionState {
    by_member: BTreeMap<MemberCode, u64>,
    newest: VecDeque<SuppressedChange>,
    rows: usize,
    /// The Unix second of the last warning, used to rate-limit logging.
    last_logged_second: Option<u64>,
    crashes: BTreeMap<NodeKey, u32>,
    /// Changes that another version suppressed because of a bug.
    retries: Vec<ChangeLocation>,
}

impl Suppressions {
    /// Loads the suppressed changes from the store.
    pub fn load(snapshot: &Snapshot, origins: &Origins) -> Result<Suppressions, ReadError> {
        let mut state = SuppressionState::default();
        for page in index_pages(snapshot, PREFIX) {
            for (key, value) in &page?.rows {
                state.load(key, value, snapshot, origins);
            }
        }

        state
            .newest
            .make_contiguous()
            .sort_by_key(|change| std::cmp::Reverse(change.at));
        state.newest.truncate(NEWEST_MAX);
        Ok(Suppressions(Mutex::new(state)))
    }

    /// Returns the index key and value for `change`, or `None` if the row limit is reached.
    pub fn row(&self, change: &SuppressedChange) -> Option<(Vec<u8>, Vec<u8>)> {
        // Changes that must be retried are always persisted, regardless of the limit.
        if self.lock().rows >= ROWS_MAX && !change.reason.is_bug() {
            return None;
        }

        let row = Row {
            reason: change.reason.name().to_owned(),
            at: change.at,
            version: VERSION.to_owned(),
        };
        Some((
            key(change.log, change.seq, change.index),
            codec::encode(&row),
        ))
    }

    /// Records changes whose suppression is durable. Logs a warning at most once per second.
    pub fn add(&self, changes: &[SuppressedChange]) {
        let mut state = self.lock();
        for change in changes {
            state.insert(change.clone());
        }

        let Some(first) = changes.first() else {
            return;
        };
        let second = first.at.0 / 1_000;
        if state.last_logged_second == Some(second) {
            return;
        }
        state.last_logged_second = Some(second);

        let log = first.log;
        let seq = first.seq.0;
        let index = first.index;
        let reason = first.reason.name();
        tracing::warn!(member = %first.member, %log, seq, index, reason, count = changes.len(),
            "changes suppressed");
    }

    /// Returns whether entries from `node` are no longer applied because too many of them crashed the process.
    pub fn is_origin_blocked(&self, node: &NodeKey) -> bool {
        self.lock()
            .crashes
            .get(node)
            .is_some_and(|crashes| *crashes >= ORIGIN_CRASHES_MAX)
    }

    /// Takes the changes that another version suppressed because of a bug. A second call returns none.
    pub fn take_retries(&self) -> Vec<ChangeLocation> {
        std::mem::take(&mut self.lock().retries)
    }

    /// Returns the number of suppressed changes per member. A wholly suppressed entry counts as one.
    pub fn by_member(&self) -> BTreeMap<MemberCode, u64> {
        self.lock().by_member.clone()
    }

    /// Returns the most recently suppressed changes (at most 256), newest first.
    pub fn newest(&self) -> Vec<SuppressedChange> {
        self.lock()
            .newest
            .iter()
            .take(NEWEST_MAX)
            .cloned()
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, SuppressionState> {
        self.0.lock()
    }
}

impl SuppressionState {
    fn load(&mut self, key: &[u8], value: &[u8], snapshot: &Snapshot, origins: &Origins) {
        let Some((log, seq, index)) = parse(key) else {
            return;
        };
        let Ok(row) = codec::decode::<Row>(value, "a suppressed change") else {
            return;
        };

        let known = Reason::ALL
            .into_iter()
            .find(|reason| reason.name() == row.reason);

        // A stray is stored under an ID of its own, so only its header names the log.
        let of_stray = || origins.get(&unpack_header(&snapshot.entry(log, seq).ok()??).ok()?.0.log);
        let (Some(reason), Some(origin)) = (known, origins.get(&log).or_else(of_stray)) else {
            return;
        };
        if reason.is_bug() && row.version != VERSION {
            self.retries.push(ChangeLocation { log, seq, index });
            return;
        }

        let member = origin.member;
        let node = origin.node;
        self.insert(SuppressedChange {
            log,
            seq,
            index,
            member,
            node,
            reason,
            at: row.at,
        });

        // Rows are ordered by log, not by time. Sort before truncating, so that the newest are kept.
        if self.newest.len() >= 2 * NEWEST_MAX {
            self.newest
                .make_contiguous()
                .sort_by_key(|change| std::cmp::Reverse(change.at));
            self.newest.truncate(NEWEST_MAX);
        }
    }

    fn insert(&mut self, change: SuppressedChange) {
        *self.by_member.entry(change.member).or_default() += 1;
        self.rows += 1;
        if change.reason == Reason::Crashed {
            *self.crashes.entry(change.node).or_default() += 1;
        }
        self.newest.push_front(change);
        self.newest.truncate(2 * NEWEST_MAX);
    }
}

/// Returns the index key of a suppressed change.
pub fn key(log: LogId, seq: Seq, index: u16) -> Vec<u8> {
    [PREFIX, &log.0, &seq.0.to_be_bytes(), &index.to_be_bytes()].concat()
}

fn parse(key: &[u8]) -> Option<(LogId, Seq, u16)> {
    let (log, rest) = key.strip_prefix(PREFIX)?.split_first_chunk()?;
    let (seq, rest) = rest.split_first_chunk()?;
    Some((
        LogId(*log),
        Seq(u64::from_be_bytes(*seq)),
        u16::from_be_bytes(rest.try_into().ok()?),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_names_are_unique() {
        let names: std::collections::BTreeSet<_> =
            Reason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(names.len(), Reason::ALL.len());
    }

    #[test]
    fn key_round_trips_location() {
        let key = key(LogId([1; 16]), Seq(300), WHOLE_ENTRY);
        assert_eq!(parse(&key), Some((LogId([1; 16]), Seq(300), WHOLE_ENTRY)));
        assert_eq!(parse(&key[..key.len() - 1]), None);
    }
}
