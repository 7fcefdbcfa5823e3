//! Priority inheritance: an urgent edit names the entries that it depends on and could overtake
//! (docs/design/gossip.md).
//!
//! Requests for receipts are published in the same way, because relays cannot tell a sealed question from other responses.

use std::collections::{BTreeMap, BTreeSet};

use vatra_projection::views::all_positions;
use vatra_protocol::erasure::{STATEMENT_ITEMS_MAX, Statement};
use vatra_protocol::{Class, EntryHeader, LogId, RecordId};
use vatra_replica::{Effect, Input, Now, is_full_batch};
use vatra_schema::{Change, Edit, SectionId};
use vatra_store::Snapshot;

use crate::calls::UNTRACKED_TOKEN;
use crate::local::Writes;
use crate::quota::is_ending;
use crate::{CoreError, NodeCore};

/// Number of entries before an edit that arrive with it or earlier, unless their class is less urgent.
const NEAR_ENTRIES: u64 = 8;
/// Maximum number of equally urgent entries that one edit names. While a node is away, it would name its whole history.
const EQUAL_DEPENDENCIES_MAX: usize = 16;

impl NodeCore {
    /// Returns the entries that the edits in `writes` need, that could arrive later, and that some node may not have.
    pub(crate) fn delayed_dependencies(
        &self,
        snapshot: &Snapshot,
        writes: &Writes,
    ) -> BTreeSet<(LogId, u64)> {
        let mut needed = BTreeSet::new();
        if !writes.class.is_prioritised() {
            return needed;
        }

        for change in writes.own.iter().chain(&writes.versions) {
            let is_exercise = change
                .audience()
                .is_some_and(|audience| audience.exercise().is_some());
            if let Change::Edit(edit) = change
                && (edit.section == SectionId::Core || writes.class.is_urgent())
                && !is_exercise
            {
                // The edit is valid without the hint, so a read error must not fail it.
                needed.extend(
                    self.dependencies_of(snapshot, edit, writes.class)
                        .unwrap_or_default(),
                );
            }
        }

        needed
    }

    /// Returns the class of a follow-up that hides `record` from readers, such as a raised label or an erasure.
    ///
    /// A node that has yet to receive a flash alert must not get it ahead of that change, so the change is then flash too.
    pub(crate) fn class_of_restriction(&self, snapshot: &Snapshot, record: RecordId) -> Class {
        let create = || {
            let position = snapshot.id(record).ok()??.created;
            let row = snapshot.stream_row(position).ok()??;
            let entry = self.views().entry(snapshot, row.log, row.seq).ok()?;
            Some(entry.entry.header)
        };

        match create() {
            Some(header) if header.class != Class::Flash || self.is_everywhere(&header) => {
                Class::FollowUp
            }
            _ => Class::Flash,
        }
    }

    /// Publishes the dependencies and the requests for receipts that calls have collected.
    pub(crate) fn publish_expedited(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let expedited = std::mem::take(&mut self.calls.expedited);
        let expedite = |entries| Statement::Expedite { entries };
        self.publish_lists(now, expedited, expedite, effects);

        let unconfirmed = std::mem::take(&mut self.calls.unconfirmed);
        let confirm = |entries| Statement::Confirm { entries };
        self.publish_lists(now, unconfirmed, confirm, effects);
    }

    /// Publishes each list of entries in its class, in as many statements as it needs.
    fn publish_lists(
        &mut self,
        now: Now,
        lists: BTreeMap<Class, BTreeSet<(LogId, u64)>>,
        statement_of: impl Fn(Vec<(LogId, u64)>) -> Statement,
        effects: &mut Vec<Effect>,
    ) {
        for (class, list) in lists {
            for entries in Vec::from_iter(list).chunks(STATEMENT_ITEMS_MAX) {
                let statement = statement_of(entries.to_vec());
                let input = Input::Publish {
                    token: UNTRACKED_TOKEN,
                    readers: None,
                    class,
                    changes: vec![statement.encode()],
                };
                self.replica.handle(now, input, effects);
            }
        }
    }

    fn dependencies_of(
        &self,
        snapshot: &Snapshot,
        edit: &Edit,
        class: Class,
    ) -> Result<Vec<(LogId, u64)>, CoreError> {
        let positions = all_positions(snapshot, edit.record)?;
        let mut unvisited = BTreeSet::from_iter(edit.deps.iter().copied());
        if let Some(stamp) = edit.stamp
            && let Some(record) = self.views().record(snapshot, edit.record)?
        {
            unvisited.extend(record.raise_to(stamp));
        }

        let mut needed = Vec::new();
        let mut equal_count = 0;

        // Go from the newest change to the oldest, because each change reveals further dependencies among the earlier
        // ones.
        for (nth, position) in positions.into_iter().enumerate().rev() {
            // A co-writer's edit needs the create without listing it.
            let is_create = nth == 0;
            if unvisited.is_empty() && !is_create {
                continue;
            }

            // A follow-up means nothing to a node that does not have the record yet.
            if is_create && class == Class::FollowUp {
                continue;
            }

            let Some(row) = snapshot.stream_row(position)? else {
                continue;
            };
            let entry = self.views().entry(snapshot, row.log, row.seq)?;
            let header = &entry.entry.header;
            let is_listed = unvisited.remove(&entry.change_id(row.change_index));
            let is_dependency = is_listed || (is_create && entry.origin.member != self.me.member);
            if !is_dependency {
                continue;
            }

            // Catch-up fetches the newest entries first, so an earlier change can be far behind although it is as urgent.
            // An ending does not hurry such a create, or a returning node would fetch every ended alert ahead of its turn.
            if header.class <= class {
                let can_wait = is_create && is_ending(edit);
                let is_behind = class.is_urgent()
                    && !can_wait
                    && !self.is_near(header)
                    && !self.is_everywhere(header);
                if !is_behind || equal_count == EQUAL_DEPENDENCIES_MAX {
                    continue;
                }
                equal_count += 1;
            }

            if let Change::Edit(earlier) = entry.change(row.change_index)? {
                unvisited.extend(earlier.deps);
            }
            if !self.is_everywhere(header) {
                needed.push((header.log, header.seq.0));
            }
        }

        Ok(needed)
    }

    /// Returns whether an entry is among the last [`NEAR_ENTRIES`] of this node's log, and is not part of an import.
    fn is_near(&self, header: &EntryHeader) -> bool {
        // The last entries of an import are pushed behind all its others.
        if is_full_batch(header) {
            return false;
        }

        let log = self.replica.own_log();
        header.log == log && header.seq.0 + NEAR_ENTRIES >= self.replica.head(&log).height
    }

    /// Returns whether all known nodes have an entry, and every member has such a node.
    fn is_everywhere(&self, header: &EntryHeader) -> bool {
        let trust = self.replica.trust();
        let reach = self.replica.reach(&header.log, header.seq);
        let members =
            BTreeSet::from_iter(reach.holders.iter().filter_map(|node| trust.member(node)));
        reach.others.is_empty() && members.len() == trust.charter().current().members.len()
    }
}
