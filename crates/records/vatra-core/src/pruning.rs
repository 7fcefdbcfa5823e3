//! Retention-based pruning.
//!
//! A node periodically scans its member's logs for changes that are older than the charter's retention period, and
//! signs a checkpoint that lists them. Clocks only influence what a member signs; every node then removes exactly the
//! listed changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use vatra_projection::projector::is_in_grace_period;
use vatra_projection::views::{DecodedEntry, Views, has_position};
use vatra_protocol::charter::Retention;
use vatra_protocol::erasure::{
    ChangeRef, DroppedChanges, Pruned, RANGES_MAX, STATEMENT_ITEMS_MAX, Statement,
};
use vatra_protocol::limits::CLOCK_SKEW_FLAG_MS;
use vatra_protocol::{LogId, MemberCode, MonoMs, Position, RecordId, Seq, WallMs};
use vatra_replica::{IncarnationReason, Now, ReplicaStatus};
use vatra_schema::change::Tombstone;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::{AlertView, View};
use vatra_schema::{Change, record_id};
use vatra_store::Snapshot;

use crate::erasure::STEP_INTERVAL_MS;
use crate::{CoreError, NodeCore};

/// Minimum interval between scans, in milliseconds. Within its bounds, the interval is one eighth of the retention period.
const SCAN_INTERVAL_MS_MIN: u64 = 2_000;
/// Maximum interval between scans, in milliseconds.
const SCAN_INTERVAL_MS_MAX: u64 = 86_400_000;
/// Maximum delay before the first scan, in milliseconds. The delay lets the node learn its peers' frontiers.
const FIRST_SCAN_DELAY_MS: u64 = 120_000;
/// Number of changes that one step examines.
const STEP_CHANGES: usize = 32;
/// Number of stream rows that one step examines.
const STEP_ROWS: usize = 2_048;
/// Maximum number of key announcements in this node's log that are older than the retention period. Above this, it
/// starts a new incarnation, because announcements are removed only with their whole log. Those that the new log would
/// repeat for the standing audiences do not count.
const OLD_KEYS_MAX: usize = 4;
/// Maximum number of tombstones that one scan writes.
const SCAN_TOMBSTONES_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct Pruning {
    /// The retention policy for which `due` was computed.
    retention: Option<Retention>,
    due: MonoMs,
    /// The fork points of this member's logs at the previous step.
    fork_points: Vec<(LogId, u64)>,
    scan: Option<PruneScan>,
}

impl Pruning {
    pub(crate) fn is_scanning(&self) -> bool {
        self.scan.is_some()
    }
}

/// Pruning limits of one of this member's logs.
#[derive(Clone, Copy)]
struct OwnLog {
    /// Height of the contiguous prefix before any fork. Only entries below this height may be pruned.
    height: u64,
    /// Whether the log may be closed, which requires that it is no longer written and is not forked.
    may_close: bool,
}

/// Changes that are pruned together, each as its entry and its index in that entry.
type Group = Vec<(Arc<DecodedEntry>, u16)>;

/// State of an incremental scan for prunable changes.
struct PruneScan {
    views: Arc<Views>,
    member: MemberCode,
    /// Alerts that ended before this time are pruned.
    horizon: WallMs,
    /// The local times of arrival that count as recent. Later times come from a clock that has since been corrected.
    recent: Range<WallMs>,
    /// For each log, the height that every member is known to have replicated.
    replicated_heights: BTreeMap<LogId, u64>,
    /// Members whose latest entries this node has not received yet, or withholds.
    behind: BTreeSet<MemberCode>,
    /// Whether this node has every sealing key that its member has ever used.
    has_all_keys: bool,
    logs: BTreeMap<LogId, OwnLog>,
    /// Logs that remain to be scanned, each with the sequence number and index of its next change.
    remaining: Vec<(LogId, u64, u16)>,
    /// What this member has already pruned, together with what this scan has selected.
    pruned: Pruned,
    /// The key announcements that are older than the retention period, by log.
    old_keys: BTreeMap<LogId, Vec<Seq>>,
    /// What this member had already pruned when the scan began.
    pruned_before: Pruned,
    /// This member's changes whose grace period has ended.
    deleted: Arc<DroppedChanges>,
    selected: BTreeSet<RecordId>,
    /// The tombstones that must be written and replicated before a later scan prunes their alerts.
    tombstones: BTreeMap<RecordId, Tombstone>,
    /// Stream position up to which no selected record has changed. A record that changes later may be active again.
    verified_to: Position,
}

impl NodeCore {
    /// Returns the time of the next pruning step, if the charter sets a retention period.
    pub(crate) fn pruning_deadline(&self) -> Option<MonoMs> {
        let pruning = &self.backlog.pruning;
        pruning.retention.is_some().then_some(pruning.due)
    }

    /// Performs one step of the scan, if one is due.
    pub(crate) fn continue_pruning(&mut self, now: Now) -> Result<(), CoreError> {
        let retention = &self.replica.trust().charter().current().retention;
        let period_ms = retention
            .as_ref()
            .map_or(0, |retention| u64::from(retention.seconds) * 1_000);
        let interval = (period_ms / 8).clamp(SCAN_INTERVAL_MS_MIN, SCAN_INTERVAL_MS_MAX);
        let soon = now.mono.plus(interval.min(FIRST_SCAN_DELAY_MS));
        if self.backlog.pruning.retention != *retention {
            self.backlog.pruning = Pruning {
                retention: retention.clone(),
                due: soon,
                fork_points: Vec::new(),
                scan: None,
            };
        }

        let Some(retention) = retention else {
            return Ok(());
        };
        if now.mono < self.backlog.pruning.due {
            return Ok(());
        }
        if !self.is_ready_to_prune() {
            self.backlog.pruning.due = now.mono.plus(SCAN_INTERVAL_MS_MIN);
            return Ok(());
        }

        // Pruning names entries by sequence number, so it would also delete the other branch of a fork that turns out to
        // begin earlier. Wait until the search for the fork point has settled.
        let fork_points = self.own_fork_points(now);
        if self.backlog.pruning.fork_points != fork_points {
            self.backlog.pruning.fork_points = fork_points;
            self.backlog.pruning.scan = None;
            self.backlog.pruning.due = now.mono.plus(SCAN_INTERVAL_MS_MIN);
            return Ok(());
        }

        // Set this before the step, so that a scan that fails or is discarded waits for a whole interval.
        self.backlog.pruning.due = now.mono.plus(interval);
        let mut scan = match self.backlog.pruning.scan.take() {
            Some(scan) => scan,
            None => self.begin_scan(now, retention),
        };
        let snapshot = self.views().reader.snapshot()?;

        if scan.remaining.is_empty() {
            let since = snapshot.stream_after(scan.verified_to, STEP_ROWS)?;
            // A selected record changed during the scan. Discard the scan and start again at the next interval.
            if since
                .rows
                .iter()
                .any(|row| !row.is_notice() && scan.selected.contains(&row.record))
            {
                return Ok(());
            }

            if since.has_more
                && let Some(last) = since.last
            {
                scan.verified_to = last;
            } else {
                let tombstones = std::mem::take(&mut scan.tombstones);
                if self.queue_tombstones(now, tombstones.into_values()) {
                    // Only a later scan can prune these alerts, once every member has their tombstones.
                    self.backlog.pruning.due = soon;
                }
                self.finish_scan(&snapshot, scan);
                return Ok(());
            }
        }

        for _ in 0..STEP_CHANGES {
            scan.scan_next_change(&snapshot);
        }
        self.backlog.pruning.scan = Some(scan);
        self.backlog.pruning.due = now.mono.plus(STEP_INTERVAL_MS);
        Ok(())
    }

    /// Returns whether this node has caught up. Until then, a missing entry could be the edit that keeps an alert active.
    fn is_ready_to_prune(&self) -> bool {
        let is_only_node = self
            .replica
            .trust()
            .nodes()
            .all(|node| node.key == self.me.key);
        let is_in_sync =
            self.backlog.pruning.is_scanning() || self.replica.is_caught_up() || is_only_node;
        is_in_sync && !self.projector.has_work() && !self.projector.has_removal_work()
    }

    fn begin_scan(&self, now: Now, retention: &Retention) -> PruneScan {
        let status = self.replica.status(now);
        let charter = self.replica.trust().charter();
        let member = self.me.member;

        // Use the earlier of our clock and the members' clocks, so that a clock that jumped ahead cannot prune active
        // alerts.
        let today = self.replica.federation_time(now).min(now.wall);
        let period_ms = u64::from(retention.seconds) * 1_000;
        let recent_ms = period_ms.min(charter.current().grace_ms());

        // Withheld edits are missing from the views just like edits that have not arrived.
        let members = charter.current().members.iter().map(|member| member.code);
        let quarantined = members.filter(|member| self.views().origins.is_quarantined(*member));

        let logs = self.own_logs(&status);
        let pruned = &self.replica.removals().for_member(member).pruned;
        PruneScan {
            views: self.views().clone(),
            member,
            horizon: WallMs(today.0.saturating_sub(period_ms)),
            recent: WallMs(today.0.saturating_sub(recent_ms))..now.wall.plus(CLOCK_SKEW_FLAG_MS),
            replicated_heights: self.replicated_heights(&status, retention),
            behind: status
                .behind
                .iter()
                .filter(|(_, lag)| lag.entries > 0)
                .map(|(member, _)| *member)
                .chain(quarantined)
                .collect(),
            has_all_keys: charter
                .sealing_keys(member)
                .all(|key| self.projector.keys().contains(&key)),
            // Entry 0 opens the log, and is pruned only when the log is closed.
            remaining: logs.keys().map(|log| (*log, 1, 0)).collect(),
            logs,
            pruned: pruned.clone(),
            old_keys: BTreeMap::new(),
            pruned_before: pruned.clone(),
            deleted: self.replica.removals().deleted(member).clone(),
            selected: BTreeSet::new(),
            tombstones: BTreeMap::new(),
            verified_to: self.last_position(),
        }
    }

    /// Returns the height of each log that some node of every member has reached, apart from the waived members.
    fn replicated_heights(
        &self,
        status: &ReplicaStatus,
        retention: &Retention,
    ) -> BTreeMap<LogId, u64> {
        let trust = self.replica.trust();
        let mut replicated: BTreeMap<LogId, u64> = status
            .logs
            .iter()
            .map(|log| (log.log, log.head.height))
            .collect();

        for other in &trust.charter().current().members {
            if other.code == self.me.member || retention.waived.contains(&other.code) {
                continue;
            }

            let nodes: Vec<_> = trust
                .nodes()
                .filter(|node| node.member == other.code)
                .map(|node| self.replica.heights_of(&node.key))
                .collect();
            for (log, height) in &mut replicated {
                let theirs = nodes.iter().filter_map(|heights| heights.get(log)).max();
                *height = theirs.copied().unwrap_or(0).min(*height);
            }
        }

        replicated
    }

    /// Returns the pruning limits of each of this member's logs.
    fn own_logs(&self, status: &ReplicaStatus) -> BTreeMap<LogId, OwnLog> {
        let mut logs = BTreeMap::new();
        for log in status
            .logs
            .iter()
            .filter(|log| log.member == self.me.member)
        {
            let written_in = self
                .replica
                .descriptor(&log.log)
                .map(|descriptor| descriptor.incarnation);
            let current = if log.origin == self.me.key {
                Some(status.incarnation)
            } else {
                let origin = status.nodes.iter().find(|node| node.node == log.origin);
                origin.and_then(|node| node.incarnation)
            };
            let is_abandoned = self.views().origins.end_of(&log.log).is_some()
                || (current.is_some() && current != written_in);

            let own = OwnLog {
                height: log.head.height,
                may_close: is_abandoned && log.forked.is_none() && log.ahead == 0,
            };
            logs.insert(log.log, own);
        }

        logs
    }

    fn own_fork_points(&self, now: Now) -> Vec<(LogId, u64)> {
        let logs = self.replica.status(now).logs.into_iter();
        let own = logs.filter(|log| log.member == self.me.member);
        own.filter_map(|log| Some((log.log, log.forked?))).collect()
    }

    /// Queues a checkpoint for the changes that `scan` has selected, if there are any.
    fn finish_scan(&mut self, snapshot: &Snapshot, mut scan: PruneScan) {
        let known = self.replica.removals().for_member(self.me.member).clone();
        // A revocation during the scan restored changes that the scan took as pruned.
        if !scan.pruned_before.without(&known.pruned).is_empty() {
            return;
        }

        // Another node of this member may have signed a checkpoint during the scan.
        scan.pruned.merge(&known.pruned);
        let has_new_changes = scan.justifies_checkpoint(&known.pruned);

        // Only checkpoints that are due are repeated and replaced, because a repetition would outlive a revocation of
        // their signer. One repetition at a time is enough.
        let has_open_repetition = known
            .checkpoints
            .keys()
            .any(|by| known.pruned.has_change(by.log, by.seq, by.index));
        let is_repeating = !has_open_repetition;
        let deleted = self.replica.removals().deleted(self.me.member).clone();
        if is_repeating {
            for old in deleted.checkpoints.keys() {
                if let Some(entry) = scan.views.valid_entry(snapshot, old) {
                    scan.add(&entry, old.index);
                }
            }
        }

        let has_closed_log = self.close_empty_logs(&mut scan, &deleted.pruned);
        let old_keys = scan
            .old_keys
            .get(&self.replica.own_log())
            .map_or(0, Vec::len);
        if old_keys > OLD_KEYS_MAX && old_keys > OLD_KEYS_MAX + self.standing_key_count() {
            self.replica
                .abandon_own_logs(IncarnationReason::Pruned, &mut Vec::new());
        }
        if !has_new_changes && !has_closed_log {
            return;
        }

        tracing::info!(
            records = scan.selected.len(),
            "signing checkpoint to prune records past the retention period"
        );
        let mut ranges = scan.pruned.without(&known.pruned);
        if is_repeating {
            ranges.merge(&deleted.pruned);
        }
        let epoch = self.replica.trust().charter().current().epoch;
        self.queue_statements(encode_checkpoints(epoch, &ranges));
    }

    /// Selects the abandoned logs in which only old key announcements remain. Returns whether there are any.
    ///
    /// Closing a log repeats all its ranges, so they must be among the `deleted` ones, which are due.
    fn close_empty_logs(&self, scan: &mut PruneScan, deleted: &Pruned) -> bool {
        let mut with_keys = deleted.clone();
        let mut has_closed = false;
        for (log, own) in &scan.logs {
            for seq in scan.old_keys.get(log).into_iter().flatten() {
                with_keys.add_entries(*log, seq.0, seq.0);
            }
            for gap in self.views().origins.end_of(log).unwrap_or_default().gaps() {
                with_keys.insert_entries(*log, gap.from, gap.to);
            }

            let Some(last) = own.height.checked_sub(1) else {
                continue;
            };

            if with_keys.has_changes(*log, 1, last)
                && own.may_close
                && !scan.behind.contains(&self.me.member)
                && self.replica.head(log).height == own.height
            {
                scan.pruned.add_entries(*log, 0, last);
                has_closed = true;
            }
        }

        has_closed
    }
}

/// Encodes the checkpoints that prune `pruned` under the retention policy of `epoch`.
pub(crate) fn encode_checkpoints(epoch: u64, pruned: &Pruned) -> Vec<Vec<u8>> {
    let ranges = Vec::from_iter(pruned.ranges());
    let checkpoint = |ranges: &[_]| {
        Statement::Checkpoint {
            epoch,
            ranges: ranges.to_vec(),
        }
        .encode()
    };
    ranges.chunks(STATEMENT_ITEMS_MAX).map(checkpoint).collect()
}

impl PruneScan {
    /// Returns whether the scan has selected enough beyond the `known` ranges to sign a checkpoint.
    ///
    /// A header that was kept as the last of an open log is not enough. That checkpoint would prune its predecessor but
    /// keep its header in turn, so an idle member would never stop signing them.
    fn justifies_checkpoint(&self, known: &Pruned) -> bool {
        let mut with_headers = known.clone();
        for (log, seq, _) in self.pruned.without(known).entry_ranges() {
            if self.logs.get(&log).is_some_and(|own| !own.may_close) {
                with_headers.add_header(log, Seq(seq));
            }
        }
        !self.pruned.without(&with_headers).is_empty()
    }

    /// Returns whether the last change of `alert`, or of a response to it, is old enough for pruning.
    ///
    /// A change was made before it arrived here, so an author whose clock is ahead cannot postpone pruning. A recent
    /// arrival postpones it, so that a stolen key can be revoked before this node acts on a backdated ending.
    fn is_settled(&self, snapshot: &Snapshot, alert: &AlertView) -> Result<bool, CoreError> {
        let responded = alert
            .responses
            .values()
            .map(|response| response.modified_at);
        let authored = responded.fold(alert.modified_at.to_ms(), WallMs::max);
        let latest = snapshot
            .id(alert.id)?
            .map(|id| snapshot.stream_row(id.latest))
            .transpose()?
            .flatten();
        let received = latest.map(|row| row.received);

        let tombstone = match alert.end_reason {
            Some(_) => self
                .views
                .tombstone_arrival(snapshot, alert.id, alert.owner)?,
            None => None,
        };
        let is_recent = [received, tombstone]
            .iter()
            .flatten()
            .any(|at| self.recent.contains(at));
        let changed_at = received.map_or(authored, |at| authored.min(at));
        Ok(!is_recent && changed_at < self.horizon)
    }

    fn scan_next_change(&mut self, snapshot: &Snapshot) {
        let Some((log, seq, index)) = self.remaining.pop() else {
            return;
        };

        let end = self.views.origins.end_of(&log);
        let seq = self.pruned.next_required(log, end.as_ref(), seq);
        if seq >= self.replicated_heights[&log] {
            return;
        }

        // Keep entries that cannot be read or decrypted.
        let Ok(entry) = self.views.entry(snapshot, log, Seq(seq)) else {
            self.remaining.push((log, seq + 1, 0));
            return;
        };

        // HLC timestamps increase along a log, so all later entries are also too recent.
        if entry.entry.header.hlc.wall() >= self.horizon {
            return;
        }

        // Later entries may still need the key, so an announcement is removed only with its whole log.
        if entry.entry.header.is_announcement() {
            self.old_keys.entry(log).or_default().push(Seq(seq));
            self.remaining.push((log, seq + 1, 0));
            return;
        }

        let group = self
            .prune_group(snapshot, &entry, index)
            .unwrap_or_default();

        // Once a quarter of the range limit is used, only prune changes that extend an existing range.
        let has_capacity =
            self.pruned.ranges().len() < RANGES_MAX / 4 || self.pruned.has_entry(log, seq - 1);
        if has_capacity && group.iter().all(|(entry, _)| self.is_replicated(entry)) {
            for (entry, index) in group.iter() {
                self.add(entry, *index);
            }
        }

        let is_done =
            index + 1 >= entry.entry.header.change_count || self.pruned.has_entry(log, seq);
        self.remaining.push(if is_done {
            (log, seq + 1, 0)
        } else {
            (log, seq, index + 1)
        });
    }

    /// Returns this member's changes that must be pruned together with the given change, including that change. Returns
    /// an empty list if the change must be kept.
    fn prune_group(
        &mut self,
        snapshot: &Snapshot,
        entry: &Arc<DecodedEntry>,
        index: u16,
    ) -> Result<Group, CoreError> {
        let header = &entry.entry.header;
        let mut group = vec![(entry.clone(), index)];
        if self.pruned.has_change(header.log, header.seq, index) {
            // The change is already pruned, but its header may have been kept because it was the last in the log.
            return Ok(group);
        }
        match entry.statement(index) {
            Some(
                Statement::DeleteNow { .. }
                | Statement::Expedite { .. }
                | Statement::Confirm { .. }
                | Statement::UnknownHint { .. },
            ) => return Ok(group),
            // Pruning it could bring back what it has erased at upgraded nodes.
            Some(Statement::Newer { .. }) => return Ok(Vec::new()),
            Some(Statement::Erase {
                mut changes,
                mut ranges,
                ..
            }) => {
                ranges.retain(|range| !self.pruned.has_entry(range.log, range.entries().from));
                let Some(parts) = self.views.changes_in(snapshot, &ranges) else {
                    return Ok(Vec::new());
                };

                changes.extend(parts.into_iter().map(|part| (part, RecordId([0; 16]))));
                return self.erasure_group(snapshot, &changes, group);
            }
            _ => {}
        }

        // A sealed record may only appear to be gone if this node lacks one of its member's keys.
        let can_decrypt = !entry.is_sealed() || self.has_all_keys;
        let sees_all = can_decrypt && self.behind.is_empty();
        let is_gone = |record| -> Result<bool, CoreError> {
            Ok(sees_all
                && !has_position(snapshot, record)?
                && !is_in_grace_period(snapshot, record)?)
        };
        let record = match entry.change(index)? {
            Change::Create(create) => record_id(self.member, &create),
            Change::Withdrawal(_) => return Ok(group),
            Change::Edit(edit) if is_gone(edit.record)? => {
                self.selected.insert(edit.record);
                return Ok(group);
            }
            _ => return Ok(Vec::new()),
        };

        let mut records = Vec::new();
        match self.views.view(snapshot, record)? {
            Some(View::Alert(alert)) => {
                if !self.is_past_retention(snapshot, &alert, can_decrypt)?
                    || self.awaits_tombstone(snapshot, &alert)?
                {
                    return Ok(Vec::new());
                }
                records.extend(alert.all_parts().into_iter().map(|part| part.id));
                records.extend(alert.file_parts(self.member));
            }
            Some(View::Part(part)) if is_gone(part.alert)? => {}
            _ => return Ok(Vec::new()),
        }
        records.push(record);

        for record in records {
            for (entry, index) in self.views.changes_of(snapshot, record)? {
                if entry.origin.member == self.member {
                    group.push((entry, index));
                }
            }
        }
        self.selected.insert(record);
        Ok(group)
    }

    /// Completes the `group` of an erase statement with this member's share of its `changes`. Returns an empty list if
    /// the statement must be kept.
    fn erasure_group(
        &self,
        snapshot: &Snapshot,
        changes: &[(ChangeRef, RecordId)],
        mut group: Group,
    ) -> Result<Group, CoreError> {
        // Pruning repeats the erasure, so it must be valid and due.
        if !changes
            .iter()
            .all(|(change, _)| self.deleted.contains(change))
        {
            return Ok(Vec::new());
        }

        // Keep the statement while recent changes remain: a member that receives it late needs it to erase its responses.
        let records: BTreeSet<RecordId> = changes
            .iter()
            .map(|(change, record)| self.views.origins.masked_record(change, *record))
            .collect();
        for record in records {
            let left = self.views.changes_of(snapshot, record)?;
            if left
                .iter()
                .any(|(entry, _)| entry.entry.header.hlc.wall() >= self.horizon)
            {
                return Ok(Vec::new());
            }
        }

        for (change, _) in changes {
            if !self.logs.contains_key(&change.log)
                || self.pruned.has_change(change.log, change.seq, change.index)
            {
                continue;
            }
            let Some(erased) = self.views.valid_entry(snapshot, change) else {
                return Ok(Vec::new());
            };
            group.push((erased, change.index));
        }
        Ok(group)
    }

    /// Returns whether `alert` ended or expired before the cutoff, and no edit that this node lacks can contradict that.
    fn is_past_retention(
        &self,
        snapshot: &Snapshot,
        alert: &AlertView,
        can_decrypt: bool,
    ) -> Result<bool, CoreError> {
        let has_ended = alert.status != AlertStatus::Active && !alert.cancel_disputed;
        let is_old =
            (has_ended || alert.expired_at(self.horizon)) && self.is_settled(snapshot, alert)?;

        let is_writer_behind = alert
            .writers
            .iter()
            .any(|writer| self.behind.contains(writer));

        // An edit that this node cannot decrypt may have extended the expiry.
        Ok(is_old && !is_writer_behind && (can_decrypt || has_ended))
    }

    /// Returns whether `alert` needs a tombstone that not every member has yet. Schedules the tombstone if it is missing.
    fn awaits_tombstone(
        &mut self,
        snapshot: &Snapshot,
        alert: &AlertView,
    ) -> Result<bool, CoreError> {
        let tombstone = match crate::tombstones::for_pruning(&self.views, snapshot, alert) {
            Ok(Some(tombstone)) => tombstone,
            Ok(None) => return Ok(false),
            // The next scan tries again.
            Err(_) => return Ok(true),
        };

        let mut stored = self.views.tombstones(snapshot, alert.id, self.member)?;
        // An alert that a writer has ended needs its own tombstone, even if it was erased and restored.
        stored.retain(|(stored, _)| stored.erased.is_none() || alert.end_reason.is_some());
        if stored.iter().any(|(_, entry)| self.is_replicated(entry)) {
            return Ok(false);
        }

        if stored.is_empty() && self.tombstones.len() < SCAN_TOMBSTONES_MAX {
            self.tombstones.insert(alert.id, tombstone);
        }
        Ok(true)
    }

    /// Returns whether every member has replicated `entry`, or a revocation has cut it off.
    ///
    /// Heights do not cover entries past a fork, so those are never pruned.
    fn is_replicated(&self, entry: &DecodedEntry) -> bool {
        self.views.is_past_end(entry)
            || self
                .replicated_heights
                .get(&entry.stored)
                .is_some_and(|height| entry.entry.header.seq.0 < *height)
    }

    fn add(&mut self, entry: &DecodedEntry, index: u16) {
        let header = &entry.entry.header;
        let Some(log) = self
            .logs
            .get(&entry.stored)
            .filter(|log| header.seq.0 < log.height && index < header.change_count)
        else {
            return;
        };

        self.pruned
            .add_change(header.log, header.seq, index, header.change_count);

        // Keep the last header, because it is the log's head in every frontier.
        if header.seq.0 + 1 < log.height {
            self.pruned.add_header(header.log, header.seq);
        }
    }
}
