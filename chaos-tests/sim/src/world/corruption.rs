//! Bit rot: injection of corrupt rows, their detection, and their repair or loss.

use std::collections::BTreeSet;

use vatra_core::Request;
use vatra_core::error_chain;
use vatra_core::rebuild::StoreOwner;
use vatra_core::serve::{ResponseFrame, serve};
use vatra_formats::Formats;
use vatra_protocol::{LogId, Seq};
use vatra_replica::Input;
use vatra_store::{PAGE_ROWS_MAX, PageLimits, Space};

use crate::checks::o1_corruption;
use crate::checks::p9_priority::Rank;
use crate::disk::{Backup, Keep};
use crate::injected_bugs::Bug;
use crate::world::{Event, World};

/// Delay before a node repairs corrupt rows other than entries, in microseconds.
const REPAIR_AFTER_US: u64 = 1_000_000;

impl World {
    /// Corrupts up to `rows` random entries on the disk of `node`.
    pub fn flip_bits(&mut self, node: usize, rows: usize) {
        let disk = self.nodes[node].disk.durable();
        let kept = disk
            .entries
            .keys()
            .filter(|(log, seq)| !disk.is_pruned(log, *seq));
        let mut slots: Vec<(LogId, u64)> = kept.copied().collect();
        self.fault_rng.shuffle(&mut slots);

        for slot in slots.into_iter().take(rows) {
            let bit = self.fault_rng.below(1 << 20) as usize;
            if self.nodes[node].disk.corrupt.insert(slot) {
                self.tally.count_fault("flips");
                if !self.has_bug(Bug::CorruptRowServed) {
                    let (log, seq) = slot;
                    self.nodes[node].disk.flip(log, seq, bit);
                }
            }
        }
    }

    /// Corrupts up to `rows` random derived rows on the disk of `node`. The node detects them at its next scrub.
    pub fn flip_index_bits(&mut self, node: usize, rows: usize) {
        for _ in 0..rows {
            let is_hit = self.nodes[node].disk.flip_index(&mut self.fault_rng);
            self.tally.count_faults("index_flips", u64::from(is_hit));
        }
    }

    /// Scrubs the store of `node`. Corrupt entries are fetched again, and any other corruption triggers a rebuild of
    /// the store.
    pub fn scrub(&mut self, node: usize) {
        let Some(core) = &self.nodes[node].core else {
            return;
        };

        let reader = &core.views().reader;
        for space in Space::ALL {
            let mut after = None;
            loop {
                let page = reader
                    .scrub(space, after.as_deref(), PageLimits::rows(PAGE_ROWS_MAX))
                    .expect("an in-memory store is readable");
                if !page.has_more {
                    break;
                }
                after = page.last;
            }
        }

        if reader.needs_rebuild() {
            return self.repair_store(node, self.nodes[node].run);
        }

        self.nodes[node].disk.has_corrupt_index = false;
        self.inbox.push_back((node, Input::Tick));
        self.drain();
    }

    /// Schedules a rebuild if the node has encountered corrupt rows other than entries.
    pub(crate) fn schedule_repair(&mut self, node: usize) {
        let run = self.nodes[node].run;
        let core = &self.nodes[node].core;
        if core
            .as_ref()
            .is_some_and(|core| core.views().reader.needs_rebuild())
        {
            self.schedule(self.now_us + REPAIR_AFTER_US, Event::Repair { node, run });
        }
    }

    /// Rebuilds the store of `node`, unless its process has stopped or restarted since `run`.
    pub(crate) fn repair_store(&mut self, node: usize, run: u64) {
        if self.nodes[node].run != run || self.nodes[node].core.is_none() {
            return;
        }

        // The rows derived from an unreadable entry cannot be found when it is erased or pruned, which takes a rebuild.
        let disk = &self.nodes[node].disk;
        let is_expected =
            disk.has_corrupt_index || (disk.had_unreadable && disk.durable().has_removals());
        if !is_expected {
            self.violation(format!("node {node} reports intact rows as corrupt (O1)"));
        }

        self.tally.count_fault("index_repairs");
        self.rebuild_store(node, None);
        self.start(node);
    }

    /// Rebuilds the store of a starting node if it is too corrupt to be opened.
    pub(crate) fn repair_before_start(&mut self, node: usize) {
        if !self.nodes[node].disk.can_open_store() {
            self.tally.count_fault("index_repairs");
            self.rebuild_store(node, None);
        }
    }

    /// Restores `backup` on a stopped node, as `vatra node restore` does.
    ///
    /// The disk model does not merge two stores, so one that lacks entries of the backup is discarded first.
    pub fn restore_backup(&mut self, node: usize, backup: Backup) {
        let disk = &self.nodes[node].disk;
        let is_stored =
            |key| disk.durable().entries.contains_key(key) && !disk.unreadable.contains(key);

        if backup.image.entries.keys().all(is_stored) {
            self.rebuild_store(node, Some(&backup));
        } else {
            self.restore(node, backup);
            self.rebuild_store(node, None);
        }
    }

    /// Stops `node`, and rebuilds its store from the readable rows and from `backup`.
    fn rebuild_store(&mut self, node: usize, backup: Option<&Backup>) {
        self.crash(node, Keep::Unsynced);

        // Unreadable entries are dropped. Catch-up restores those that other nodes store.
        let unreadable = self.nodes[node].disk.unreadable.clone();
        self.drop_rows(node, unreadable);

        let stopped = &mut self.nodes[node];
        let now = stopped.now(self.now_us).wall;
        let site = &stopped.site;
        let scheme = self.setup.scheme();
        let crash_marker = Box::default();
        let owner = StoreOwner {
            formats: &Formats,
            certificate: &site.certificate,
            charter: &site.charter,
            scheme,
            keys: site.sealing_keys(),
            workers: Default::default(),
            crash_marker,
        };
        stopped.disk.repair(owner, backup, now);
    }

    /// Reads the response to a catch-up request from the node's store, and queues its frames.
    pub(crate) fn serve(&mut self, index: usize, to: usize, request: Request) {
        if matches!(request, Request::Range { .. }) && self.withholds_response(index) {
            return;
        }
        let Some(core) = &self.nodes[index].core else {
            return;
        };

        let views = core.views().clone();
        let reader = &views.reader;
        let lane = self.response_lane(&request);
        let rank = Rank::of_response(&request);
        let corrupt_before = reader.corrupt_count();
        let mut frames = Vec::new();
        let mut rest = Some(request);
        while let Some(request) = rest {
            let result = serve(&views, &mut self.packer, request, |_, frame| {
                frames.push(frame);
                Ok::<_, !>(true)
            });
            rest = result.unwrap_or_else(|error| {
                self.violation(format!(
                    "node {index} failed to serve a request: {} (O1)",
                    error_chain(&error)
                ));
                None
            });
        }

        let corrupt_reads = reader.corrupt_count() - corrupt_before;
        self.tally.count_faults("flips_read", corrupt_reads);
        if corrupt_reads > 0 {
            // The core collects the corrupt entries from the store in its next round.
            self.inbox.push_back((index, Input::Tick));
        }

        for frame in &frames {
            if let ResponseFrame::Entries { entries, .. } = frame
                && let Some(corrupt) = o1_corruption::first_corrupt(&self.nodes[index], entries)
            {
                self.violation(format!("node {index} sent the corrupt row {corrupt} (O1)"));
            }
        }

        if self.has_bug(Bug::DuplicateResponses) {
            frames.extend(frames.clone());
        }

        self.nodes[index]
            .serving
            .entry((to, lane))
            .or_default()
            .extend(frames.into_iter().map(|frame| (frame, rank)));
    }

    /// Removes from the disk model the corrupt entries that the replica treats as missing after a start, and will
    /// request from peers.
    pub(crate) fn drop_corrupt(&mut self, node: usize) {
        let started = &self.nodes[node];
        let Some(replica) = started.replica() else {
            return;
        };

        let is_missing = |(log, seq): &&(LogId, u64)| !replica.has_entry(log, Seq(*seq));
        let missing: BTreeSet<(LogId, u64)> = started
            .disk
            .corrupt
            .iter()
            .filter(is_missing)
            .copied()
            .collect();
        self.drop_rows(node, missing);
    }

    /// Rebuilds the store of `node` if it has corrupt strays, or corrupt entries that no other node in `among` can
    /// supply.
    pub(crate) fn discard_irreparable(&mut self, node: usize, among: &[usize]) {
        let has = |other: usize, slot: &(LogId, u64)| {
            // An entry on another branch of a fork is not a copy.
            let own = &self.nodes[node];
            let other = &self.nodes[other];
            let hash = own.disk.durable().hash(slot.0, slot.1);
            other.disk.durable().hash(slot.0, slot.1) == hash && !other.disk.corrupt.contains(slot)
        };
        let is_elsewhere = |slot: &(LogId, u64)| {
            among
                .iter()
                .any(|other| *other != node && has(*other, slot))
        };

        let is_stray =
            |(log, seq): &(LogId, u64)| self.nodes[node].disk.durable().is_stray(log, *seq);
        let corrupt = self.nodes[node].disk.corrupt.iter().copied();
        let lost: BTreeSet<_> = corrupt
            .filter(|slot| is_stray(slot) || !is_elsewhere(slot))
            .collect();
        if lost.is_empty() {
            return;
        }

        self.rebuild_store(node, None);
        self.start(node);
    }

    /// Permanently removes the entries at `slots` from the disk model of a node that is stopped or starting.
    fn drop_rows(&mut self, node: usize, slots: BTreeSet<(LogId, u64)>) {
        let stored = &self.nodes[node].disk.durable().entries;
        let present: BTreeSet<(LogId, u64)> = slots
            .iter()
            .filter(|slot| stored.contains_key(slot))
            .copied()
            .collect();

        if self.has_bug(Bug::CorruptRowServed) {
            return;
        }

        self.nodes[node]
            .disk
            .corrupt
            .retain(|slot| !slots.contains(slot));
        if present.is_empty() {
            return;
        }

        self.tally.count_faults("flips_found", present.len() as u64);
        let mut image = self.nodes[node].disk.durable().clone();
        image.entries.retain(|slot, _| !present.contains(slot));

        // Entries that other nodes store must be recovered. The others are lost with their rows.
        self.mark_recoverable(node, &image);
        self.nodes[node].disk.remove_entries(&present);
        self.drop_unrecoverable();
    }
}
