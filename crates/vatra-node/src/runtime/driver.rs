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
use crate::core::local::{LocalOp, LocalResult, Terms};
use crate::core::{CoreInput, ImportResult, NodeCore, ReaderNews, Sealing};
use crate::health::disk_wait::DiskWait;
use crate::health::metrics::Metrics;
use crate::runtime::address_book::Whereabouts;
use crate::runtime::clock::Clock;
use crate::runtime::ingest::SharedTrust;
use crate::runtime::links::Links;
use crate::runtime::mailbox::{Mailbox, Urgency, Weight};
use crate::runtime::peer_policy::PeerPolicy;
use crate::runtime::scrub::Scrub;
use crate::runtime::serve_queue::ServeQueue;
use crate::service::recent::Recent;
use crate::site::SerialNumbers;

/// Changes that one round takes: more would make an alert that comes next wait for a longer commit.
const ROUND_CHANGES_MAX: usize = 1024;
/// Time between looks at what is not the core's: links, bans, who can be reached.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Rounds that a stopping node does for calls whose record was under work.
const LAST_ROUNDS_MAX: usize = 8;

/// A question, with what becomes of its answer.
type Question = Box<dyn FnOnce(&NodeCore, Now) + Send>;

/// Something for the driver.
pub(crate) enum Item {
    /// For the replica as it is.
    Replica(Input),
    /// For the replica, if the link is still the one.
    FromLink { node: NodeKey, link: LinkId, input: Input },
    /// The operator wants to be linked with others than before.
    PeerPolicy(PeerPolicy),
    /// The node has other sealing keys, or holds other members back.
    Sealing(Sealing),
    /// A link came up.
    LinkUp { node: NodeKey, link: LinkId, cost: Cost },
    /// A link went down.
    LinkDown { node: NodeKey, link: LinkId },
    /// A local caller wants operations done.
    Call { ops: Vec<LocalOp>, terms: Terms, reply: oneshot::Sender<Vec<LocalResult>> },
    /// Entries that came in a file.
    Import { logs: Vec<CheckedLog>, entries: Vec<Arc<CheckedEntry>>, reply: oneshot::Sender<ImportResult> },
    /// The site wants rows of its own written.
    KeepSite { rows: Vec<RowChange>, done: oneshot::Sender<Result<(), String>> },
    /// Somebody wants to know something of the core.
    Question(Question),
}

/// What the driver shares with the other threads and with the service.
pub(crate) struct DriverHandle {
    pub(crate) mailbox: Arc<Mailbox<Item>>,
    pub(crate) serve_queue: Arc<ServeQueue>,
    pub(crate) links: Arc<Links>,
    pub(crate) trust: SharedTrust,
    /// Told when the charter in force says something new.
    pub(crate) charter_news: Notify,
    pub(crate) views: Arc<Views>,
    pub(crate) listing: Arc<RwLock<Listing>>,
    pub(crate) recent: Arc<Recent>,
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
    pub(crate) fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&NodeCore, Now) -> T + Send + 'static,
    ) -> Option<oneshot::Receiver<T>> {
        let (reply, answer) = oneshot::channel();
        let question = Item::Question(Box::new(move |core, now| {
            // Who went away needs no answer.
            let _ = reply.send(question(core, now));
        }));
        self.mailbox.try_post(Urgency::Control, Weight::SMALL, question).ok().map(|()| answer)
    }

    /// What is durable becomes visible to readers. The last event among it, which subscribers are still to hear of.
    fn show(&self, news: ReaderNews, at: WallMs) -> Option<Position> {
        if let Some(first) = news.events.first().filter(|_| news.is_rewritten) {
            // What was told before is read anew by whoever asks for it again.
            self.recent.forget_to(Position(first.position.0 - 1));
        }
        let mut listing = self.listing.write().unwrap_or_else(PoisonError::into_inner);
        // As a start would note them from the stream's rows.
        let at = news.events.first().map_or(at, |event| event.received_at);
        let mut noted = news.noted;
        let hiding = news.events.iter().filter(|event| event.summary.is_none());
        noted.extend(
            hiding.filter_map(|event| Some((event.record, event.position, listing.get(event.record)?.summary))),
        );
        noted.sort_by_key(|(_, position, _)| *position);
        for (record, position, summary) in noted {
            listing.note(record, position, at, summary);
        }
        news.hidden.iter().for_each(|record| listing.hide(record));
        news.pruned.iter().for_each(|record| listing.remove(record));
        drop(listing);
        let last = news.events.last().map(|event| event.position);
        self.recent.add(news.events);
        self.state.send_replace(news.state);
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
    next_number: u64,
    /// The last event that readers can see.
    shown: Position,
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
        whereabouts: Whereabouts,
    ) -> Driver {
        let shown = *shared.durable.borrow();
        Driver {
            shared,
            clock,
            core,
            mesh,
            packer: Packer::new(),
            neighbours: Neighbours::new(policy, whereabouts),
            callers: HashMap::new(),
            importers: HashMap::new(),
            next_number: 0,
            shown,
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
            self.follow_neighbours();
            let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
            self.shared.metrics.waiting.set(gauge(self.shared.mailbox.len()));
            self.shared.metrics.rejected_logs.set(gauge(self.core.replica().rejected_logs()));
            self.shared.pulse.send_replace(Instant::now());
        }
        // What others told is not forgotten.
        self.neighbours.whereabouts.hurry();
        self.keep_what_others_told(Instant::now());
        for _ in 0..LAST_ROUNDS_MAX {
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
        self.clock.instant(self.core.deadline(self.clock.now())).min(Instant::now() + LOOK_EVERY)
    }

    fn round(&mut self, items: impl Iterator<Item = Item>) {
        let mut inputs = std::mem::take(&mut self.late_inputs);
        for item in items {
            inputs.extend(self.input_of(item));
        }
        let outputs = self.core.round(self.clock.now(), inputs);
        self.carry_out_all(outputs);
        let outputs = self.core.work_on_backlog(self.clock.now());
        self.carry_out_all(outputs);
    }

    /// What an item is for the core, if it is for the core.
    fn input_of(&mut self, item: Item) -> Option<CoreInput> {
        Some(match item {
            Item::Replica(input) => CoreInput::Replica(input),
            Item::FromLink { node, link, input } => {
                // Entries too while the store takes no writes: the core keeps the logs that they describe, which
                // are told once on each lane, and asks for the rest again.
                let is_live = self.neighbours.links.get(&node) == Some(&link);
                return is_live.then_some(CoreInput::Replica(input));
            }
            Item::LinkUp { node, link, cost } => {
                // What the link before asked for, under numbers of its own, is no use on this one.
                self.shared.serve_queue.forget(node);
                self.neighbours.links.insert(node, link);
                CoreInput::Replica(Input::LinkUp { peer: node, cost })
            }
            Item::LinkDown { node, link } => {
                self.shared.links.down(node, link);
                if self.neighbours.links.get(&node) != Some(&link) {
                    return None;
                }
                self.neighbours.links.remove(&node);
                self.shared.serve_queue.forget(node);
                CoreInput::Replica(Input::LinkDown { peer: node })
            }
            Item::PeerPolicy(policy) => {
                self.neighbours.policy = policy;
                self.trust_changed();
                return None;
            }
            Item::Sealing(sealing) => {
                if let Err(error) = self.use_sealing(sealing) {
                    tracing::error!(
                        error = format!("{error:#}"),
                        "the sealing keys were not taken over; start the node again"
                    );
                }
                return None;
            }
            Item::Call { ops, terms, reply } => {
                let call = self.number();
                self.callers.insert(call, reply);
                CoreInput::Call { call, ops, terms }
            }
            Item::Import { logs, entries, reply } => {
                let import = self.number();
                self.importers.insert(import, reply);
                CoreInput::Import { import, logs, entries }
            }
            Item::KeepSite { rows, done } => {
                let commit = Commit { site: rows, ..Commit::default() };
                let kept = if commit.is_empty() { Ok(()) } else { self.core.keep(&commit) };
                // A site that has ended needs no answer.
                let _ = done.send(kept.map_err(|error| error.to_string()));
                return None;
            }
            Item::Question(ask) => {
                ask(&self.core, self.clock.now());
                return None;
            }
        })
    }

    fn use_sealing(&mut self, sealing: Sealing) -> anyhow::Result<()> {
        if self.core.use_sealing(sealing)? {
            let listing = Listing::load(&self.shared.views)?;
            *self.shared.listing.write().unwrap_or_else(PoisonError::into_inner) = listing;
        }
        Ok(())
    }

    fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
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
        let is_reach = now.frontiers != self.announced.frontiers;
        let is_state = AnnouncedState { frontiers: BTreeMap::new(), ..now.clone() }
            != AnnouncedState { frontiers: BTreeMap::new(), ..std::mem::take(&mut self.announced) };
        self.announced = now;
        self.shared.node_changes.send_modify(|node_changes| {
            node_changes.status += u64::from(is_state);
            node_changes.reach += u64::from(is_reach);
        });
    }
}
