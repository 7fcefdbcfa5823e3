//! Application of the charter to logs: admission, member roles and cutoffs (docs/design/trust.md).
//!
//! A log that a cutoff applies to ends after the last entry that the charter declares valid, regardless of when or how later
//! entries arrived. The end is a function of the charter, just as a fork point is a function of its proof, so all nodes
//! with that charter converge. Stored entries past the end are kept but not served.

use vatra_protocol::charter::{MemberRole, Writer};
use vatra_protocol::{LogId, SignedHeader};

use super::{AheadRow, LogState};
use crate::fetch::is_void_log;
use crate::fork::{PAIR, REOPENED_PAGE};
use crate::input::{Effect, IncarnationReason, Now, Reject};
use crate::replica::Replica;
use crate::trust::CheckedLog;

impl Replica {
    /// Registers a log under the current charter, which may be newer than the one that it was verified against.
    ///
    /// A log that cannot contain valid entries is rejected and uses no quota, because an observer or a revoked key
    /// could create any number of them. If a later charter promotes the observer, its logs are fetched again.
    pub(crate) fn register_log(&mut self, mut log: CheckedLog) -> Result<(), Reject> {
        let id = log.id;
        let charter = self.trust.charter();
        let writer = log.writer();
        log.role = charter.log_role(log.certificate.member);

        let is_unknown = self.logs.get(&id).is_none();
        let registered = if is_unknown && is_void_log(charter, &id, writer) {
            Err(Reject::NotEntitled { log: id, seq: 0 })
        } else {
            self.logs.register(log, self.identity.owner())
        };
        match &registered {
            Ok(()) => self.fetch.admit_log(&id),
            Err(_) => self.fetch.reject_log(id, writer),
        }

        self.end_log(&id);
        registered
    }

    /// Applies a newly installed charter: updates member roles, truncates revoked logs and readmits rejected logs.
    pub(crate) fn apply_charter_to_logs(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let charter = self.trust.charter();
        self.logs.set_roles(|member| charter.log_role(member));
        self.fetch.invalidate_plan();

        // Truncation can only lower a head, so first lift the ends that the charter has raised.
        let reopened = self.logs.reopen(charter);
        for log in self.known_logs().collect::<Vec<_>>() {
            self.end_log(&log);
        }

        // The charter may pin strays that this node has refused so far.
        self.forks.strays.reset_backoff();

        self.recount_usage();
        for log in &reopened {
            self.forks
                .queue_reopened_scan(*log, self.logs.durable_height(log));
        }

        if !reopened.is_empty() {
            // The heights that peers reported were capped at the old ends.
            for (peer, mut heights) in self.peers.last_frontiers() {
                heights.retain(|(log, _)| reopened.contains(log));
                self.fetcher().learn_heights(now, peer, heights);
            }
        }

        // Our truncated log may have had later entries, whose sequence numbers must not be used again.
        if reopened.iter().any(|log| self.is_own(log)) {
            self.begin_incarnation(IncarnationReason::Readmitted, effects);
        }
        self.leave_ended_term(effects);
    }

    /// Starts a new incarnation if this node may write, but not in the term of its current incarnation.
    pub(crate) fn leave_ended_term(&mut self, effects: &mut Vec<Effect>) {
        let charter = self.trust.charter();
        let certificate = &self.identity.certificate;
        let writer = Writer::new(certificate.certificate(), self.identity.incarnation());
        let has_ended = || {
            charter.admit_in_term(certificate, writer.term).is_err()
                || charter.log_end(writer, &self.own_log()).is_some()
        };
        if self.trust.role(&writer.key) == Some(MemberRole::Member) && has_ended() {
            self.begin_incarnation(IncarnationReason::Readmitted, effects);
        }
    }

    /// Truncates a log at the end that the charter sets, if a cutoff applies to it.
    pub(crate) fn end_log(&mut self, log: &LogId) {
        let Some(writer) = self.logs.get(log).map(|state| state.checked.writer()) else {
            return;
        };
        let Some(end) = self.trust.charter().log_end(writer, log) else {
            return;
        };

        let was_announced = self.logs.durable_height(log) > 0;
        if !self.logs.end_at(log, &end) {
            return;
        }

        // The peers of later links get a frontier anyway.
        let has_peers = self.linked_peers().next().is_some();
        self.peers.has_dropped_logs |= was_announced && end.height() == 0 && has_peers;

        self.writes
            .retain_of(log, |entry| end.covers(entry.header().seq, entry.hash()));
        // Staged entries were dropped above, but an in-flight batch cannot be cancelled and will reach the disk.
        for entry in self.writes.in_flight() {
            let header = entry.header();
            if header.log == *log
                && end.contradicts(header.seq, entry.hash())
                && let Some(state) = self.logs.get_mut(log)
            {
                state.mark_conflict(header.seq.0);
            }
        }

        if let Some(state) = self.logs.get(log) {
            self.forks.end_log(log, &end, state);
        }
        self.cap_peer_heights(log, end.height());
    }

    /// Resolves the head of a revoked log, if `headers` are the result of the lookup of its last valid entry.
    pub(crate) fn learn_end(
        &mut self,
        log: LogId,
        from: u64,
        count_max: usize,
        headers: &[SignedHeader],
    ) {
        let Some(last) = self.logs.get(&log).and_then(LogState::unresolved_end) else {
            return;
        };
        if (from, count_max) != (last.0.saturating_sub(1), PAIR) {
            return;
        }

        let rows = headers.iter().filter_map(AheadRow::of);
        let stored: Vec<AheadRow> = rows.filter(|row| row.seq <= last.0).collect();
        if stored.iter().all(|row| row.seq != last.0)
            && self.writes.entries().any(|entry| entry.header().log == log)
        {
            // The entry may not have been written when the lookup ran, so repeat the lookup after the write.
            return self.forks.defer_lookup(log);
        }

        if let Some(state) = self.logs.get_mut(&log) {
            state.resolve_end(&stored);
        }

        let left = self
            .logs
            .get(&log)
            .map_or(0, |state| state.accepted().height);
        if left < last.0.saturating_add(1) {
            // Peers that have the named entry will announce it again.
            self.cap_peer_heights(&log, left);
        }

        self.forks.check_broken_chain(&log, &mut self.logs);
    }

    /// Compares stored `headers` with the pins of a log's cutoff.
    pub(crate) fn check_pins(&mut self, log: LogId, headers: &[SignedHeader]) {
        if self.logs.get(&log).and_then(LogState::cutoff).is_none() {
            return;
        }

        for row in headers.iter().filter_map(AheadRow::of) {
            if self
                .logs
                .get_mut(&log)
                .is_some_and(|state| state.check_pin(&row))
            {
                self.fetch.log_changed(log);
            }
        }
    }

    /// Extends a reopened log with stored entries, if `headers` are a page of its scan.
    ///
    /// Peers may be unable to serve these entries, because the same cutoff has ended their copies of the log.
    pub(crate) fn adopt_stored(&mut self, log: LogId, count_max: usize, headers: &[SignedHeader]) {
        if count_max != REOPENED_PAGE {
            return;
        }

        let stored = Vec::from_iter(headers.iter().filter_map(AheadRow::of));
        self.logs.adopt_stored(&log, &stored);
        self.forks.check_broken_chain(&log, &mut self.logs);
        self.fetch.log_changed(log);

        if let Some(last) = stored
            .last()
            .filter(|last| last.seq.saturating_add(1) < self.logs.end(&log))
        {
            self.forks
                .queue_reopened_scan(log, last.seq.saturating_add(1));
        }
    }

    /// Lowers every peer's reported height for `log` to at most `height`.
    pub(super) fn cap_peer_heights(&mut self, log: &LogId, height: u64) {
        self.fetch.log_changed(*log);
        for (_, peer) in self.peers.iter_mut() {
            peer.heights.lower(log, height);
        }
        self.fetcher().clear_behind(log);
        self.fetch.invalidate_plan();
    }
}
