//! Priority inheritance: requests the entries that an urgent entry needs, ahead of any backlog.
//!
//! A sealed entry needs its key announcement. An edit needs the earlier changes of its record, which its author names in
//! a [`Statement::Expedite`], so that relays can fetch them without reading the record (docs/design/gossip.md).
//!
//! A key is large, and a short entry can overtake it on a spare link. It is requested over such a link only after the
//! listed ones have failed to deliver it (docs/design/gossip.md).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use vatra_protocol::erasure::Statement;
use vatra_protocol::pacing::Backoff;
use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{CheckedEntry, Class, LogId, MemberCode, MonoMs, NodeKey};

use super::Fetcher;
use super::spare_links::{WAIT_MS, omits_keys};
use crate::peer::Peer;
use crate::{Effect, Now};

/// Maximum number of awaited entries that one member can name. Ordinary catch-up fetches the others.
const MEMBER_ENTRIES_MAX: usize = 1024;

/// Maximum number of requests for dependencies in flight per peer. The planner's requests do not count, because it
/// would keep all slots busy during a catch-up.
const WANTS_MAX: usize = 4;

/// Maximum number of consecutive entries in one request.
const RUN_MAX: u64 = 16;

/// Delay between requests for one entry. A relay may itself still be waiting for it.
const RETRY: Backoff = Backoff {
    min_ms: 250,
    max_ms: 4_000,
};

/// Maximum time for which an entry awaits its key before a spare link is asked for it, in milliseconds.
const KEY_WAIT_MS_MAX: u64 = 30_000;

/// Number of requests after which an entry is left to ordinary catch-up. They outlast the longest wait for a key.
const ATTEMPTS_MAX: u32 = 14;

/// The missing entries that urgent ones need.
#[derive(Debug, Default)]
pub(crate) struct Dependencies {
    awaited: BTreeMap<(LogId, u64), Dependency>,
    due: Option<MonoMs>,
}

#[derive(Debug)]
struct Dependency {
    /// The peer that sent the urgent entry, and so has the dependency or is fetching it.
    peer: NodeKey,
    named_by: MemberCode,
    /// The time from which it has been awaited, if it is a key.
    key_since: Option<MonoMs>,
    attempts: u32,
    due: MonoMs,
}

impl Dependencies {
    /// Returns the time of the next retry.
    pub(crate) fn due(&self) -> Option<MonoMs> {
        self.due
    }

    /// Returns whether an entry that `peer` has sent still awaits a dependency.
    pub(super) fn are_awaited_from(&self, peer: &NodeKey) -> bool {
        self.awaited.values().any(|awaited| awaited.peer == *peer)
    }
}

impl Fetcher<'_> {
    /// Records the missing dependencies of an entry that `peer` has sent.
    pub(crate) fn note_dependencies(&mut self, now: Now, peer: NodeKey, entry: &CheckedEntry) {
        let header = entry.header();
        let Some(state) = self.logs.get(&header.log) else {
            return;
        };

        // An entry that was rejected must not be able to trigger requests.
        if !state.contains(header.seq.0) {
            return;
        }

        // An urgent edit can name a routine entry later, but not its key. That key normally precedes it anyway.
        let place = (header.log, header.seq.0);
        let due = match header.key {
            _ if header.class.is_prioritised() => now.mono,
            Some(_) if self.fetch.dependencies.awaited.contains_key(&place) => now.mono,
            Some(_) if header.class == Class::Routine => now.mono.plus(WAIT_MS),
            _ => return,
        };

        let mut needed = Vec::new();
        if let Some(key) = header.key {
            needed.push((header.log, key.announced.0));
        } else {
            for slot in &entry.entry().changes {
                if let Some(Statement::Expedite { entries }) =
                    slot.bytes().and_then(Statement::decode)
                {
                    needed.extend(entries);
                }
            }
        }
        needed.retain(|(log, seq)| self.is_missing(log, *seq));
        if needed.is_empty() {
            return;
        }

        // The limit is per member, so that one member cannot crowd out the dependencies of the others.
        let named_by = state.member();
        let awaited = &mut self.fetch.dependencies.awaited;
        let used = awaited
            .values()
            .filter(|known| known.named_by == named_by)
            .count();
        for place in needed
            .into_iter()
            .take(MEMBER_ENTRIES_MAX.saturating_sub(used))
        {
            let dependency = awaited.entry(place).or_insert(Dependency {
                peer,
                named_by,
                key_since: header.key.map(|_| now.mono),
                attempts: 0,
                due,
            });

            // The first sender has not been asked if its link is spare, or if its entry could wait.
            if dependency.key_since.is_some() && dependency.attempts == 0 {
                dependency.peer = peer;
                dependency.due = dependency.due.min(due);
            }
        }
    }

    /// Requests the dependencies that are due and not in flight, as far as their peers have free request slots.
    pub(crate) fn request_dependencies(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut awaited = std::mem::take(&mut self.fetch.dependencies.awaited);
        awaited.retain(|(log, seq), dependency| {
            dependency.attempts < ATTEMPTS_MAX && self.is_missing(log, *seq)
        });

        for (log, from) in Vec::from_iter(awaited.keys().copied()) {
            let dependency = &awaited[&(log, from)];
            if dependency.due > now.mono {
                continue;
            }
            let Some((peer, budget)) = self.source_of(now, dependency, log, from) else {
                continue;
            };

            let mut to = from;
            while to - from < RUN_MAX
                && let Some(next) = awaited
                    .get_mut(&(log, to))
                    .filter(|next| next.due <= now.mono)
            {
                next.due = now.mono.plus(RETRY.delay_ms(next.attempts));
                next.attempts += 1;
                to += 1;
            }

            let want = Want {
                request: 0,
                log,
                from,
                to,
                classes: WantClasses::Expedited,
                budget,
            };
            self.peers.request(now, peer, want, effects);
        }

        // Those that are already due wait for a response or a link, either of which causes a new plan.
        let retries = awaited.values().map(|dependency| dependency.due);
        let waits = awaited.values().filter_map(|it| self.end_of_wait(it));
        let due = retries.chain(waits).filter(|due| *due > now.mono).min();
        self.fetch.dependencies = Dependencies { awaited, due };
    }

    /// Returns the peer to ask for a dependency and the budget of the request, unless that peer is busy or the entry has
    /// been requested.
    fn source_of(
        &self,
        now: Now,
        dependency: &Dependency,
        log: LogId,
        seq: u64,
    ) -> Option<(NodeKey, u32)> {
        let mut holders = Vec::from_iter(
            self.peers
                .greeted()
                .filter(|(key, peer)| **key == dependency.peer || peer.heights.of(&log) > seq),
        );
        let origin = self.logs.get(&log).map(|state| state.origin());
        let end_of_wait = self.end_of_wait(dependency);
        let is_overdue = end_of_wait.is_some_and(|end| end <= now.mono);

        // The sender of an overdue key may be one of two lying carriers, so the spare links take over.
        let rank = |key: NodeKey, peer: &Peer| {
            let is_rescuer = is_overdue && peer.is_spare();
            let is_author = is_rescuer && Some(key) == origin;
            (
                is_author,
                is_rescuer,
                key == dependency.peer,
                !peer.is_spare(),
            )
        };
        holders.sort_by_key(|(key, peer)| Reverse(rank(**key, peer)));
        let (key, peer) = *holders.first()?;
        if end_of_wait.is_some() && !is_overdue && peer.is_spare() {
            return None;
        }

        let mut in_flight = 0;
        for want in peer.requests.iter().map(|request| request.want) {
            let is_expedited = want.classes == WantClasses::Expedited;

            // The planner's wait for a spare link usually ends at the same time as this one.
            let has_keys = peer.is_spare()
                && end_of_wait.is_some()
                && want.classes.response_class() == Class::Flash
                && !omits_keys(peer, &want);
            if (is_expedited || has_keys) && want.log == log && (want.from..want.to).contains(&seq)
            {
                return None;
            }

            in_flight += usize::from(is_expedited);
        }

        (in_flight < WANTS_MAX).then_some((*key, peer.requests.budget()))
    }

    /// Returns the time from which a spare link may be asked for `dependency`, if that is a key.
    fn end_of_wait(&self, dependency: &Dependency) -> Option<MonoMs> {
        let since = dependency.key_since?;
        Some(self.fetch.end_of_wait_for_keys(since, KEY_WAIT_MS_MAX))
    }

    fn is_missing(&self, log: &LogId, seq: u64) -> bool {
        match self.logs.get(log) {
            Some(state) => seq < state.end() && !state.contains(seq) && !state.is_pruned(seq),
            None => seq < u64::MAX && !self.fetch.rejected_logs.contains_key(log),
        }
    }
}
