//! What a node decides and writes, one round after another: `(now, inputs) -> outputs`. There is no thread, no socket and
//! no clock in here. The daemon has a thread that does the rounds (`crate::threads`); the simulator does them itself.
//!
//! A round takes inputs, lets the replica decide, and writes one batch durably. Nobody hears of anything before the commit
//! that holds it has returned: outputs are what may be done and told from then on.

mod backlog;
pub mod boot;
mod calls;
mod commit;
mod disk;
mod erasure;
mod imports;
mod indicators;
pub mod local;
mod pruning;
mod reemit;
mod sealing;
mod upsert;

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_model::certificate::NodeCertificate;
use vatra_model::view::Summary;
use vatra_model::wire::{Message, Want};
use vatra_model::{CheckedEntry, Class, EntryHash, LogId, MonoMs, NodeKey, Position, RecordId, Seq, WallMs};
use vatra_projection::pending;
use vatra_projection::projector::Projector;
use vatra_projection::quarantine::Quarantine;
use vatra_projection::rows::{IncarnationRow, StateRow};
use vatra_projection::views::Views;
use vatra_replica::{Batch, CheckedLog, Effect, Event, Input, Now, Reject, Replica};
use vatra_store::{Commit, CommitError, Health, ReadError};
use vatra_stream::StoredEvent;

use self::backlog::Backlog;
use self::calls::Calls;
pub use self::disk::NodeDisk;
pub use self::imports::{ImportResult, LogInventory};
use self::local::{CallOptions, LocalOp, LocalResult};
pub use self::sealing::{ReaddressParams, SealingConfig};
use crate::health::disk_wait::DiskWait;
use crate::health::metrics::Metrics;

/// Something that happened.
#[derive(Debug)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum CoreInput {
    /// For the replica as it is.
    Replica(Input),
    /// A local caller wants operations done, together where possible.
    Call {
        /// Names the call in [`Output::Answered`].
        call: u64,
        ops: Vec<LocalOp>,
        /// For whom, and under which condition.
        options: CallOptions,
    },
    /// Entries came in a file.
    Import {
        /// Names them in [`Output::Imported`].
        import: u64,
        logs: Vec<CheckedLog>,
        entries: Vec<Arc<CheckedEntry>>,
    },
}

/// Something to do now.
#[derive(Debug)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum Output {
    /// The replica's batch is durable.
    Stored(Arc<Batch>),
    /// Readers may see this.
    Readers(ReaderUpdate),
    /// Send a message on the control lane.
    Send { peer: NodeKey, message: Message },
    /// Send durable entries on their class's lane, as a push.
    Push { peers: Vec<NodeKey>, class: Class, entries: Vec<Arc<CheckedEntry>> },
    /// Answer a peer's request from the store.
    Serve { peer: NodeKey, request: Request },
    /// Close the link.
    Close { peer: NodeKey, reason: Reject },
    /// The charter in force, or where nodes can be reached, has changed.
    TrustChanged,
    /// Something that an operator may want to know.
    Event(Event),
    /// A local call is done.
    CallCompleted {
        call: u64,
        /// What each of its operations came to.
        results: Vec<LocalResult>,
    },
    /// Entries of a file are durable or refused.
    Imported { import: u64, result: ImportResult },
}

/// Gives the alerts that are made here their numbers.
pub trait SerialAllocator: Send + Sync {
    /// A number for an alert that is made now. `None` if there is none at hand: then the alert gets one later.
    fn allocate(&self, alert: RecordId, now: WallMs) -> Option<String>;
}

/// What a peer asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum Request {
    /// A range of a log.
    Range(Want),
    /// Strays of a forked log, by place and hash.
    Strays { request: u32, log: LogId, items: Vec<(u64, EntryHash)> },
}

impl Request {
    /// The most urgent is answered first.
    pub fn class(&self) -> Class {
        match self {
            Request::Range(want) => want.classes.response_class(),
            Request::Strays { .. } => Class::Bulk,
        }
    }
}

/// What has become durable, for those who read.
#[derive(Debug, Default)]
pub struct ReaderUpdate {
    /// What lists know of the records that changed.
    pub summaries: Vec<(RecordId, Position, Summary)>,
    /// Records that are shown no longer.
    pub hidden: Vec<RecordId>,
    /// Records that are gone without an event.
    pub pruned: Vec<RecordId>,
    /// Events, in order.
    pub events: Vec<StoredEvent>,
    /// What was told before the first of them may read otherwise since: a revocation took something back.
    pub has_retraction: bool,
    /// Digest, stamp and counts.
    pub state: StateRow,
}

/// A node without its threads.
pub struct NodeCore {
    me: NodeCertificate,
    replica: Replica,
    projector: Projector,
    disk: NodeDisk,
    calls: Calls,
    /// Portions of files that wait for the end of the round.
    imports: BTreeMap<u64, ImportResult>,
    /// What was found in the store for the replica, and statements for it to sign.
    queued_inputs: Vec<Input>,
    backlog: Backlog,
    /// The last round wrote a batch: there may be more to write.
    has_written: bool,
    outputs: Vec<Output>,
    metrics: Arc<Metrics>,
    /// `None` where alerts have no numbers.
    serials: Option<Arc<dyn SerialAllocator>>,
}

impl NodeCore {
    /// The core of a node over what its store holds.
    fn new(
        me: NodeCertificate,
        replica: Replica,
        projector: Projector,
        disk: NodeDisk,
        metrics: Arc<Metrics>,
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
            outputs: Vec::new(),
            metrics,
            serials: None,
        }
    }

    /// From now on alerts that are made here get numbers.
    pub fn set_serial_allocator(&mut self, serials: Arc<dyn SerialAllocator>) {
        self.serials = Some(serials);
    }

    /// Takes what has happened, writes what follows from it, and says what is to be done. Due when something has happened,
    /// and at [`NodeCore::deadline`] at the latest.
    pub fn round(&mut self, now: Now, inputs: impl IntoIterator<Item = CoreInput>) -> Vec<Output> {
        let mut effects = Vec::new();
        for input in std::mem::take(&mut self.queued_inputs) {
            self.replica.handle(now, input, &mut effects);
        }
        self.begin_deferred(now, &mut effects);
        for input in inputs {
            match input {
                CoreInput::Replica(input) => self.replica.handle(now, input, &mut effects),
                CoreInput::Call { call, ops, options: terms } => self.begin_call(now, call, ops, terms, &mut effects),
                CoreInput::Import { import, logs, entries } => self.import(now, import, logs, entries, &mut effects),
            }
        }
        self.refetch_corrupt(now, &mut effects);
        self.replica.handle(now, Input::Tick, &mut effects);
        self.has_written = false;
        self.write_batch(now, effects);
        self.finish_imports();
        self.poll_disk_health(now);
        std::mem::take(&mut self.outputs)
    }

    /// Does a part of what was left for later. Called after each round, once its outputs are carried out, so that nobody
    /// waits for it.
    pub fn work_on_backlog(&mut self, now: Now) -> Vec<Output> {
        self.process_backlog_steps(now);
        std::mem::take(&mut self.outputs)
    }

    /// Whether an operation of a caller waits for the next round.
    #[must_use]
    pub fn has_deferred_calls(&self) -> bool {
        self.calls.has_deferred()
    }

    /// When the next round is due if nothing happens.
    #[must_use]
    pub fn deadline(&self, now: Now) -> MonoMs {
        if self.has_written || !self.queued_inputs.is_empty() || self.calls.has_deferred() {
            return now.mono;
        }
        let due = self.replica.deadline().min(self.disk.deadline(now));
        self.backlog_deadline(now).map_or(due, |backlog| due.min(backlog)).max(now.mono)
    }

    pub(crate) fn member(&self) -> vatra_model::MemberCode {
        self.me.member
    }

    /// The replica, to be asked.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// What readers read.
    #[must_use]
    pub fn views(&self) -> &Arc<Views> {
        &self.projector.views
    }

    /// The incarnation in which it started.
    #[must_use]
    pub fn incarnation(&self) -> IncarnationRow {
        self.projector.incarnation
    }

    /// Whether all that follows from what is stored has been worked out.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        !self.has_written
            && self.queued_inputs.is_empty()
            && !self.projector.has_work()
            && !self.projector.has_removal_work()
            && !self.backlog.pruning.is_scanning()
    }

    /// Digest, stamp and counts as of the last commit.
    #[must_use]
    pub fn state(&self) -> StateRow {
        self.projector.state
    }

    /// Whether local writes are taken, and why not.
    #[must_use]
    pub fn health(&self) -> Health {
        self.disk.health()
    }

    /// Changes without effect.
    #[must_use]
    pub fn quarantine(&self) -> &Arc<Quarantine> {
        &self.projector.quarantine
    }

    /// Whether and since when a write is under way, for others to see.
    #[must_use]
    pub fn disk_wait(&self) -> &Arc<DiskWait> {
        &self.disk.wait
    }

    /// The last position of the stream, with how many entries of each log are held up to there. What of them waits for
    /// something, and so has no position yet, is not counted as held.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn position_and_heights(&self) -> Result<(Position, BTreeMap<LogId, u64>), ReadError> {
        let frontier = self.replica.frontier();
        let mut heights: BTreeMap<LogId, u64> = frontier.0.iter().map(|(log, head)| (*log, head.height)).collect();
        heights.retain(|log, _| !self.projector.has_closed_entries(log));
        for change in pending::all(&self.views().reader.snapshot()?)? {
            heights.entry(change.log).and_modify(|height| *height = change.seq.0.min(*height));
        }
        Ok((Position(self.disk.next_position().0 - 1), heights))
    }

    /// Whether the store takes writes.
    #[must_use]
    pub fn is_writable(&self) -> bool {
        self.disk.is_writable()
    }

    /// Writes rows of the caller's own.
    ///
    /// # Errors
    /// The store takes no writes.
    pub fn commit_rows(&mut self, commit: &Commit) -> Result<(), CommitError> {
        self.disk.commit(self.projector.incarnation, commit)
    }

    /// Entries that anybody found damaged are fetched again.
    fn refetch_corrupt(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut corrupt: BTreeMap<LogId, Vec<Seq>> = BTreeMap::new();
        // A disk that cannot be read tells so elsewhere.
        for (log, seq) in self.views().reader.take_corrupt_entries().unwrap_or_default() {
            corrupt.entry(log).or_default().push(seq);
        }
        for (log, seqs) in corrupt {
            self.replica.handle(now, Input::Corrupt { log, seqs }, effects);
        }
    }
}

#[cfg(test)]
mod tests;
