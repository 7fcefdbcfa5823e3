//! What this version has refused because it needs a later one.
//!
//! The record outlives links and restarts, because the sender may be a bundle or a peer that has since gone. It is used
//! only for findings, and never decides what is requested.

use std::collections::BTreeMap;

use vatra_protocol::charter::{Charter, CharterError};
use vatra_protocol::wire::{NewerEntries, NewerFormat};
use vatra_protocol::{LogId, MemberCode, NodeKey, SeqRange, WallMs, codec};

use crate::log::Logs;

/// The version of the program. Any other version may be able to read what this one has refused.
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Maximum number of logs with refused entries that are recorded.
const LOGS_MAX: usize = 64;
/// Time after which a repeated refusal is recorded again, in milliseconds. It limits the writes that a peer can cause.
const RENEWAL_MS: u64 = 24 * 3_600_000;
/// Time after which a refusal of entries lapses unless it is repeated, in milliseconds. They cannot be verified, so
/// they may not exist.
const LIFETIME_MS: u64 = 14 * RENEWAL_MS;

/// The charter epoch and the entries that this version could not read. The driver saves it whenever it has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct Refusals {
    epoch: Option<RefusedEpoch>,
    entries: BTreeMap<LogId, RefusedEntries>,
}

/// An epoch that a majority has signed.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
struct RefusedEpoch {
    number: u64,
    peer: Option<NodeKey>,
    addition: String,
}

/// The first range of a log that was refused.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
struct RefusedEntries {
    from: u64,
    to: u64,
    member: MemberCode,
    addition: String,
    sender: (MemberCode, NodeKey),
    at: WallMs,
}

/// A charter of which a part needs a later version, and is therefore not in force at this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreadCharter {
    /// The peer that sent it, or `None` if it came in a bundle.
    pub peer: Option<NodeKey>,
    /// The error that names the part.
    pub error: CharterError,
}

impl Refusals {
    /// Encodes the record with the version of the program.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(&(VERSION, self))
    }

    /// Decodes a record. That of another version is discarded, whatever its layout.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Refusals {
        match codec::decode::<(String, Refusals)>(bytes, "refusals") {
            Ok((version, refusals)) if version == VERSION => refusals,
            _ => Refusals::default(),
        }
    }

    /// Returns the refused epoch, unless `charter` has reached its number.
    #[must_use]
    pub fn unread_charter(&self, charter: &Charter) -> Option<UnreadCharter> {
        let refused = self.epoch.as_ref()?;
        let addition = refused.addition.clone();
        (refused.number > charter.current().epoch).then_some(UnreadCharter {
            peer: refused.peer,
            error: CharterError::Newer { addition },
        })
    }

    /// Returns the number of the refused epoch, or 0 if there is none.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.as_ref().map_or(0, |refused| refused.number)
    }

    /// Records an epoch that a majority has signed. Returns whether it is new.
    pub(crate) fn add_epoch(&mut self, number: u64, unread: UnreadCharter) -> bool {
        let UnreadCharter { peer, error } = unread;
        let CharterError::Newer { addition } = error else {
            return false;
        };

        let is_new = number > self.epoch();
        if is_new {
            self.epoch = Some(RefusedEpoch {
                number,
                peer,
                addition,
            });
        }
        is_new
    }

    /// Records entries that a node has sent or exported.
    pub(crate) fn add_entries(
        &mut self,
        now: WallMs,
        sender: (MemberCode, NodeKey),
        runs: &[NewerEntries],
        logs: &Logs,
        charter: &Charter,
    ) {
        if runs.is_empty() {
            return;
        }

        self.entries
            .retain(|log, refused| refused.is_open(now, log, logs, charter));

        for run in runs {
            let has_room = match self.entries.get(&run.log) {
                Some(known) => known.at.0.abs_diff(now.0) >= RENEWAL_MS,
                None => self.entries.len() < LOGS_MAX,
            };
            let refused = RefusedEntries {
                from: run.range.from,
                to: run.range.to,
                member: run.format.member,
                addition: run.format.addition.clone(),
                sender,
                at: now,
            };
            if has_room && refused.is_open(now, &run.log, logs, charter) {
                self.entries.insert(run.log, refused);
            }
        }
    }

    /// Returns the format and the sender of each range that is still missing.
    pub(crate) fn formats(
        &self,
        now: WallMs,
        logs: &Logs,
        charter: &Charter,
    ) -> Vec<(NewerFormat, NodeKey)> {
        let mut formats = Vec::new();
        for (log, refused) in &self.entries {
            if refused.is_open(now, log, logs, charter) {
                let member = refused.member;
                let addition = refused.addition.clone();
                formats.push((NewerFormat { member, addition }, refused.sender.1));
            }
        }

        formats
    }
}

impl RefusedEntries {
    /// Returns whether the claim is recent, its sender is still trusted, and a valid entry may be missing in its range.
    fn is_open(&self, now: WallMs, log: &LogId, logs: &Logs, charter: &Charter) -> bool {
        let (member, key) = self.sender;
        let is_trusted =
            charter.current().member(member).is_some() && !charter.is_revoked(member, &key);

        let range = SeqRange::new(self.from, self.to.min(logs.end(log)));
        let is_missing = !range.is_empty()
            && logs
                .get(log)
                .is_none_or(|state| state.gaps(range.from, range.to).any(|gap| !gap.is_empty()));

        is_trusted && is_missing && self.at.0.abs_diff(now.0) < LIFETIME_MS
    }
}
