//! The driver thread, which owns the core, runs its rounds and carries out their outputs.

mod core_status;
mod neighbours;
mod outputs;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use tokio::sync::{Notify, oneshot, watch};
use vatra_core::local::{CallOptions, LocalOp, LocalResult};
use vatra_core::{CoreInput, ImportResult, NodeCore, ReaderUpdate, SealingConfig};
use vatra_projection::listing::{ClockBounds, Listing};
use vatra_projection::origins::Origins;
use vatra_projection::rows::StateRow;
use vatra_projection::suppression::Suppressions;
use vatra_projection::views::Views;
use vatra_protocol::pack::Packer;
use vatra_protocol::{CheckedEntry, LogId, NodeKey, Position, WallMs};
use vatra_replica::{AnnouncedFrontier, CheckedLog, Cost, Input, Now};
use vatra_site::{RowChange, Site};
use vatra_store::Commit;
use vatra_stream::NodeChangeCounts;
use vatra_transport::{LinkId, Mesh};

pub use self::core_status::CoreStatus;
use self::neighbours::Neighbours;
use crate::audit::AuditWriter;
use crate::clock::{Clock, JudgedClock};
use crate::metrics::Metrics;
use crate::metrics::disk_wait::DiskWait;
use crate::threads::address_book::AddressBook;
use crate::threads::drill::Drills;
use crate::threads::ingest::SharedTrust;
use crate::threads::links::Links;
use crate::threads::mailbox::{Mailbox, Urgency, Weight};
use crate::threads::peer_policy::PeerPolicy;
use crate::threads::recent_events::RecentEvents;
use crate::threads::scrub::Scrub;
use crate::threads::search_index::SearchIndex;
use crate::threads::serve_queue::ServeQueue;
use crate::threads::served::ServedFile;
use crate::threads::site::outage_exchange::OutageExchange;

/// Maximum number of changes per round. Larger rounds would make the next alert wait for a longer commit.
pub const ROUND_CHANGES_MAX: usize = 1024;
/// Interval for housekeeping outside the core: links, bans and reachability.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of extra rounds at shutdown for completing deferred calls.
const SHUTDOWN_ROUNDS_MAX: usize = 8;

/// A read-only query that runs on the driver thread and sends its own result.
type CoreQuery = Box<dyn FnOnce(CoreStatus<'_>, Now) + Send>;

/// A message in the driver's mailbox.
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum DriverInput {
    /// An input that is passed to the replica unchanged.
    Replica(Input),
    /// A replica input from a link. It is dropped if that link is no longer current.
    FromLink {
        node: NodeKey,
        link: LinkId,
        input: Input,
    },
    /// The peer configuration has changed.
    PeerPolicy(PeerPolicy),
    /// The sealing keys or the `sealing.hold` list have changed.
    Sealing(SealingConfig),
    /// A link was established.
    LinkUp {
        node: NodeKey,
        link: LinkId,
        cost: Cost,
    },
    /// A link was closed or lost.
    LinkDown { node: NodeKey, link: LinkId },
    /// Operations from a local client.
    Call {
        ops: Vec<LocalOp>,
        options: CallOptions,
        reply: oneshot::Sender<Vec<LocalResult>>,
    },
    /// Entries from a bundle.
    Import {
        logs: Vec<CheckedLog>,
        entries: Vec<Arc<CheckedEntry>>,
        reply: oneshot::Sender<ImportResult>,
    },
    /// Rows of the site's Raft state to commit.
    WriteSiteRows {
        rows: Vec<RowChange>,
        done: oneshot::Sender<Result<(), String>>,
    },
    /// A query of the core's state.
    Query(CoreQuery),
    /// An operator ends the recovery. The reply says whether the node was recovering.
    EndRecovery(oneshot::Sender<bool>),
}

/// Access to all records, regardless of any caller's clearance (docs/design/access.md).
///
/// A node has only one such value, which cannot be cloned or obtained from a [`DriverHandle`]. Its owner must apply the
/// scope of each caller.
#[non_exhaustive]
pub struct UnscopedRecords {
    /// Read access to the records in the store.
    pub views: Arc<Views>,
    /// The summaries of all records, from which lists are served.
    pub listing: Arc<RwLock<Listing>>,
    /// Incremented after every change to the listing.
    pub listing_changes: Arc<AtomicU64>,
    /// The full-text index.
    pub search: Arc<SearchIndex>,
    /// The file that records what this node has served to clients.
    pub served: Arc<ServedFile>,
    /// The latest events, which subscribers read without the store.
    pub recent: Arc<RecentEvents>,
    /// The source of the time by which records expire.
    pub clock: Arc<JudgedClock>,
}

/// The heights of the logs at the time at which this node adopted an epoch.
#[derive(Clone, Default)]
pub struct EpochHeights {
    /// Those at this node.
    pub own: BTreeMap<LogId, u64>,
    /// Those that the nodes of the other members that have signed the epoch had reported.
    pub signers: BTreeMap<NodeKey, BTreeMap<LogId, u64>>,
}

/// State that the driver shares with the other threads and with the API service.
pub struct DriverHandle {
    /// The driver's queue of inputs.
    pub mailbox: Arc<Mailbox<DriverInput>>,
    /// The clock, with the core's verdict on it.
    pub clock: Arc<JudgedClock>,
    pub(crate) serve_queue: Arc<ServeQueue>,
    /// The links that are up, and the reasons why others were closed.
    pub links: Arc<Links>,
    /// The current charter and the known certificates.
    pub trust: SharedTrust,
    /// What was stored when this node started, and when it adopted each later epoch, by the number of that epoch.
    pub heights_at_epochs: RwLock<BTreeMap<u64, EpochHeights>>,
    /// The links that an operator has cut.
    pub drills: Arc<Drills>,
    /// Signalled when the current charter changes.
    pub charter_changed: Notify,
    /// Signalled when the node reaches another member after a start or an isolation. It wakes one waiter.
    pub isolation_ended: Notify,
    /// The writers of all stored logs.
    pub origins: Arc<Origins>,

    // Other crates reach these only through `UnscopedRecords`, which describes them.
    pub(crate) views: Arc<Views>,
    pub(crate) listing: Arc<RwLock<Listing>>,
    pub(crate) listing_changes: Arc<AtomicU64>,
    pub(crate) search: Arc<SearchIndex>,
    pub(crate) served: Arc<ServedFile>,
    pub(crate) recent: Arc<RecentEvents>,

    /// The node's Prometheus metrics.
    pub metrics: Arc<Metrics>,
    /// The changes that are stored but not applied.
    pub suppressions: Arc<Suppressions>,

    pub(crate) scrub: Arc<Scrub>,
    /// The audit log.
    pub audit: AuditWriter,
    /// The last stream position that is durable.
    pub durable: watch::Sender<Position>,
    /// Counters that increase when the node's status, the reach of records or a claim changes.
    pub node_changes: watch::Sender<NodeChangeCounts>,
    /// The state digest and record counts as of the last durable commit.
    pub state: watch::Sender<StateRow>,
    /// Time of the driver's last round, for the watchdog.
    pub pulse: watch::Sender<Instant>,
    /// Tracker for the disk write in progress.
    pub disk: Arc<DiskWait>,
    /// The site's Raft group.
    pub site: Arc<Site>,
    /// The exchange of outage records within the site.
    pub outage_exchange: Arc<OutageExchange>,
    /// Descriptions of the rows about other nodes that could not be read at startup.
    pub unreadable_rows: Vec<String>,
    /// Set when a peer reveals that the site's only node was rolled back, until its sinks have been paused.
    pub has_unchecked_sinks: AtomicBool,
    /// Whether the listing may still be older than what clients have seen.
    pub is_recovering: Arc<AtomicBool>,
}

impl DriverHandle {
    /// Runs a read-only query on the driver thread. Returns `None` if the node is stopping or the mailbox is full.
    pub fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(CoreStatus<'_>, Now) -> T + Send + 'static,
    ) -> Option<oneshot::Receiver<T>> {
        let (reply, response) = oneshot::channel();
        let read = DriverInput::Query(Box::new(move |core, now| {
            // The requester may have dropped its receiver.
            let _ = reply.send(read(core, now));
        }));
        self.mailbox
            .try_post(Urgency::Control, Weight::SMALL, read)
            .ok()
            .map(|()| response)
    }

    /// Publishes a committed update to the listing and the event cache. Returns the position of its last event, which
    /// the caller must announce to subscribers.
    fn publish_update(&self, update: ReaderUpdate, at: WallMs) -> Option<Position> {
        if let Some(position) = update.stale_to {
            self.recent.invalidate_to(position);
        }

        let mut listing = self.listing.write();
        let has_removals = update.stale_to.is_some() || !update.pruned.is_empty();
        let has_changes = update.apply_to(&mut listing, at) || has_removals;
        self.listing_changes
            .fetch_add(has_changes.into(), Ordering::Release);
        drop(listing);
        if has_removals {
            self.search.note_removal();
        }

        let last = update.events.last().map(|event| event.position);
        self.recent.add(update.events);
        self.state.send_replace(update.state);
        last
    }
}

/// The parts of the node's state whose changes are announced to subscribers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct AnnouncedState {
    links: Vec<NodeKey>,
    reachable: BTreeSet<NodeKey>,
    charter: [u8; 32],
    frontiers: BTreeMap<NodeKey, AnnouncedFrontier>,
}

/// State owned by the driver thread.
pub(crate) struct Driver {
    pub(crate) shared: Arc<DriverHandle>,
    pub(crate) clock: Clock,
    core: NodeCore,
    mesh: Mesh,
    packer: Packer,
    neighbours: Neighbours,
    /// Reply channels of the local calls in progress.
    callers: HashMap<u64, oneshot::Sender<Vec<LocalResult>>>,
    /// Reply channels of the import batches in progress.
    importers: HashMap<u64, oneshot::Sender<ImportResult>>,
    next_id: u64,
    /// Number of rounds since the node started.
    rounds: u64,
    /// Time at which the metrics of the quota are next updated.
    quota_review_due: Instant,
    /// Position of the last event that is visible to readers.
    published_to: Position,
    /// Inputs for the next round that resulted from carrying out outputs.
    late_inputs: Vec<CoreInput>,
    /// The state that was last announced to subscribers.
    announced: AnnouncedState,
    /// Notified when the site quarantines or releases an origin.
    quarantine_changes: watch::Receiver<()>,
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
        let mut quarantine_changes = shared.site.quarantine_changes();
        quarantine_changes.mark_changed();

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
            rounds: 0,
            quota_review_due: Instant::now(),
            published_to,
            late_inputs: Vec::new(),
            announced: AnnouncedState::default(),
            quarantine_changes,
        }
    }

    /// Runs rounds until the mailbox is closed and drained.
    pub(crate) fn run(mut self) {
        let mut items = Vec::new();
        self.trust_changed();

        let mailbox = self.shared.mailbox.clone();
        while mailbox.receive(self.deadline().into_std(), ROUND_CHANGES_MAX, &mut items) {
            self.step(&mut items);
        }
        self.finish();
    }

    /// Like [`Driver::run`], but waits on Tokio's clock. It calls `after_round` after each round.
    pub(crate) async fn run_inline(mut self, mut after_round: impl FnMut()) {
        let mut items = Vec::new();
        self.trust_changed();

        let mailbox = self.shared.mailbox.clone();
        while mailbox
            .receive_async(self.deadline(), ROUND_CHANGES_MAX, &mut items)
            .await
        {
            self.step(&mut items);
            after_round();
        }
        self.finish();
    }

    /// Runs one round on `items`, and the housekeeping that is due.
    fn step(&mut self, items: &mut Vec<DriverInput>) {
        self.round(items.drain(..));
        self.update_neighbours();

        let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        self.shared
            .metrics
            .queued
            .set(gauge(self.shared.mailbox.len()));
        self.shared
            .metrics
            .rejected_logs
            .set(gauge(self.core.replica().rejected_logs()));

        let refused = &self.shared.metrics.second_routes_refused;
        refused.inc_by(
            self.core
                .replica()
                .second_routes_refused()
                .saturating_sub(refused.get()),
        );

        if self.quota_review_due <= Instant::now() {
            self.quota_review_due = Instant::now() + std::time::Duration::from_secs(1);
            self.shared.metrics.set_quota(self.core.replica());
        }

        self.shared.pulse.send_replace(Instant::now());
    }

    fn finish(mut self) {
        // Save the address book before exiting.
        self.neighbours.address_book.expedite();
        self.save_address_book(Instant::now());
        if let Err(error) = self.core.update_recovery() {
            tracing::warn!(%error, "failed to save the confirmations of peers");
        }
        for _ in 0..SHUTDOWN_ROUNDS_MAX {
            if !self.core.has_deferred_calls() {
                break;
            }
            self.round(std::iter::empty());
        }

        self.shared.mailbox.close();
        self.shared.serve_queue.close();
        self.shared.scrub.close();
        self.shared.search.close();
    }

    fn deadline(&self) -> tokio::time::Instant {
        let now = tokio::time::Instant::now();
        if !self.late_inputs.is_empty() {
            return now;
        }

        let due = self.core.deadline(self.clock.now());
        self.clock.instant(due).min(now + HOUSEKEEPING_INTERVAL)
    }

    fn round(&mut self, items: impl Iterator<Item = DriverInput>) {
        self.rounds += 1;
        let _round = tracing::debug_span!("round", number = self.rounds).entered();

        self.apply_quarantine_changes();
        let mut inputs = std::mem::take(&mut self.late_inputs);
        for item in items {
            inputs.extend(self.input_of(item));
        }
        let outputs = self.core.round(self.clock.now(), inputs);
        let verdict = self.core.replica().clock_verdict();
        self.shared.clock.set_verdict(verdict);
        self.handle_outputs(outputs);

        let outputs = self.core.work_on_backlog(self.clock.now());
        self.handle_outputs(outputs);

        let is_recovering = self.core.recovery().is_recovering;
        self.shared
            .is_recovering
            .store(is_recovering, Ordering::Release);
    }

    /// Converts a mailbox item into a core input, or handles it directly and returns `None`.
    fn input_of(&mut self, item: DriverInput) -> Option<CoreInput> {
        Some(match item {
            DriverInput::Replica(input) => CoreInput::Replica(input),
            DriverInput::FromLink { node, link, input } => {
                // Pass on entries even while the store is read-only. The core needs their log descriptors, which are
                // sent only once per lane, and requests the entries again later.
                let is_live = self.neighbours.links.get(&node) == Some(&link);
                return is_live.then_some(CoreInput::Replica(input));
            }
            DriverInput::LinkUp { node, link, cost } => {
                // Request numbers are per link, so requests from the previous link are meaningless on this one.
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
                    tracing::error!(
                        error = format!("{error:#}"),
                        "failed to apply sealing keys; restart the node"
                    );
                }
                return None;
            }
            DriverInput::Call {
                ops,
                options,
                reply,
            } => {
                let call = self.allocate_id();
                self.callers.insert(call, reply);
                CoreInput::Call { call, ops, options }
            }
            DriverInput::Import {
                logs,
                entries,
                reply,
            } => {
                let import = self.allocate_id();
                self.importers.insert(import, reply);
                CoreInput::Import {
                    import,
                    logs,
                    entries,
                }
            }
            DriverInput::WriteSiteRows { rows, done } => {
                let commit = Commit {
                    site: rows,
                    ..Commit::default()
                };
                let result = if commit.is_empty() {
                    Ok(())
                } else {
                    self.core.commit_rows(&commit)
                };

                // The site may already have shut down.
                let _ = done.send(result.map_err(|error| error.to_string()));
                return None;
            }
            DriverInput::EndRecovery(reply) => {
                let was_recovering = self.core.end_recovery(self.clock.now());
                self.shared.is_recovering.store(false, Ordering::Release);
                let _ = reply.send(was_recovering);
                return None;
            }
            DriverInput::Query(query) => {
                query(CoreStatus(&self.core), self.clock.now());
                return None;
            }
        })
    }

    fn set_sealing(&mut self, sealing: SealingConfig) -> anyhow::Result<()> {
        if self.core.set_sealing(sealing)? {
            let bounds = ClockBounds {
                not_before: self.core.not_before(),
                served: self.shared.served.get(),
            };
            let listing = Listing::load_with(&self.shared.views, bounds)?;

            // A key that has returned makes the records that are sealed to it readable again, without a commit.
            self.shared.recent.invalidate_to(self.core.last_position());
            *self.shared.listing.write() = listing;
            self.shared.listing_changes.fetch_add(1, Ordering::Release);
            self.shared.search.note_reload();
        }
        Ok(())
    }

    fn apply_quarantine_changes(&mut self) {
        if !self.quarantine_changes.has_changed().unwrap_or(false) {
            return;
        }

        self.quarantine_changes.mark_unchanged();
        let rules = self.shared.site.read(|state| state.quarantined());
        self.core.set_quarantine(rules);
    }

    fn allocate_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Notifies subscribers if the node's status or the known frontiers have changed.
    fn announce_node_changes(&mut self) {
        // The stream hub always has one receiver. Without other subscribers, skip the comparison to keep the driver
        // loop fast; the first announcement after a subscription then includes the earlier changes.
        if self.shared.node_changes.receiver_count() <= 1 {
            return;
        }

        let replica = self.core.replica();
        let now = AnnouncedState {
            links: self.neighbours.links.keys().copied().collect(),
            reachable: replica.reachable(),
            charter: replica.trust().charter().state_hash(),
            frontiers: replica.announced_frontiers(),
        };
        if now == self.announced {
            return;
        }

        let reach_changed = now.frontiers != self.announced.frontiers;
        let status_changed = AnnouncedState {
            frontiers: BTreeMap::new(),
            ..now.clone()
        } != AnnouncedState {
            frontiers: BTreeMap::new(),
            ..std::mem::take(&mut self.announced)
        };

        self.announced = now;
        self.shared.node_changes.send_modify(|node_changes| {
            node_changes.status += u64::from(status_changed);
            node_changes.reach += u64::from(reach_changed);
        });
    }
}
