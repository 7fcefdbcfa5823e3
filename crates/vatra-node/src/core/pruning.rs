//! Pruning: now and then a node looks through its member's logs for what has outlived the charter's retention, and signs a
//! checkpoint. Clocks decide only what a member signs; all nodes then drop the same.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_model::charter::Retention;
use vatra_model::erasure::{Pruned, RANGES_MAX, STATEMENT_ITEMS_MAX, Statement};
use vatra_model::schema::enums::AlertStatus;
use vatra_model::view::View;
use vatra_model::{Change, LogId, MemberCode, MonoMs, Position, RecordId, Seq, WallMs, record_id};
use vatra_projection::views::{DecodedEntry, Views, has_position};
use vatra_replica::{IncarnationReason, Now};
use vatra_store::Snapshot;

use super::NodeCore;
use super::erasure::PACE_MS;

/// Least and most time between two searches, in milliseconds; between these it is an eighth of the retention.
const EVERY_MS: (u64, u64) = (2_000, 86_400_000);
/// Time after a start in which a node hears what the others hold, in milliseconds.
const FIRST_MS: u64 = 120_000;
/// Changes, and rows of the stream, that one step looks at.
const STEP_CHANGES: usize = 32;
const STEP_ROWS: usize = 2_048;
/// With so many sealed logs of which nothing is left, a node begins a new incarnation, so that they can be closed.
const IDLE_LOGS_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Pruning {
    /// The retention that `due` was set for.
    retention: Option<Retention>,
    due: MonoMs,
    search: Option<Search>,
}

impl Pruning {
    pub(super) fn is_at_work(&self) -> bool {
        self.search.is_some()
    }
}

/// A log of this member.
#[derive(Clone, Copy)]
struct OwnLog {
    /// Places below this may be pruned: they are held without a gap, and lie before any fork.
    height: u64,
    /// Nobody writes it any more, and it is not forked.
    may_close: bool,
}

struct Search {
    views: Arc<Views>,
    member: MemberCode,
    /// What ended before this goes.
    cutoff: WallMs,
    /// How far every member holds each log.
    held: BTreeMap<LogId, u64>,
    /// Members that have written more than is held here.
    behind: BTreeSet<MemberCode>,
    /// This node has every sealing key that its member ever had.
    has_all_keys: bool,
    logs: BTreeMap<LogId, OwnLog>,
    /// Logs that are left to look through, each with its next change.
    left: Vec<(LogId, u64, u16)>,
    pruned: Pruned,
    chosen: BTreeSet<RecordId>,
    /// A chosen record that changed after this position may be in force again.
    unchanged_to: Position,
}

impl NodeCore {
    pub(super) fn pruning_due(&self) -> Option<MonoMs> {
        self.backlog.pruning.retention.as_ref().map(|_| self.backlog.pruning.due)
    }

    pub(super) fn continue_pruning(&mut self, now: Now) -> anyhow::Result<()> {
        let retention = &self.replica.trust().charter().current().retention;
        let every = retention
            .as_ref()
            .map_or(0, |retention| u64::from(retention.seconds) * 1_000 / 8)
            .clamp(EVERY_MS.0, EVERY_MS.1);
        if self.backlog.pruning.retention != *retention {
            self.backlog.pruning =
                Pruning { retention: retention.clone(), due: now.mono.plus(every.min(FIRST_MS)), search: None };
        }
        let Some(retention) = retention.as_ref().filter(|_| self.backlog.pruning.due <= now.mono) else {
            return Ok(());
        };
        // What is still to come may be the edit that keeps an alert in force.
        let is_informed = self.backlog.pruning.is_at_work()
            || self.replica.is_level()
            || self.replica.trust().nodes().all(|node| node.key == self.me.key);
        if !is_informed || self.projector.has_work() || self.projector.is_forgetting() {
            self.backlog.pruning.due = now.mono.plus(EVERY_MS.0);
            return Ok(());
        }
        self.backlog.pruning.due = now.mono.plus(every);
        let mut search = self.backlog.pruning.search.take().unwrap_or_else(|| self.begin_search(now, retention));
        let snapshot = self.views().reader.snapshot()?;
        if search.left.is_empty() {
            let since = snapshot.stream_after(search.unchanged_to, STEP_ROWS)?;
            if since.rows.iter().any(|row| !row.is_notice() && search.chosen.contains(&row.record)) {
                return Ok(());
            }
            match since.last.filter(|_| since.is_cut) {
                Some(last) => search.unchanged_to = last,
                None => {
                    self.finish_search(&snapshot, search);
                    return Ok(());
                }
            }
        }
        (0..STEP_CHANGES).for_each(|_| search.look_at_next(&snapshot));
        (self.backlog.pruning.search, self.backlog.pruning.due) = (Some(search), now.mono.plus(PACE_MS));
        Ok(())
    }

    fn begin_search(&self, now: Now, retention: &Retention) -> Search {
        let (status, trust, member) = (self.replica.status(now), self.replica.trust(), self.me.member);
        let mut held = BTreeMap::from_iter(status.logs.iter().map(|log| (log.log, log.head.height)));
        let members = trust.charter().current().members.iter().map(|other| other.code);
        for other in members.filter(|other| *other != member && !retention.waived.contains(other)) {
            let nodes = Vec::from_iter(
                trust.nodes().filter(|node| node.member == other).map(|node| self.replica.heights_of(&node.key)),
            );
            for (log, height) in &mut held {
                *height =
                    nodes.iter().filter_map(|heights| heights.get(log)).max().map_or(0, |theirs| *theirs.min(height));
            }
        }
        let own = status.logs.iter().filter(|log| log.member == member).map(|log| {
            let written_in = self.replica.descriptor(&log.log).map(|descriptor| descriptor.incarnation);
            let heard = status.nodes.iter().find(|node| node.node == log.origin).and_then(|node| node.incarnation);
            let present = if log.origin == self.me.key { Some(status.incarnation) } else { heard };
            let is_left =
                trust.charter().is_revoked(member, &log.origin) || (present.is_some() && present != written_in);
            (log.log, OwnLog { height: log.head.height, may_close: is_left && log.forked.is_none() && log.ahead == 0 })
        });
        let logs = BTreeMap::from_iter(own);
        // A clock that has jumped ahead must not prune what is in force.
        let today = self.replica.clock_of_others().map_or(now.wall, |theirs| theirs.min(now.wall));
        Search {
            views: self.views().clone(),
            member,
            cutoff: WallMs(today.0.saturating_sub(u64::from(retention.seconds) * 1_000)),
            held,
            behind: status.behind.iter().filter(|(_, lag)| lag.entries > 0).map(|(member, _)| *member).collect(),
            has_all_keys: trust.charter().sealing_keys(member).all(|key| self.projector.keys().holds(&key)),
            left: logs.keys().map(|log| (*log, 1, 0)).collect(),
            logs,
            pruned: self.replica.forgotten().of(member).pruned.clone(),
            chosen: BTreeSet::new(),
            unchanged_to: Position(self.disk.next_position().0 - 1),
        }
    }

    fn finish_search(&mut self, snapshot: &Snapshot, mut search: Search) {
        let known = self.replica.forgotten().of(self.me.member).clone();
        // Another node of this member may have signed a checkpoint meanwhile.
        search.pruned.merge(&known.pruned);
        let mut is_news = search.pruned != known.pruned;
        for old in &known.checkpoints {
            search.views.valid_entry(snapshot, old).into_iter().for_each(|entry| search.add(&entry, old.index));
        }
        let mut idle = 0;
        for (log, own) in &search.logs {
            let Some(last) = own.height.checked_sub(1).filter(|last| search.pruned.has_changes(*log, 1, *last)) else {
                continue;
            };
            idle += usize::from(self.replica.is_own(log));
            if own.may_close && !search.behind.contains(&self.me.member) && self.replica.head(log).height == own.height
            {
                search.pruned.add_change(*log, Seq(0), 0, 1);
                [0, last].into_iter().for_each(|seq| search.pruned.add_header(*log, Seq(seq)));
                is_news = true;
            }
        }
        if idle > IDLE_LOGS_MAX {
            self.replica.leave_own_logs(IncarnationReason::Pruned, &mut Vec::new());
        }
        if is_news {
            tracing::info!(
                records = search.chosen.len(),
                "a checkpoint prunes what has outlived the charter's retention"
            );
            self.sign_checkpoint(&search.pruned);
        }
    }

    fn sign_checkpoint(&mut self, pruned: &Pruned) {
        let ranges = Vec::from_iter(pruned.ranges());
        self.sign_later(
            ranges.chunks(STATEMENT_ITEMS_MAX).map(|ranges| Statement::Checkpoint(ranges.to_vec()).encode()).collect(),
        );
    }

    /// Signs all again if the valid checkpoints that are held here do not say all that this member has pruned.
    pub(super) fn repeat_lost_checkpoint(&mut self, snapshot: &Snapshot) {
        let (known, mut said) = (self.replica.forgotten().of(self.me.member).clone(), Pruned::default());
        for by in &known.checkpoints {
            if let Some(Statement::Checkpoint(ranges)) =
                self.views().valid_entry(snapshot, by).and_then(|entry| entry.statement(by.index))
            {
                ranges.into_iter().for_each(|range| said.insert(range));
            }
        }
        if said != known.pruned {
            self.sign_checkpoint(&known.pruned);
        }
    }
}

impl Search {
    fn look_at_next(&mut self, snapshot: &Snapshot) {
        let Some((log, seq, index)) = self.left.pop() else { return };
        let seq = self.pruned.next_kept(log, seq);
        if seq >= self.held[&log] {
            return;
        }
        // What cannot be read or opened stays.
        let Ok(entry) = self.views.entry(snapshot, log, Seq(seq)) else { return self.left.push((log, seq + 1, 0)) };
        // Stamps grow along a log.
        if entry.entry.header.hlc.wall() >= self.cutoff {
            return;
        }
        let going = self.going_with(snapshot, &entry, index).unwrap_or_default();
        // Near the bound only such go as join a range.
        let has_room = self.pruned.ranges().len() < RANGES_MAX / 2 || self.pruned.has_entry(log, seq - 1);
        if has_room && going.iter().all(|(entry, _)| self.is_held(entry)) {
            going.iter().for_each(|(entry, index)| self.add(entry, *index));
        }
        let is_done = index + 1 >= entry.entry.header.change_count || self.pruned.has_entry(log, seq);
        self.left.push(if is_done { (log, seq + 1, 0) } else { (log, seq, index + 1) });
    }

    /// The changes of this member that go if this one does, itself among them; none if it stays.
    fn going_with(
        &mut self,
        snapshot: &Snapshot,
        entry: &Arc<DecodedEntry>,
        index: u16,
    ) -> anyhow::Result<Vec<(Arc<DecodedEntry>, u16)>> {
        let (views, header, mut going) = (&self.views, &entry.entry.header, vec![(entry.clone(), index)]);
        if self.pruned.has_change(header.log, header.seq, index) {
            // Its header may have stayed as the last of the log.
            return Ok(going);
        }
        if let Some(Statement::Erase { changes, .. }) = entry.statement(index) {
            // A member that hears of it late needs the statement to erase its answers.
            for record in
                BTreeSet::from_iter(changes.iter().map(|(change, record)| views.origins.masked_record(change, *record)))
            {
                if views
                    .changes_of(snapshot, record)?
                    .iter()
                    .any(|(left, _)| left.entry.header.hlc.wall() >= self.cutoff)
                {
                    return Ok(Vec::new());
                }
            }
            let own = changes.iter().map(|(change, _)| change).filter(|change| self.logs.contains_key(&change.log));
            for change in own.filter(|change| !self.pruned.has_change(change.log, change.seq, change.index)) {
                let Some(erased) = views.valid_entry(snapshot, change) else { return Ok(Vec::new()) };
                going.push((erased, change.index));
            }
            return Ok(going);
        }
        // A sealed record may only seem gone, to a node that lacks one of its member's keys.
        let opens_all = !entry.origin.is_sealed() || self.has_all_keys;
        let sees_all = opens_all && self.behind.is_empty();
        let is_gone = |record| has_position(snapshot, record).map(|has| !has && sees_all);
        let record = match entry.change(index)? {
            Change::Create(create) => record_id(self.member, &create),
            Change::Edit(edit) if is_gone(edit.record)? => {
                self.chosen.insert(edit.record);
                return Ok(going);
            }
            _ => return Ok(Vec::new()),
        };
        let parts = match views.view(snapshot, record)? {
            Some(View::Alert(alert)) => {
                let has_ended = alert.status != AlertStatus::Active && !alert.cancel_disputed;
                let is_old =
                    (has_ended || alert.expired_at(self.cutoff)) && alert.modified_at.0 / 1_000 < self.cutoff.0;
                let may_lack_edit =
                    alert.writers.iter().any(|writer| self.behind.contains(writer)) || !(opens_all || has_ended);
                if !is_old || may_lack_edit {
                    return Ok(Vec::new());
                }
                alert.all_parts()
            }
            Some(View::Part(part)) if is_gone(part.alert)? => Vec::new(),
            _ => return Ok(Vec::new()),
        };
        for record in parts.iter().map(|part| part.id).chain([record]) {
            going.extend(
                views.changes_of(snapshot, record)?.into_iter().filter(|(entry, _)| entry.origin.member == self.member),
            );
        }
        self.chosen.insert(record);
        Ok(going)
    }

    /// Whether every member holds an entry. Heights say nothing of what lies past a fork, so that is never pruned.
    fn is_held(&self, entry: &DecodedEntry) -> bool {
        self.views.is_past_end(entry)
            || self.held.get(&entry.stored).is_some_and(|height| entry.entry.header.seq.0 < *height)
    }

    fn add(&mut self, entry: &DecodedEntry, index: u16) {
        let header = &entry.entry.header;
        let Some(log) =
            self.logs.get(&entry.stored).filter(|log| header.seq.0 < log.height && index < header.change_count)
        else {
            return;
        };
        self.pruned.add_change(header.log, header.seq, index, header.change_count);
        // The last header is the head of the log in every frontier.
        if header.seq.0 + 1 < log.height {
            self.pruned.add_header(header.log, header.seq);
        }
    }
}
