//! Admission control for the audit log: deduplication and per-actor budgets (docs/design/access.md).
//!
//! Every actor has its own accounts, so no client can use up the budget or the queue space of another. An event that
//! is not admitted is counted, and the counts are logged as `omitEvents`. This module does no I/O and reads no clock.

mod reads;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use hashbrown::{HashMap, HashSet};
use vatra_protocol::{RecordId, WallMs};

pub use self::reads::Disclosure;
use self::reads::ReadTracker;
use super::Entry;
use crate::audit::{AuditClass, AuditEvent};
use crate::caller::{ANONYMOUS, Caller};

/// Period after which budgets are renewed and repeated events are logged again.
const WINDOW: Duration = Duration::from_secs(600);
/// Bytes that a token may log per window in each budgeted class.
const BUDGET_BYTES: usize = 256 << 10;
/// Bytes that the unauthenticated clients of one network may log per window.
const ANONYMOUS_BUDGET_BYTES: usize = 16 << 10;
/// Number of networks per window that get their own budget. Further networks share one.
const NETWORKS_MAX: usize = 16;
/// Number of identical events that are logged per window.
const REPEATS_MAX: u32 = 16;
/// Number of distinct events per account whose repeats are counted. At this limit, the counts start again.
const FINGERPRINTS_MAX: usize = 4_096;
/// Bytes of an account's events that may wait for the disk.
const QUEUED_BYTES_MAX: usize = 8 << 20;
/// Approximate size of a line without its subjects.
const LINE_BYTES: usize = 280;
/// Size of a record id among the subjects of a line.
const ID_BYTES: usize = 2 * RecordId::LEN + 3;

/// The reason why an event was only counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Omission {
    Repeated,
    OverBudget,
    QueueFull,
}

/// One actor's use of the log, in one class and window.
#[derive(Default)]
struct Account {
    spent_bytes: usize,
    queued_bytes: usize,
    /// Number of occurrences of each event, by fingerprint.
    repeats: HashMap<u64, u32>,
    /// Omitted events that no summary has reported yet, by action, outcome and reason.
    omitted: BTreeMap<(String, &'static str, Omission), u64>,
    /// Address of the last omitted event.
    omitted_from: Option<IpAddr>,
    /// Whether an event was omitted for a reason other than repetition.
    is_limited: bool,
    /// Time of the last summary, and the delay before the next one.
    summarised: Option<(Instant, Duration)>,
}

impl Account {
    fn omit(
        &mut self,
        action: &str,
        outcome: &'static str,
        reason: Omission,
        address: Option<IpAddr>,
        count: u64,
    ) {
        *self
            .omitted
            .entry((action.to_owned(), outcome, reason))
            .or_default() += count;
        self.omitted_from = address;
        self.is_limited |= reason != Omission::Repeated;
    }

    /// Returns a summary of the omitted events if one is due. The delay between summaries doubles, so that a flood
    /// causes about ten of them per window.
    fn summary(
        &mut self,
        actor: impl FnOnce() -> String,
        now: Now,
        is_final: bool,
    ) -> Option<Entry> {
        let is_due = self
            .summarised
            .is_none_or(|(at, delay)| now.instant >= at + delay);
        if self.omitted.is_empty() || !(is_due || is_final) {
            return None;
        }

        let next_delay = match self.summarised {
            Some((_, delay)) => delay * 2,
            None => Duration::from_secs(1),
        };
        self.summarised = Some((now.instant, next_delay));

        let subjects = std::mem::take(&mut self.omitted).into_iter().map(
            |((action, outcome, reason), count)| {
                let reason = match reason {
                    Omission::Repeated => "repeated",
                    Omission::OverBudget => "over budget",
                    Omission::QueueFull => "queue full",
                };
                format!("{count} {action} {outcome} ({reason})")
            },
        );
        let event = AuditEvent::done(actor(), super::OMIT_EVENTS, subjects.collect());
        Some(Entry {
            at: now.wall,
            address: self.omitted_from,
            event,
        })
    }
}

/// The current time by both clocks. Windows use the monotonic one, so that a clock step does not renew a budget.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) instant: Instant,
    pub(super) wall: WallMs,
}

/// Selects some of the lines of an actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineScope {
    /// Those of its changes, refusals and reads.
    All,
    /// Only those of its [`Reads`].
    Reads,
}

/// The actors that have lines in a batch. Counts of omitted events are left out.
#[derive(Default)]
pub(super) struct Actors {
    all: HashSet<String>,
    readers: HashSet<String>,
}

impl Actors {
    pub(super) fn contains(&self, actor: &str, scope: LineScope) -> bool {
        match scope {
            LineScope::All => self.all.contains(actor),
            LineScope::Reads => self.readers.contains(actor),
        }
    }
}

/// The entries that wait for the writer, in order of arrival.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) entries: Vec<Entry>,
    pub(super) actors: Actors,
    /// Index of the entry that collects the record ids of each actor, action, outcome and address.
    open: HashMap<(String, String, &'static str, Option<IpAddr>), usize>,
}

impl Batch {
    /// Adds an entry. Only lists of record ids are merged, because other subjects belong together.
    fn push(&mut self, entry: Entry) {
        let AuditEvent {
            actor,
            action,
            outcome,
            subjects,
        } = &entry.event;
        self.actors.all.insert(actor.clone());

        if !subjects.is_empty()
            && subjects
                .iter()
                .all(|subject| subject.parse::<RecordId>().is_ok())
        {
            let key = (actor.clone(), action.clone(), *outcome, entry.address);
            let index = *self.open.entry(key).or_insert(self.entries.len());
            if let Some(open) = self.entries.get_mut(index) {
                open.event.subjects.extend(entry.event.subjects);
                return;
            }
        }

        self.entries.push(entry);
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct AccountKey {
    actor: String,
    class: AuditClass,
    /// The client's network, if it is anonymous and has its own budget.
    network: Option<IpAddr>,
}

/// The admitted events that have not been written yet, and the state that decides on admission.
pub(super) struct Queue {
    batch: Batch,
    accounts: HashMap<AccountKey, Account>,
    /// Number of accounts that have a network.
    networks: usize,
    fingerprints: RandomState,
    /// One tracker for each [`Disclosure`].
    trackers: [ReadTracker; 2],
    window_started: Instant,
}

impl Queue {
    pub(super) fn new(now: Instant) -> Queue {
        Queue {
            batch: Batch::default(),
            accounts: HashMap::new(),
            networks: 0,
            fingerprints: RandomState::new(),
            trackers: [ReadTracker::new(now), ReadTracker::new(now)],
            window_started: now,
        }
    }

    /// Queues `entry`, or counts it if it is repeated too often or its actor has reached a bound.
    pub(super) fn push(&mut self, entry: Entry, class: AuditClass) {
        let Entry { address, event, .. } = &entry;
        let key = self.account_key(&entry, class);
        let account = self.accounts.entry(key).or_default();

        // These cannot be repeated without effect, and each occurrence can disclose a record to a different reader.
        let is_unique = match &*event.action {
            "changeLabel" | "publishAlert" => event.outcome == "done",
            "deliver" | "openPage" | "escalatePage" | "closePage" => true,
            _ => false,
        };
        let repeats = if is_unique {
            1
        } else {
            if account.repeats.len() >= FINGERPRINTS_MAX {
                account.repeats.clear();
            }
            let fingerprint = self.fingerprints.hash_one((address, event));
            let repeats = account.repeats.entry(fingerprint).or_default();
            *repeats = repeats.saturating_add(1);
            *repeats
        };

        let budget_bytes = match class {
            AuditClass::Essential => usize::MAX,
            _ if event.actor == ANONYMOUS => ANONYMOUS_BUDGET_BYTES,
            _ => BUDGET_BYTES,
        };
        let omission = if repeats > REPEATS_MAX {
            Some(Omission::Repeated)
        } else if account.spent_bytes >= budget_bytes {
            Some(Omission::OverBudget)
        } else if account.queued_bytes >= QUEUED_BYTES_MAX {
            Some(Omission::QueueFull)
        } else {
            None
        };
        if let Some(omission) = omission {
            account.omit(&event.action, event.outcome, omission, *address, 1);
            return;
        }

        let subject_bytes: usize = event.subjects.iter().map(|subject| subject.len() + 3).sum();
        account.spent_bytes += LINE_BYTES + subject_bytes;
        account.queued_bytes += LINE_BYTES + subject_bytes;
        self.batch.push(entry);
    }

    /// Returns the account to which `entry` is charged. Anonymous clients have one for each network, until there are
    /// [`NETWORKS_MAX`] of those.
    fn account_key(&mut self, entry: &Entry, class: AuditClass) -> AccountKey {
        let mut key = AccountKey {
            actor: entry.event.actor.clone(),
            class,
            network: None,
        };
        if key.actor == ANONYMOUS {
            key.network = entry.address.map(network_of);
        }

        if key.network.is_some() && !self.accounts.contains_key(&key) {
            if self.networks < NETWORKS_MAX {
                self.networks += 1;
            } else {
                key.network = None;
            }
        }
        key
    }

    /// Queues the reads that are not duplicates. See [`ReadTracker::admit`].
    pub(super) fn push_reads(&mut self, reads: Reads<'_>, now: Now) {
        self.trackers[reads.disclosure as usize].admit(reads, now, &mut self.batch);
    }

    /// Returns the actors that have queued lines.
    pub(super) fn actors(&self) -> &Actors {
        &self.batch.actors
    }

    /// Queues the summaries that are due, or all of them if `is_final`.
    pub(super) fn summarise(&mut self, now: Now, is_final: bool) {
        let summaries = self
            .accounts
            .iter_mut()
            .filter_map(|(key, account)| account.summary(|| key.actor.clone(), now, is_final));
        self.batch.entries.extend(summaries);
        for tracker in &mut self.trackers {
            tracker.summarise(now, is_final, &mut self.batch);
        }
    }

    /// Removes and returns the queued entries, and starts a new window if the current one has ended.
    ///
    /// Budgets are renewed only here, so the queue stays bounded while the writer cannot write.
    pub(super) fn take(&mut self, now: Now) -> Batch {
        let has_ended = now.instant >= self.window_started + WINDOW;
        self.summarise(now, has_ended);
        if has_ended {
            self.accounts = HashMap::new();
            self.networks = 0;
            self.window_started = now.instant;
            for tracker in &mut self.trackers {
                tracker.start_window(now.instant);
            }
        }

        for account in self.accounts.values_mut() {
            account.queued_bytes = 0;
        }

        std::mem::take(&mut self.batch)
    }

    /// Returns the actors that have reached a bound in this window, sorted by name.
    pub(super) fn limited_actors(&self) -> Vec<String> {
        let limited = self
            .accounts
            .iter()
            .filter(|(_, account)| account.is_limited)
            .map(|(key, _)| key.actor.clone());
        let mut actors = Vec::from_iter(
            limited.chain(self.trackers.iter().flat_map(ReadTracker::limited_actors)),
        );
        actors.sort();
        actors.dedup();
        actors
    }
}

/// Restricted records that one client has received.
#[derive(Clone, Copy)]
pub struct Reads<'a> {
    /// The client.
    pub caller: &'a Caller,
    /// The way in which it received the records.
    pub disclosure: Disclosure,
    /// The name of the operation in the audit log.
    pub action: &'static str,
    /// The IDs of the records.
    pub records: &'a [RecordId],
}

/// Returns the address itself for IPv4, and its /64 prefix for IPv6, where one host can use every address of a subnet.
fn network_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests;
