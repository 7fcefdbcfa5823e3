//! The driver: the one thread that does the rounds of the core, and carries out what they come to.

mod neighbours;
mod outputs;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, oneshot, watch};
use vatra_model::pack::Packer;
use vatra_model::{CheckedEntry, NodeKey, Position, WallMs};
use vatra_projection::listing::Listing;
use vatra_projection::quarantine::Quarantine;
use vatra_projection::rows::StateRow;
use vatra_projection::views::Views;
use vatra_replica::{CheckedLog, Cost, Input, Now};
use vatra_site::{RowChange, Site};
use vatra_store::Commit;
use vatra_stream::NodeChangeCounts;
use vatra_transport::{LinkId, Mesh};

use self::neighbours::Neighbours;
use crate::audit::AuditWriter;
use crate::core::local::{CallOptions, LocalOp, LocalResult};
use crate::core::{CoreInput, ImportResult, NodeCore, ReaderUpdate, SealingConfig};
use crate::health::disk_wait::DiskWait;
use crate::health::metrics::Metrics;
use crate::runtime::address_book::AddressBook;
use crate::runtime::clock::Clock;
use crate::runtime::ingest::SharedTrust;
use crate::runtime::links::Links;
use crate::runtime::mailbox::{Mailbox, Urgency, Weight};
use crate::runtime::peer_policy::PeerPolicy;
use crate::runtime::scrub::Scrub;
use crate::runtime::serve_queue::ServeQueue;
use crate::service::recent::RecentEvents;
use crate::site::SerialNumbers;

/// Changes that one round takes: more would make an alert that comes next wait for a longer commit.
const ROUND_CHANGES_MAX: usize = 1024;
/// Time between looks at what is not the core's: links, bans, who can be reached.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// Rounds that a stopping node does for calls whose record was under work.
const SHUTDOWN_ROUNDS_MAX: usize = 8;

/// A question, with what becomes of its answer.
type CoreQuery = Box<dyn FnOnce(&NodeCore, Now) + Send>;

/// Something for the driver.
pub(crate) enum DriverInput {
    /// For the replica as it is.
    Replica(Input),
    /// For the replica, if the link is still the one.
    FromLink { node: NodeKey, link: LinkId, input: Input },
    /// The operator wants to be linked with others than before.
    PeerPolicy(PeerPolicy),
    /// The node has other sealing keys, or holds other members back.
    Sealing(SealingConfig),
    /// A link came up.
    LinkUp { node: NodeKey, link: LinkId, cost: Cost },
    /// A link went down.
    LinkDown { node: NodeKey, link: LinkId },
    /// A local caller wants operations done.
    Call { ops: Vec<LocalOp>, options: CallOptions, reply: oneshot::Sender<Vec<LocalResult>> },
    /// Entries that came in a file.
    Import { logs: Vec<CheckedLog>, entries: Vec<Arc<CheckedEntry>>, reply: oneshot::Sender<ImportResult> },
    /// The site wants rows of its own written.
    WriteSiteRows { rows: Vec<RowChange>, done: oneshot::Sender<Result<(), String>> },
    /// Somebody wants to know something of the core.
    Query(CoreQuery),
}

/// What the driver shares with the other threads and with the service.
pub(crate) struct DriverHandle {
    pub(crate) mailbox: Arc<Mailbox<DriverInput>>,
    pub(crate) serve_queue: Arc<ServeQueue>,
    pub(crate) links: Arc<Links>,
    pub(crate) trust: SharedTrust,
    /// Told when the charter in force says something new.
    pub(crate) charter_changed: Notify,
    pub(crate) views: Arc<Views>,
    pub(crate) listing: Arc<RwLock<Listing>>,
    pub(crate) recent: Arc<RecentEvents>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) scrub: Arc<Scrub>,
    pub(crate) audit: AuditWriter,
    pub(crate) durable: watch::Sender<Position>,
    /// Counts up when the state of the node, or who holds what, has changed.
    pub(crate) node_changes: watch::Sender<NodeChangeCounts>,
    /// State rows as of the last durable commit: digest and counts.
    pub(crate) state: watch::Sender<StateRow>,
    /// Beats once a round, for the watchdog.
    pub(crate) pulse: watch::Sender<Instant>,
    /// Whether the driver waits for its disk.
    pub(crate) disk: Arc<DiskWait>,
    /// What the nodes of this site agree on.
    pub(crate) site: Arc<Site>,
    /// Numbers for new alerts.
    pub(crate) serials: Arc<SerialNumbers>,
}

impl DriverHandle {
    /// Asks the core something; `None` if the node is stopping or has too much to do.
    pub(crate) fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(&NodeCore, Now) -> T + Send + 'static,
    ) -> Option<oneshot::Receiver<T>> {
        let (reply, response) = oneshot::channel();
        let read = DriverInput::Query(Box::new(move |core, now| {
            // Who went away needs no answer.
            let _ = reply.send(read(core, now));
        }));
        self.mailbox.try_post(Urgency::Control, Weight::SMALL, read).ok().map(|()| response)
    }

    /// What is durable becomes visible to readers. The last event among it, which subscribers are still to hear of.
    fn publish_update(&self, update: ReaderUpdate, at: WallMs) -> Option<Position> {
        if let Some(first) = update.events.first().filter(|_| update.has_retraction) {
            // What was told before is read anew by whoever asks for it again.
            self.recent.invalidate_to(Position(first.position.0 - 1));
        }
        let mut listing = self.listing.write().unwrap_or_else(PoisonError::into_inner);
        // As a start would note them from the stream's rows.
        let at = update.events.first().map_or(at, |event| event.received_at);
        let mut summaries = update.summaries;
        let hiding = update.events.iter().filter(|event| event.summary.is_none());
        summaries.extend(
            hiding.filter_map(|event| Some((event.record, event.position, listing.get(event.record)?.summary))),
        );
        summaries.sort_by_key(|(_, position, _)| *position);
        for (record, position, summary) in summaries {
            listing.upsert(record, position, at, summary);
        }
        update.hidden.iter().for_each(|record| listing.hide(record));
        update.pruned.iter().for_each(|record| listing.remove(record));
        drop(listing);
        let last = update.events.last().map(|event| event.position);
        self.recent.add(update.events);
        self.state.send_replace(update.state);
        last
    }
}

/// What those who follow the state of the node hear changes of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct AnnouncedState {
    links: Vec<NodeKey>,
    reachable: BTreeSet<NodeKey>,
    is_writable: bool,
    charter: [u8; 32],
    /// The hash of what each node said that it holds.
    frontiers: BTreeMap<NodeKey, [u8; 32]>,
}

/// The driver's own.
pub(crate) struct Driver {
    pub(crate) shared: Arc<DriverHandle>,
    pub(crate) clock: Clock,
    core: NodeCore,
    mesh: Mesh,
    packer: Packer,
    neighbours: Neighbours,
    /// Local callers that wait for their answer.
    callers: HashMap<u64, oneshot::Sender<Vec<LocalResult>>>,
    /// Importers of files that do.
    importers: HashMap<u64, oneshot::Sender<ImportResult>>,
    next_id: u64,
    /// The last event that readers can see.
    published_to: Position,
    /// What outputs have led to, for the next round.
    late_inputs: Vec<CoreInput>,
    /// What followers of the state were told last.
    announced: AnnouncedState,
}

impl Driver {
    pub(crate) fn new(
        shared: Arc<DriverHandle>,
        clock: Clock,
        core: NodeCore,
        mesh: Mesh,
        policy: PeerPolicy,
        address_book: AddressBook,
    ) -> Driver {
        let published_to = *shared.durable.borrow();
        Driver {
            shared,
            clock,
            core,
            mesh,
            packer: Packer::new(),
            neighbours: Neighbours::new(policy, address_book),
            callers: HashMap::new(),
            importers: HashMap::new(),
            next_id: 0,
            published_to,
            late_inputs: Vec::new(),
            announced: AnnouncedState::default(),
        }
    }

    /// Runs until the mailbox is closed and empty.
    pub(crate) fn run(mut self) {
        let mut items = Vec::new();
        self.trust_changed();
        while self.shared.mailbox.receive(self.deadline(), ROUND_CHANGES_MAX, &mut items) {
            self.round(items.drain(..));
            self.update_neighbours();
            let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
            self.shared.metrics.queued.set(gauge(self.shared.mailbox.len()));
            self.shared.metrics.rejected_logs.set(gauge(self.core.replica().rejected_logs()));
            self.shared.pulse.send_replace(Instant::now());
        }
        // What others told is not forgotten.
        self.neighbours.address_book.expedite();
        self.persist_peer_state(Instant::now());
        for _ in 0..SHUTDOWN_ROUNDS_MAX {
            if !self.core.has_deferred_calls() {
                break;
            }
            self.round(std::iter::empty());
        }
        self.shared.mailbox.close();
        self.shared.serve_queue.close();
        self.shared.scrub.close();
    }

    fn deadline(&self) -> Instant {
        if !self.late_inputs.is_empty() {
            return Instant::now();
        }
        self.clock.instant(self.core.deadline(self.clock.now())).min(Instant::now() + HOUSEKEEPING_INTERVAL)
    }

    fn round(&mut self, items: impl Iterator<Item = DriverInput>) {
        let mut inputs = std::mem::take(&mut self.late_inputs);
        for item in items {
            inputs.extend(self.input_of(item));
        }
        let outputs = self.core.round(self.clock.now(), inputs);
        self.handle_outputs(outputs);
        let outputs = self.core.work_on_backlog(self.clock.now());
        self.handle_outputs(outputs);
    }

    /// What an item is for the core, if it is for the core.
    fn input_of(&mut self, item: DriverInput) -> Option<CoreInput> {
        Some(match item {
            DriverInput::Replica(input) => CoreInput::Replica(input),
            DriverInput::FromLink { node, link, input } => {
                // Entries too while the store takes no writes: the core keeps the logs that they describe, which
                // are told once on each lane, and asks for the rest again.
                let is_live = self.neighbours.links.get(&node) == Some(&link);
                return is_live.then_some(CoreInput::Replica(input));
            }
            DriverInput::LinkUp { node, link, cost } => {
                // What the link before asked for, under numbers of its own, is no use on this one.
                self.shared.serve_queue.remove_peer(node);
                self.neighbours.links.insert(node, link);
                CoreInput::Replica(Input::LinkUp { peer: node, cost })
            }
            DriverInput::LinkDown { node, link } => {
                self.shared.links.down(node, link);
                if self.neighbours.links.get(&node) != Some(&link) {
                    return None;
                }
                self.neighbours.links.remove(&node);
                self.shared.serve_queue.remove_peer(node);
                CoreInput::Replica(Input::LinkDown { peer: node })
            }
            DriverInput::PeerPolicy(policy) => {
                self.neighbours.policy = policy;
                self.trust_changed();
                return None;
            }
            DriverInput::Sealing(sealing) => {
                if let Err(error) = self.set_sealing(sealing) {
                    tracing::error!(error = format!("{error:#}"), "failed to apply sealing keys; restart the node");
                }
                return None;
            }
            DriverInput::Call { ops, options: terms, reply } => {
                let call = self.allocate_id();
                self.callers.insert(call, reply);
                CoreInput::Call { call, ops, options: terms }
            }
            DriverInput::Import { logs, entries, reply } => {
                let import = self.allocate_id();
                self.importers.insert(import, reply);
                CoreInput::Import { import, logs, entries }
            }
            DriverInput::WriteSiteRows { rows, done } => {
                let commit = Commit { site: rows, ..Commit::default() };
                let result = if commit.is_empty() { Ok(()) } else { self.core.commit_rows(&commit) };
                // A site that has ended needs no answer.
                let _ = done.send(result.map_err(|error| error.to_string()));
                return None;
            }
            DriverInput::Query(query) => {
                query(&self.core, self.clock.now());
                return None;
            }
        })
    }

    fn set_sealing(&mut self, sealing: SealingConfig) -> anyhow::Result<()> {
        if self.core.set_sealing(sealing)? {
            let listing = Listing::load(&self.shared.views)?;
            *self.shared.listing.write().unwrap_or_else(PoisonError::into_inner) = listing;
        }
        Ok(())
    }

    fn allocate_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Tells those who follow the state of the node that it has changed.
    fn announce_node_changes(&mut self) {
        // The stream itself holds one receiver. Without subscribers the busiest loop of the node does not compare anything;
        // the first change after somebody has subscribed is then announced with those before it.
        if self.shared.node_changes.receiver_count() <= 1 {
            return;
        }
        let replica = self.core.replica();
        let now = AnnouncedState {
            links: self.neighbours.links.keys().copied().collect(),
            reachable: replica.reachable(),
            is_writable: self.core.is_writable(),
            charter: replica.trust().charter().state_hash(),
            frontiers: replica.announced_frontiers(),
        };
        if now == self.announced {
            return;
        }
        let reach_changed = now.frontiers != self.announced.frontiers;
        let status_changed = AnnouncedState { frontiers: BTreeMap::new(), ..now.clone() }
            != AnnouncedState { frontiers: BTreeMap::new(), ..std::mem::take(&mut self.announced) };
        self.announced = now;
        self.shared.node_changes.send_modify(|node_changes| {
            node_changes.status += u64::from(status_changed);
            node_changes.reach += u64::from(reach_changed);
        });
    }
}
