//! Encoding and verification of entry frames.
//!
//! A log's descriptor is sent once per lane of a link, so both ends track the descriptors exchanged on each lane
//! (docs/reference/protocol.md, section 7.3).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::AdmitError;
use vatra_protocol::entry::EntryError;
use vatra_protocol::limits::FRAME_INFLATED_BYTES_MAX;
use vatra_protocol::wire::{EntriesFrame, LogDescriptor, NewerEntries, NewerFormat, Run};
use vatra_protocol::{CheckedEntry, Entry, LogId, MemberCode, NodeKey, Seq};

use crate::input::Reject;
use crate::trust::{CheckedLog, Trust};

/// Number of descriptors after which the sender of a lane forgets what it has sent. The receiver keeps at least that
/// many of the latest descriptors, so a lane can carry any number of logs.
const LANE_LOGS: usize = 2048;

/// The logs whose descriptors have been sent on one lane of a link. Create a new instance for each link.
#[derive(Clone, Debug, Default)]
pub struct SentDescriptors(BTreeSet<LogId>);

impl SentDescriptors {
    /// Builds a frame for `entries`. Call [`SentDescriptors::mark_sent`] once the frame is queued.
    ///
    /// Consecutive entries of a log are encoded as one run. An entry is omitted if its log's descriptor has not been
    /// sent and `descriptor` returns `None`.
    pub fn frame<'e>(
        &self,
        request: Option<u32>,
        entries: impl IntoIterator<Item = &'e Entry>,
        descriptor: impl Fn(&LogId) -> Option<LogDescriptor>,
    ) -> EntriesFrame {
        let mut runs = Vec::<Run>::new();
        let mut logs = BTreeMap::new();
        let mut last: Option<&Entry> = None;
        for entry in entries {
            let log = entry.header.log;
            if !self.0.contains(&log) && !logs.contains_key(&log) {
                let Some(found) = descriptor(&log) else {
                    continue;
                };
                logs.insert(log, found);
            }

            // The receiver reconstructs `prev` from the preceding entry, so entries from different branches of a fork
            // cannot share a run.
            let follows = |last: &Entry| {
                last.header.log == log
                    && last.header.seq.next() == Some(entry.header.seq)
                    && last.header.hash() == entry.header.prev
            };
            match runs.last_mut().filter(|_| last.is_some_and(follows)) {
                Some(run) => run.push(entry),
                None => runs.push(Run::from_first(entry)),
            }

            last = Some(entry);
        }

        EntriesFrame {
            request,
            logs: logs.into_values().collect(),
            runs,
            newer_runs: Vec::new(),
        }
    }

    /// Records that `frame` was queued, so that later frames omit the descriptors of its logs.
    pub fn mark_sent(&mut self, frame: &EntriesFrame) {
        self.0.extend(frame.runs.iter().map(|run| run.log));
        if self.0.len() >= LANE_LOGS {
            self.0.clear();
        }
    }

    /// Returns whether the descriptor of `log` has been sent. Lanes that agree on this can share an encoded frame.
    #[must_use]
    pub fn contains(&self, log: &LogId) -> bool {
        self.0.contains(log)
    }
}

/// The log descriptors received on one lane of a link. Create a new instance for each link.
#[derive(Clone, Debug, Default)]
pub struct ReceivedDescriptors {
    logs: BTreeMap<LogId, CheckedLog>,
    /// Descriptors that could not be verified on arrival, for example because only a newer charter lists their member.
    /// They are sent only once, so they are kept and checked again whenever entries arrive.
    unverified: BTreeMap<LogId, LogDescriptor>,
    /// The logs whose certificates are of a later version.
    newer: BTreeMap<LogId, NewerFormat>,
    /// The logs that were described since the last eviction.
    recent: BTreeSet<LogId>,
}

/// The verified entries of one frame.
#[derive(Clone, Debug)]
pub struct ReceivedEntries {
    /// The ID of the request that the entries respond to, or `None` for a push.
    pub request: Option<u32>,
    /// The entries, in frame order.
    pub entries: Vec<Arc<CheckedEntry>>,
    /// The entries that were refused because they need a later version, for [`crate::Input::NewerEntries`].
    pub newer: Vec<NewerEntries>,
    /// The first reason for which entries were skipped because their log cannot currently be verified or supported.
    pub skipped: Option<Reject>,
}

impl ReceivedDescriptors {
    /// Verifies a frame: first its descriptors against the charter, then the signature of every entry.
    ///
    /// Entries of logs that the current charter or this version does not recognise are skipped.
    ///
    /// # Errors
    ///
    /// Returns [`Reject`] for the first invalid descriptor or entry, or for entries without a descriptor.
    /// No entries of the frame are returned in that case.
    pub fn verify(
        &mut self,
        trust: &Trust,
        frame: EntriesFrame,
    ) -> Result<ReceivedEntries, Reject> {
        let mut received = ReceivedEntries {
            request: frame.request,
            entries: Vec::new(),
            newer: Vec::new(),
            skipped: None,
        };

        // The sender forgets its descriptors at the same count, and then describes each log again.
        if self.recent.len() >= LANE_LOGS {
            let recent = std::mem::take(&mut self.recent);
            self.logs.retain(|log, _| recent.contains(log));
            self.unverified.retain(|log, _| recent.contains(log));
            self.newer.retain(|log, _| recent.contains(log));
        }

        for descriptor in frame.logs {
            let log = self.add_descriptor(trust, descriptor, &mut received)?;
            self.recent.insert(log);
        }

        // All runs share one budget, so that a small frame of compressed entries cannot exhaust memory.
        let mut budget_bytes = FRAME_INFLATED_BYTES_MAX;
        for run in frame.runs {
            if let Some(format) = self.newer.get(&run.log) {
                received.newer.push(run.refuse(format.clone()));
                continue;
            }

            if let Some(unverified) = self.unverified.remove(&run.log) {
                self.add_descriptor(trust, unverified, &mut received)?;
            }
            if self.unverified.contains_key(&run.log) {
                // No charter that this version can read will admit the log, so the peer must not be asked again.
                if trust.has_unread_epoch()
                    && let Some(member) = self.member(&run.log)
                {
                    received
                        .newer
                        .push(run.refuse(NewerFormat::unread_origin(member)));
                }
                continue;
            }

            let log = self
                .logs
                .get(&run.log)
                .ok_or(Reject::UndescribedLog(run.log))?;
            let id = run.log;
            let reject = |(seq, source): (Seq, EntryError)| Reject::Entry {
                log: id,
                seq: seq.0,
                source,
            };
            received
                .entries
                .extend(run.check(&log.public, &mut budget_bytes).map_err(reject)?);
        }

        for run in frame.newer_runs {
            let member = self.member(&run.log);
            let member = member.ok_or(Reject::UndescribedLog(run.log))?;
            received.newer.push(run.refuse(member));
        }

        if let Some(first) = received.newer.first() {
            let reject = Reject::Newer(first.format.clone());
            received.skipped.get_or_insert(reject);
        }

        Ok(received)
    }

    /// Returns the logs of `entries`, to pass along with them in [`crate::Input::Entries`].
    ///
    /// A replica registers a log only together with a signed entry, because any node can forge a descriptor.
    #[must_use]
    pub fn logs_of(&self, entries: &[Arc<CheckedEntry>]) -> Vec<CheckedLog> {
        let logs: BTreeSet<LogId> = entries.iter().map(|entry| entry.header().log).collect();
        logs.iter()
            .filter_map(|log| self.logs.get(log).cloned())
            .collect()
    }

    /// Returns the node that writes `log`, if a verified descriptor has been received for it.
    #[must_use]
    pub fn origin(&self, log: &LogId) -> Option<NodeKey> {
        self.logs.get(log).map(|log| log.certificate.key)
    }

    /// Returns the member that the descriptor of `log` names, whether or not it could be verified.
    fn member(&self, log: &LogId) -> Option<MemberCode> {
        if let Some(checked) = self.logs.get(log) {
            return Some(checked.certificate.member);
        }
        if let Some(format) = self.newer.get(log) {
            return Some(format.member);
        }

        let signed = SignedCertificate::decode(&self.unverified.get(log)?.certificate).ok()?;
        Some(signed.certificate().member)
    }

    fn add_descriptor(
        &mut self,
        trust: &Trust,
        descriptor: LogDescriptor,
        received: &mut ReceivedEntries,
    ) -> Result<LogId, Reject> {
        if let Some((id, format)) = descriptor.newer_format() {
            self.newer.insert(id, format);
            return Ok(id);
        }

        let certificate =
            SignedCertificate::decode(&descriptor.certificate).map_err(AdmitError::Certificate)?;
        let id = certificate.certificate().log(descriptor.incarnation);
        self.newer.remove(&id);

        match trust.check_log(descriptor.clone()) {
            Ok(log) => {
                self.logs.insert(id, log);
            }
            // A charter that has not arrived yet may list the member or its new root key.
            Err(
                reject @ Reject::Admit(AdmitError::UnknownMember(_) | AdmitError::Certificate(_)),
            ) => {
                self.unverified.insert(id, descriptor);
                if !trust.has_unread_epoch() {
                    received.skipped.get_or_insert(reject);
                }
            }
            Err(reject) => return Err(reject),
        }

        Ok(id)
    }
}
