//! The deterministic state machine of a node: `(now, inputs) -> outputs`.
//!
//! The core starts no threads, opens no sockets and takes the current time as an argument. It reaches the disk only
//! through the store and the fence that it is given. The daemon (`vatra-node`) drives it from a dedicated thread, and
//! the simulator calls it directly.
//!
//! Each [round](NodeCore::round) passes its inputs to the replica and commits the resulting batch durably. Outputs are
//! returned only after that commit, so no client, peer or subscriber learns of an entry before it is on disk.
//!
//! # Main types
//!
//! - [`NodeCore`] owns the replica, the projector and the store. [`CoreInput`] and [`Output`] are its interface.
//! - [`boot`] starts a core, and opens a new incarnation if the store may have been rolled back.
//! - [`local`] defines the operations of local clients, and their results.
//! - [`serve`] reads the response to a peer's catch-up request from the store. It may run on another thread.
//! - [`standing_keys`] announces the keys for `@all` and the charter's groups in advance.
//! - [`quarantine`] applies the site's quarantine rules.
//! - [`rebuild`] derives a new store from the entries of the present one and of a backup.
//! - [`recovery`] tracks what such a store may lack, and [`cutoff`] lists what it has of a log.
//!
//! # Call sequence
//!
//! 1. Create the core with [`NodeCore::start`].
//! 2. Call [`NodeCore::round`] whenever an input arrives or [`NodeCore::deadline`] passes.
//! 3. Carry out each returned [`Output`].
//! 4. Call [`NodeCore::work_on_backlog`] and carry out its outputs too.
//!
//! # Example
//!
//! ```
//! use vatra_core::{CoreInput, NodeCore, Output};
//! use vatra_protocol::MonoMs;
//! use vatra_replica::Now;
//!
//! /// Runs one round, and returns the time at which the next one is due.
//! fn step(
//!     core: &mut NodeCore,
//!     now: Now,
//!     inputs: Vec<CoreInput>,
//!     mut carry_out: impl FnMut(Output),
//! ) -> MonoMs {
//!     for output in core.round(now, inputs) {
//!         carry_out(output);
//!     }
//!     for output in core.work_on_backlog(now) {
//!         carry_out(output);
//!     }
//!     core.deadline(now)
//! }
//! ```

mod admission;
mod backlog;
pub mod boot;
mod budget;
mod calls;
mod commit;
mod continuations;
pub mod cutoff;
mod deletion;
mod disk;
mod edits;
mod erasure;
mod error;
mod expedite;
mod files;
mod follow_up;
mod imports;
mod indicators;
pub mod local;
pub mod metrics;
mod notes;
mod pruning;
pub mod quarantine;
mod quota;
mod readdress;
mod readings;
pub mod rebuild;
pub mod recovery;
mod reemit;
mod retained;
mod sealing;
pub mod serve;
pub mod standing_keys;
mod stream_point;
mod tombstones;
mod upsert;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_projection::lineage::Lineage;
use vatra_projection::listing::Listing;
use vatra_projection::projector::Projector;
use vatra_projection::rows::{IncarnationRow, StateRow};
use vatra_projection::suppression::Suppressions;
use vatra_projection::views::Views;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::wire::{Message, Want};
use vatra_protocol::{
    CheckedEntry, Class, EntryHash, Lane, LogId, MonoMs, NodeKey, Position, RecordId, Seq, WallMs,
};
use vatra_replica::{Batch, CheckedLog, Effect, Event, Input, Now, Reject, Replica, Workers};
use vatra_schema::view::Summary;
use vatra_store::{Commit, CommitError, Health, ReadError};
use vatra_stream::{EventType, KeyTag, StoredEvent};

pub use self::admission::NotAdmitted;
use self::backlog::Backlog;
use self::calls::Calls;
pub use self::disk::DiskObserver;
use self::disk::NodeDisk;
pub use self::error::{CoreError, StartError, error_chain};
pub use self::files::Upload;
pub use self::imports::{ImportResult, LogInventory};
use self::local::{CallOptions, LocalOp, LocalResult};
use self::metrics::CoreMetrics;
pub use self::readdress::{
    ImportHistory, ReaddressParams, SOURCE_LABEL_PREFIX, WITHHELD, current_copies,
    earlier_versions, later_versions, laxer_versions_of,
};
pub use self::sealing::SealingConfig;
pub use self::stream_point::{CURSOR_LOGS_MAX, StreamPoint};

/// An input to [`NodeCore::round`].
#[derive(Debug)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum CoreInput {
    /// An input that is passed to the replica unchanged.
    Replica(Input),
    /// Operations from a local client, written in one commit where possible.
    Call {
        /// Identifier of the call, returned in [`Output::CallCompleted`].
        call: u64,
        ops: Vec<LocalOp>,
        /// The requesting client and the call's precondition.
        options: CallOptions,
    },
    /// Entries from a bundle.
    Import {
        /// Identifier of this batch, returned in [`Output::Imported`].
        import: u64,
        logs: Vec<CheckedLog>,
        entries: Vec<Arc<CheckedEntry>>,
    },
}

/// An action that the caller of [`NodeCore::round`] must carry out.
#[derive(Debug)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum Output {
    /// The replica's batch has been committed durably.
    Stored(Arc<Batch>),
    /// Publish newly committed state to lists and subscribers.
    Readers(ReaderUpdate),
    /// Send a message to a peer on the control lane.
    Send { peer: NodeKey, message: Message },
    /// Push durable entries to peers.
    Push {
        peers: Vec<NodeKey>,
        lane: Lane,
        entries: Vec<Arc<CheckedEntry>>,
    },
    /// Serve a peer's catch-up request from the store.
    Serve { peer: NodeKey, request: Request },
    /// Close the link to a peer.
    Close { peer: NodeKey, reason: Reject },
    /// The current charter or the known node addresses have changed.
    TrustChanged,
    /// A replica event to log or count for operators.
    Event(Event),
    /// A local call has completed.
    CallCompleted {
        call: u64,
        /// The result of each operation, in request order.
        results: Vec<LocalResult>,
    },
    /// Every entry of an imported batch has been either committed or rejected.
    Imported { import: u64, result: ImportResult },
}

/// A catch-up request from a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum Request {
    /// A request for a range of a log.
    Range {
        want: Want,
        /// Whether the response skips key announcements.
        omits_keys: bool,
    },
    /// A request for strays of a forked log, identified by sequence number and hash.
    Strays {
        request: u32,
        log: LogId,
        items: Vec<(u64, EntryHash)>,
    },
}

impl Request {
    /// Returns the class at which the request is scheduled. More urgent requests are served first.
    pub fn class(&self) -> Class {
        match self {
            Request::Range { want, .. } => want.classes.response_class(),
            Request::Strays { .. } => Class::Bulk,
        }
    }
}

/// The effects of a durable commit, to be published to lists and subscribers.
#[derive(Debug, Default)]
pub struct ReaderUpdate {
    /// New list summaries of the records that changed.
    pub summaries: Vec<(RecordId, Position, Summary)>,
    /// Records that are no longer visible.
    pub hidden: Vec<RecordId>,
    /// Records that were pruned. Pruning emits no event.
    pub pruned: Vec<RecordId>,
    /// New events, in stream order.
    pub events: Vec<StoredEvent>,
    /// The signal that fewer readers may see a record or a part of it: it was erased, retracted, withheld or pruned, or
    /// its label was raised.
    ///
    /// Whatever was derived from the stream up to this position, including `events`, must be read from the store again.
    pub stale_to: Option<Position>,
    /// The state digest, HLC timestamp and record counts after the commit.
    pub state: StateRow,
}

impl ReaderUpdate {
    /// Updates `listing` at the time `at`. Returns whether any record has a new row.
    pub fn apply_to(&self, listing: &mut Listing, at: WallMs) -> bool {
        // Use the same time that a restart would load from the stream rows.
        let at = self.events.first().map_or(at, |event| event.received_at);
        let mut summaries = self.summaries.clone();
        let hiding = self.events.iter().filter(|event| event.summary.is_none());
        for event in hiding {
            if let Some(row) = listing.get(event.record) {
                summaries.push((event.record, event.position, row.summary));
            }
        }
        summaries.sort_by_key(|(_, position, _)| *position);

        let has_changes = !summaries.is_empty();

        let responses = self
            .events
            .iter()
            .filter(|event| event.event_type == EventType::AlertResponded);
        let responses = BTreeSet::from_iter(responses.map(|event| event.position));
        for (record, position, summary) in summaries {
            listing.apply(record, position, at, summary, responses.contains(&position));
        }

        for event in &self.events {
            if let Some(class) = event.urgent_class {
                listing.add_urgent(event.position, event.record, class, event.origin.member);
            }
        }

        for record in self.hidden.iter() {
            listing.hide(record);
        }

        for record in self.pruned.iter() {
            listing.remove(record);
        }

        has_changes
    }
}

/// The deterministic core of a node: its replica, projector and store.
///
/// Create a core with [`NodeCore::start`]. Call [`NodeCore::round`] whenever an input arrives or [`NodeCore::deadline`]
/// passes, carry out the outputs, and then call [`NodeCore::work_on_backlog`].
pub struct NodeCore {
    me: NodeCertificate,
    replica: Replica,
    projector: Projector,
    disk: NodeDisk,
    calls: Calls,
    /// Results of imported batches, reported at the end of the round.
    imports: BTreeMap<u64, ImportResult>,
    /// Replica inputs for the next round: data loaded from the store, and statements to sign.
    queued_inputs: Vec<Input>,
    backlog: Backlog,
    /// Whether the last round wrote a batch, in which case the replica may have more to write.
    has_written: bool,
    /// Whether the stored bytes that the replica counts against the quota must be read again.
    is_usage_stale: bool,
    outputs: Vec<Output>,
    metrics: Arc<CoreMetrics>,
}

impl NodeCore {
    /// Assembles a core from components that were restored from the store.
    fn new(
        me: NodeCertificate,
        replica: Replica,
        projector: Projector,
        disk: NodeDisk,
        metrics: Arc<CoreMetrics>,
    ) -> NodeCore {
        NodeCore {
            me,
            replica,
            projector,
            disk,
            calls: Calls::default(),
            imports: BTreeMap::new(),
            queued_inputs: Vec::new(),
            backlog: Backlog::default(),
            has_written: false,
            is_usage_stale: false,
            outputs: Vec::new(),
            metrics,
        }
    }

    /// Sets the threads that run the pure stages of large rounds. By default, they run on the calling thread.
    pub fn set_workers(&mut self, workers: Workers) {
        self.replica.set_workers(workers.clone());
        self.projector.workers = workers;
    }

    /// Processes `inputs`, commits the resulting batch and returns the actions to carry out.
    ///
    /// Call this whenever an input arrives, and no later than [`NodeCore::deadline`].
    pub fn round(&mut self, now: Now, inputs: impl IntoIterator<Item = CoreInput>) -> Vec<Output> {
        self.inspected_round(now, inputs, |_, _| {})
    }

    /// Runs a [`round`](Self::round), and calls `inspect` before each input with the replica that will handle it.
    ///
    /// A hello contains only the hash of a frontier that exists in the middle of a round. This lets the simulator
    /// compare that frontier with the disk.
    pub fn inspected_round(
        &mut self,
        now: Now,
        inputs: impl IntoIterator<Item = CoreInput>,
        mut inspect: impl FnMut(&Replica, &CoreInput),
    ) -> Vec<Output> {
        let mut effects = Vec::new();
        for input in std::mem::take(&mut self.queued_inputs) {
            self.replica.handle(now, input, &mut effects);
        }

        // Deferred operations start before new inputs, because they arrived earlier.
        self.begin_deferred(now, &mut effects);
        for input in inputs {
            inspect(&self.replica, &input);

            match input {
                CoreInput::Replica(input) => self.replica.handle(now, input, &mut effects),
                CoreInput::Call { call, ops, options } => {
                    self.begin_call(now, call, ops, options, &mut effects)
                }
                CoreInput::Import {
                    import,
                    logs,
                    entries,
                } => self.import(now, import, logs, entries, &mut effects),
            }
        }

        self.calls.snapshot = None;
        self.publish_expedited(now, &mut effects);
        self.refetch_corrupt(now, &mut effects);
        self.replica.handle(now, Input::Tick, &mut effects);
        self.has_written = false;
        self.write_batch(now, effects);
        self.refresh_usage();
        self.finish_imports();
        self.poll_disk_health(now);
        std::mem::take(&mut self.outputs)
    }

    /// Performs one slice of background work and returns the actions to carry out.
    ///
    /// Call this after the outputs of each round have been carried out, so that background work does not delay them.
    pub fn work_on_backlog(&mut self, now: Now) -> Vec<Output> {
        self.process_backlog_steps(now);
        std::mem::take(&mut self.outputs)
    }

    /// Returns whether a local operation has been deferred to the next round.
    #[must_use]
    pub fn has_deferred_calls(&self) -> bool {
        self.calls.has_deferred()
    }

    /// Returns the time at which the next round is due if no input arrives.
    #[must_use]
    pub fn deadline(&self, now: Now) -> MonoMs {
        if self.has_written || !self.queued_inputs.is_empty() || self.calls.has_deferred() {
            return now.mono;
        }
        let due = self.replica.deadline().min(self.disk.deadline(now));
        self.backlog_deadline(now)
            .map_or(due, |backlog| due.min(backlog))
            .max(now.mono)
    }

    /// Returns the member that this node belongs to.
    pub fn member(&self) -> vatra_protocol::MemberCode {
        self.me.member
    }

    /// Returns the time at which this node's certificate was issued.
    pub fn not_before(&self) -> WallMs {
        self.me.not_before
    }

    /// Returns the replica, for queries.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns the read handle for record views and events.
    #[must_use]
    pub fn views(&self) -> &Arc<Views> {
        &self.projector.views
    }

    /// Returns the incarnation in which the node started.
    #[must_use]
    pub fn incarnation(&self) -> IncarnationRow {
        self.projector.incarnation
    }

    /// Returns whether all stored entries have been projected and no erasure or pruning is in progress.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        !self.has_written
            && self.queued_inputs.is_empty()
            && !self.projector.has_work()
            && !self.projector.has_removal_work()
            && !self.backlog.pruning.is_scanning()
    }

    /// Returns whether some stored entries have not been decrypted or applied yet.
    #[must_use]
    pub fn has_unprojected_entries(&self) -> bool {
        self.projector.has_work()
    }

    /// Returns the position of the last stream row, which need not be an event.
    #[must_use]
    pub fn last_position(&self) -> Position {
        Position(self.disk.next_position().0 - 1)
    }

    /// Returns the state digest, HLC timestamp and record counts as of the last commit.
    #[must_use]
    pub fn state(&self) -> StateRow {
        self.projector.state
    }

    /// Returns whether local writes are accepted and, if they are not, the reason.
    #[must_use]
    pub fn health(&self) -> Health {
        self.disk.health()
    }

    /// Returns the changes that could not be applied.
    #[must_use]
    pub fn suppressions(&self) -> &Arc<Suppressions> {
        &self.projector.suppressions
    }

    /// Returns the end of the stream and the log heights that it covers.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn stream_point(&self) -> Result<StreamPoint, ReadError> {
        let views = self.views();
        let snapshot = views.reader.snapshot()?;

        // Pending and withheld changes are stored, but their events have not been delivered.
        let mut heights = self.log_heights();
        let pending = self
            .projector
            .awaited_changes(&snapshot)?
            .into_iter()
            .map(|change| (change.log, change.seq.0));
        for (log, seq) in pending.chain(self.projector.withheld_from()) {
            if let Some(height) = heights.get_mut(&log) {
                *height = seq.min(*height);
            }
        }

        // While decryption is in progress, the stream may lack sealed events for any key.
        let mut keys = BTreeSet::new();
        if !self.projector.is_unsealing() {
            keys.extend(self.projector.keys().public().map(KeyTag::of));
        }

        Ok(StreamPoint {
            position: self.last_position(),
            heights,
            lineage: Arc::new(Lineage::load(views, &snapshot, None)),
            keys,
            carried: Vec::new(),
            expired_to: self.projector.expired_to(),
        })
    }

    /// Returns the durable height of each log.
    fn log_heights(&self) -> BTreeMap<LogId, u64> {
        let heads = self.replica.frontier().0;
        heads
            .into_iter()
            .map(|(log, head)| (log, head.height))
            .collect()
    }

    /// Returns the portable cursor of a subscriber that has consumed the whole stream, if it fits the size limit.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn portable_cursor(&self) -> Result<Option<String>, ReadError> {
        Ok(self.stream_point()?.portable())
    }

    /// Returns whether the store accepts writes.
    #[must_use]
    pub fn is_writable(&self) -> bool {
        self.disk.is_writable()
    }

    /// Commits rows that were prepared outside a round.
    ///
    /// # Errors
    /// Fails if the store is read-only or the write fails.
    pub fn commit_rows(&mut self, commit: &Commit) -> Result<(), CommitError> {
        self.disk.commit(self.projector.incarnation, commit)
    }

    /// Asks the replica to fetch again all entries that readers have reported as corrupt.
    fn refetch_corrupt(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut corrupt: BTreeMap<LogId, Vec<Seq>> = BTreeMap::new();
        // Read errors are reported elsewhere.
        for (log, seq) in self
            .views()
            .reader
            .take_corrupt_entries()
            .unwrap_or_default()
        {
            corrupt.entry(log).or_default().push(seq);
        }

        for (log, seqs) in corrupt {
            self.replica
                .handle(now, Input::Corrupt { log, seqs }, effects);
        }
    }
}

#[cfg(test)]
mod tests;
