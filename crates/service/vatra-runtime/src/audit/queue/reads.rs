//! Deduplication of reads.
//!
//! A read is logged once per window for each token, address, action and record, while the token has budget left.
//! The token's first read of a record in a day is logged even without budget. A token therefore cannot hide that it
//! saw a record by exhausting its budget first, and its volume is still bounded by the number of stored records.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use hashbrown::{HashMap, HashSet};
use vatra_protocol::RecordId;

use super::{Account, BUDGET_BYTES, Batch, Entry, ID_BYTES, LINE_BYTES, Now, Omission, Reads};
use crate::audit::AuditEvent;

/// Period after which every read counts as a first read again.
const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Number of tokens that can be tracked at once, which is the number that a node can have.
const READERS_MAX: usize = 256;

/// The form in which a client received records. The forms are tracked separately, so that an export of every record
/// does not count as the first read of each.
#[derive(Clone, Copy, Debug)]
pub enum Disclosure {
    /// In plain text.
    Read,
    /// Sealed, in a bundle or snapshot.
    Export,
}

struct Reader {
    /// Index of this reader's bit in [`ReadTracker::read_today`].
    bit: usize,
    account: Account,
    /// The reads that were logged within this window's budget, by address and action.
    recent: HashMap<(Option<IpAddr>, &'static str), HashSet<RecordId>>,
}

pub(super) struct ReadTracker {
    /// Readers by token name.
    readers: HashMap<String, Reader>,
    /// Bit set of the readers of each record. It has at most one entry per restricted record.
    read_today: HashMap<RecordId, [u64; READERS_MAX / 64]>,
    day_started: Instant,
}

impl ReadTracker {
    pub(super) fn new(now: Instant) -> ReadTracker {
        ReadTracker {
            readers: HashMap::new(),
            read_today: HashMap::new(),
            day_started: now,
        }
    }

    /// Adds the reads that must be logged to `batch`. A duplicate costs one or two hash lookups and no allocation.
    pub(super) fn admit(&mut self, reads: Reads<'_>, now: Now, batch: &mut Batch) {
        let Reads {
            caller,
            action,
            records,
            ..
        } = reads;
        if self.readers.len() == READERS_MAX && !self.readers.contains_key(caller.name()) {
            // Tokens were replaced during the day. Starting a new day only causes reads to be logged again.
            self.summarise(now, true, batch);
            *self = ReadTracker::new(now.instant);
        }

        let bit = self.readers.len();
        let new_reader = || Reader {
            bit,
            account: Account::default(),
            recent: HashMap::new(),
        };
        let Reader {
            bit,
            account,
            recent,
        } = self
            .readers
            .entry_ref(caller.name())
            .or_insert_with(new_reader);
        let word = *bit / 64;

        let mask = 1 << (*bit % 64);
        let path = (caller.address(), action);
        let mut none = HashSet::new();
        let recent = if account.spent_bytes < BUDGET_BYTES {
            recent.entry(path).or_default()
        } else {
            recent.get_mut(&path).unwrap_or(&mut none)
        };

        let mut subjects = Vec::new();
        let mut omitted = 0;
        for record in records {
            if recent.contains(record) {
                continue;
            }

            let readers = &mut self.read_today.entry(*record).or_default()[word];
            let is_first = *readers & mask == 0;
            *readers |= mask;

            if account.spent_bytes < BUDGET_BYTES {
                account.spent_bytes += ID_BYTES + if subjects.is_empty() { LINE_BYTES } else { 0 };
                recent.insert(*record);
            } else if !is_first {
                omitted += 1;
                continue;
            }

            subjects.push(record.to_string());
        }

        if omitted > 0 {
            account.omit(
                action,
                "done",
                Omission::OverBudget,
                caller.address(),
                omitted,
            );
        }

        if !subjects.is_empty() {
            let event = AuditEvent::done(caller.actor(), action, subjects);
            batch.actors.readers.insert(event.actor.clone());
            batch.push(Entry {
                at: now.wall,
                address: caller.address(),
                event,
            });
        }
    }

    pub(super) fn summarise(&mut self, now: Now, is_final: bool, batch: &mut Batch) {
        for (name, reader) in &mut self.readers {
            batch.entries.extend(
                reader
                    .account
                    .summary(|| format!("token {name}"), now, is_final),
            );
        }
    }

    /// Renews the budgets. The caller must have summarised the ended window.
    pub(super) fn start_window(&mut self, now: Instant) {
        if now >= self.day_started + DAY {
            *self = ReadTracker::new(now);
        }
        for reader in self.readers.values_mut() {
            reader.account = Default::default();
            reader.recent = Default::default();
        }
    }

    pub(super) fn limited_actors(&self) -> impl Iterator<Item = String> {
        self.readers
            .iter()
            .filter(|(_, reader)| reader.account.is_limited)
            .map(|(name, _)| format!("token {name}"))
    }
}
