//! The driver task, which owns all connections.
//!
//! Its event loop feeds I/O events to the sans-I/O state machines (connection selection, dialer, liveness and
//! takeovers) and performs the actions that they return.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures::future::Either;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use vatra_protocol::{Lane, NodeKey};

use super::handshakes::Handshakes;
use super::rejections::RejectionLimiter;
use crate::address::DialAddress;
use crate::config::{MeshLimits, PROVISIONAL_LINK_TIMEOUT, UplinkRole};
use crate::connection::{Authenticated, CloseCause, CloseCode, Connection};
use crate::counters::increment;
use crate::dialer::{Destination, Dialer};
use crate::events::{DownReason, EventSenders, LinkEvent, LinkId, PendingEvent};
use crate::handle::{DesiredState, MeshState};
use crate::history::PathHistory;
use crate::link::tasks::{
    PeerStream, Report, ReportSender, TaskEvent, accept_streams, run_inbound, run_outbound,
};
use crate::link::{LaneReceivers, Link, LinkRoute};
use crate::liveness::{CHECK_INTERVAL, LivenessAction, LivenessMonitor};
use crate::race::{Network, Route};
use crate::selection::{Action, CloseReason, ConnectionSelector};
use crate::takeovers::Takeovers;

mod admission;
mod close;
mod dials;
mod incoming;
mod shutdown;
mod uplink;

use dials::Dials;
pub(super) use incoming::TcpListeners;

/// Number of undelivered link events at which the driver stops processing reports and new connections.
const PENDING_EVENTS_MAX: usize = 64;

/// Capacity of the channel for reports from link tasks.
const REPORTS_MAX: usize = 256;

/// Timeout for turning an established connection into a usable link, and the maximum that is added to it for four round
/// trips.
const LINK_SETUP_TIMEOUT: Duration = Duration::from_secs(8);
const LINK_SETUP_EXTENSION_MAX: Duration = Duration::from_secs(16);

/// Sleep duration when no timer is pending.
const IDLE_SLEEP: Duration = Duration::from_secs(3_600);

pub(crate) struct Driver {
    network: Arc<Network>,
    tcp_listeners: TcpListeners,
    shared: Arc<MeshState>,
    limits: MeshLimits,
    senders: EventSenders,
    /// The most recently applied desired state.
    desired: DesiredState,
    /// Peers that are allowed and not cut off by a drill.
    admitted: BTreeSet<NodeKey>,
    selector: ConnectionSelector,
    dialer: Dialer,
    dials: Dials,
    /// Handshakes of incoming connections. A flood on one transport must not block the other.
    quic_handshakes: Handshakes,
    tcp_handshakes: Handshakes,
    /// The path history of admitted peers.
    histories: BTreeMap<NodeKey, PathHistory>,
    takeovers: Takeovers,
    state: BTreeMap<LinkId, ConnectionState>,
    last_link: u64,
    rejections: RejectionLimiter,
    pending_events: VecDeque<PendingEvent>,
    report_sender: ReportSender,
    reports: mpsc::Receiver<Report>,
    /// Time of the last liveness check.
    liveness_checked_at: Instant,
}

/// A connection with its link, queues and tasks.
struct ConnectionState {
    connection: Arc<dyn Connection>,
    since: Instant,
    setup_timeout: Duration,
    link: Arc<Link>,
    /// The queues of the lanes that this node has not opened yet.
    outlets: LaneReceivers,
    /// The link's tasks, which are aborted on drop.
    tasks: JoinSet<()>,
    /// Number of streams that the peer has opened.
    streams: usize,
    /// Whether each lane's outbound and inbound handshake has completed, indexed by lane.
    outbound_ready: [bool; Lane::COUNT],
    inbound_ready: [bool; Lane::COUNT],
    liveness: LivenessMonitor,
    /// The role of the link, if it shares a metered uplink.
    role: Option<UplinkRole>,
    /// The last time at which the link was spare, and its role then.
    last_spare: Option<(Instant, UplinkRole)>,
    /// Whether the link came up and did not end because of misbehaviour by the peer.
    healthy: bool,
    /// The address that this node dialled, unless the connection is incoming.
    dialled: Option<DialAddress>,
    /// Whether the connection was made to replace a working link.
    is_migration: bool,
    /// Time of the next attempt to find a better route, while the link is up and none is in progress.
    next_migration: Option<Instant>,
    /// Number of such attempts that have been scheduled.
    migrations: u32,
    /// Addresses at which those attempts reached another node.
    foreign_addresses: BTreeSet<DialAddress>,
}

impl ConnectionState {
    /// Returns whether the link can come up. Only the control lane is required of the peer, so that nodes with different
    /// lanes still exchange their versions.
    fn is_ready(&self) -> bool {
        let control = Lane::Control.index();

        // A hello that is written after the first frames could time out behind the frames of more urgent lanes.
        let is_opening = |lane: &Lane| {
            self.outlets[lane.index()].is_none() && !self.outbound_ready[lane.index()]
        };
        self.inbound_ready[control]
            && self.outbound_ready[control]
            && !Lane::ALL.iter().any(is_opening)
    }
}

impl Driver {
    pub(super) fn new(
        network: Arc<Network>,
        tcp_listeners: TcpListeners,
        reverse_proxies: Vec<IpAddr>,
        shared: Arc<MeshState>,
        limits: MeshLimits,
        senders: EventSenders,
    ) -> Driver {
        let own = shared.node();
        let (report_sender, reports) = mpsc::channel(REPORTS_MAX);
        Driver {
            selector: ConnectionSelector::new(own, LINK_SETUP_TIMEOUT, limits.links_max),
            dialer: Dialer::new(own, limits.dials_in_flight_max, rand::random()),
            dials: Dials::default(),
            quic_handshakes: Handshakes::new(Vec::new(), shared.totals.clone()),
            tcp_handshakes: Handshakes::new(reverse_proxies, shared.totals.clone()),
            network,
            tcp_listeners,
            shared,
            limits,
            senders,
            desired: DesiredState::default(),
            admitted: BTreeSet::new(),
            histories: BTreeMap::new(),
            takeovers: Takeovers::default(),
            state: BTreeMap::new(),
            last_link: 0,
            rejections: RejectionLimiter::default(),
            pending_events: VecDeque::new(),
            report_sender,
            reports,
            liveness_checked_at: Instant::now(),
        }
    }

    pub(super) async fn run(mut self) {
        let links = self.senders.links.clone();
        while !self.desired.shutdown {
            let deadline = self.deadline();

            // Reports and new connections produce link events. `Up` and `Down` must not be dropped, so their sources
            // pause while the application is behind.
            let has_capacity = self.pending_events.len() < PENDING_EVENTS_MAX;

            // Peers redial a restarting node at once. Without a policy, it would reject and report them as strangers.
            let has_policy = self.desired.admission.is_some();

            // The order matters: a revocation or a drill takes effect before any further connection is admitted, and
            // unauthenticated traffic comes after the work of existing links, so that a flood cannot starve them.
            tokio::select! {
                biased;
                () = self.shared.until_changed() => self.apply_desired_state(),
                permit = links.reserve(), if !self.pending_events.is_empty() => match permit {
                    Ok(permit) => {
                        if let Some(pending) = self.pending_events.pop_front() {
                            permit.send(pending);
                        }
                    }
                    Err(_) => break,
                },
                Some(report) = self.reports.recv(), if has_capacity => self.on_report(report),
                Some(Ok(dialed)) = self.dials.tasks.join_next(), if has_capacity => self.on_dialed(dialed),
                Some(peer) = self.quic_handshakes.next(), if has_capacity => self.on_accepted(peer),
                Some(peer) = self.tcp_handshakes.next(), if has_capacity => self.on_accepted(peer),
                incoming = either(self.network.listener.incoming(), self.tcp_listeners.accept()), if has_policy => match incoming {
                    Either::Left(incoming) => self.on_incoming_quic(incoming),
                    Either::Right(incoming) => self.on_incoming_tcp(incoming),
                },
                () = tokio::time::sleep_until(deadline.into()) => {}
                () = links.closed() => break,
            }

            // This runs after every event, because a busy loop never reaches the branch that sleeps.
            self.handle_timers();
        }

        self.drain_and_close().await;
        self.shared.stopped.send_replace(true);
    }

    fn deadline(&self) -> Instant {
        let provisional = self.provisional_links().map(|(_, until)| until).min();
        let liveness_check =
            (!self.state.is_empty()).then(|| self.liveness_checked_at + CHECK_INTERVAL);
        [
            self.dialer.deadline(),
            self.selector.deadline(),
            provisional,
            liveness_check,
        ]
        .into_iter()
        .flatten()
        .min()
        .unwrap_or_else(|| Instant::now() + IDLE_SLEEP)
    }

    fn handle_timers(&mut self) {
        let now = Instant::now();
        let actions = self.selector.expire(now);
        self.perform(actions);
        for attempt in self.dialer.due(now) {
            self.dial(attempt);
        }

        let late: Vec<LinkId> = self
            .provisional_links()
            .filter(|(_, until)| *until <= now)
            .map(|(id, _)| id)
            .collect();
        for id in late {
            self.end(id, DownReason::NotAdmitted);
        }

        if now >= self.liveness_checked_at + CHECK_INTERVAL {
            self.check_liveness(now);
            self.start_migrations(now);
        }
    }

    /// Evicts the oldest provisional link if an admitted peer connects at the link limit, so that unknown keys cannot
    /// lock peers out.
    fn evict_provisional_for(&mut self, node: NodeKey) {
        if self.admitted.contains(&node) && self.state.len() >= self.limits.links_max {
            let first = self.provisional_links().min_by_key(|(_, until)| *until);
            if let Some((id, _)) = first {
                self.end(id, DownReason::NotAdmitted);
            }
        }
    }

    /// Checks the liveness of every connection, sending probes and closing the links that make no progress.
    fn check_liveness(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.liveness_checked_at);
        self.liveness_checked_at = now;
        self.apply_uplink_roles();

        let mut failed = Vec::new();
        let mut has_probed = false;
        for (id, state) in &mut self.state {
            let stats = state.connection.stats();
            state.link.set_rtt(stats.rtt);
            state.liveness.record_sent(state.link.sent_frames());

            match state.liveness.check(elapsed, stats) {
                LivenessAction::Wait => {}
                LivenessAction::Probe => {
                    state.connection.probe();
                    has_probed = true;
                }
                LivenessAction::TimedOut(silence) => {
                    failed.push((*id, DownReason::Silent { silence }))
                }
                LivenessAction::Stalled => failed.push((*id, DownReason::Stalled)),
            }
        }

        for state in self.state.values_mut() {
            if has_probed && state.liveness.probe_early() {
                state.connection.probe();
            }
        }

        for (id, reason) in failed {
            self.end_spare_links_with(id);
            self.end(id, reason);
        }
        self.probe_suspect_uplinks();
    }

    fn history(&self, node: NodeKey) -> PathHistory {
        self.histories.get(&node).copied().unwrap_or_default()
    }

    /// Returns the provisional links, whose keys are not yet allowed, with their expiry times.
    fn provisional_links(&self) -> impl Iterator<Item = (LinkId, Instant)> {
        let is_provisional = |state: &&ConnectionState| {
            !state.link.has_ended() && !self.admitted.contains(&state.link.node)
        };
        self.state
            .values()
            .filter(is_provisional)
            .map(|state| (state.link.id, state.since + PROVISIONAL_LINK_TIMEOUT))
    }

    fn on_accepted(&mut self, peer: Authenticated) {
        let is_migration = peer
            .introduction
            .is_some_and(|introduction| introduction.is_migration);
        self.on_authenticated(peer, None, is_migration);
    }

    /// Handles a connection whose peer has proven its key: checks admission, then starts connection selection.
    ///
    /// `route` is `None` if the connection is incoming.
    fn on_authenticated(&mut self, peer: Authenticated, route: Option<Route>, is_migration: bool) {
        let Authenticated { node, remote, .. } = peer;
        if let Some(reason) = self.reject_reason(node) {
            drop(peer.connection.close(reason.into()));
            return self.reject(node, remote, reason);
        }

        // Anyone can generate a key and link provisionally, so only an admitted key earns precedence for its address.
        if self.admitted.contains(&node) {
            self.quic_handshakes.record_authenticated(remote);
            self.tcp_handshakes.record_authenticated(remote);
        }

        self.evict_provisional_for(node);

        self.last_link += 1;
        let id = LinkId(self.last_link);
        let now = Instant::now();
        let dialed_by_us = route.is_some();
        let state = self.start_connection(now, id, peer, route, is_migration);
        let extension = state.setup_timeout - LINK_SETUP_TIMEOUT;
        self.state.insert(id, state);

        self.dialer.connected(node);
        self.shared.failed_dials().remove(&Destination::Node(node));

        let actions = if is_migration {
            self.selector.migrated(now, id, node)
        } else {
            let is_protected = self.protects_link(now, id);
            self.selector
                .established(now, id, node, dialed_by_us, is_protected)
        };
        self.selector.extend_setup(id, extension);

        // This must come first, because the actions remove the connection that has lost the link.
        self.record_takeover(now, id, &actions);
        self.perform(actions);
    }

    /// Creates the link and the state of an admitted connection, and starts accepting its streams.
    fn start_connection(
        &mut self,
        now: Instant,
        id: LinkId,
        peer: Authenticated,
        route: Option<Route>,
        is_migration: bool,
    ) -> ConnectionState {
        let Authenticated {
            connection,
            node,
            remote,
            transport,
            introduction,
        } = peer;
        let totals = self.shared.totals.clone();
        let (dialled, local_end) = match route {
            Some(route) => (Some(route.address), Some(route.local_end)),
            None => (None, None),
        };
        let link_route = LinkRoute {
            node,
            remote,
            transport,
            local_end,
        };
        let (mut link, outlets) = Link::new(id, link_route, &self.limits, totals);

        let rtt = connection.stats().rtt;
        let dialed_by_us = local_end.is_some();
        let extension = (4 * rtt).min(LINK_SETUP_EXTENSION_MAX);
        link.set_rtt(rtt);
        if let Some(introduction) = introduction {
            link.process = introduction.process.into();
        }

        link.key_holders = self.takeovers.holders(now, &node);
        let link = Arc::new(link);
        tracing::debug!(%node, link = %id, %remote, %transport, dialed_by_us, is_migration, "connected");

        let mut tasks = JoinSet::new();
        tasks.spawn(accept_streams(
            connection.clone(),
            id,
            self.report_sender.clone(),
        ));

        ConnectionState {
            connection,
            since: now,
            setup_timeout: LINK_SETUP_TIMEOUT + extension,
            link,
            outlets,
            tasks,
            streams: 0,
            outbound_ready: [false; Lane::COUNT],
            inbound_ready: [false; Lane::COUNT],
            liveness: LivenessMonitor::new(dialed_by_us, transport),
            role: None,
            last_spare: None,
            healthy: false,
            dialled,
            is_migration,
            next_migration: None,
            migrations: 0,
            foreign_addresses: BTreeSet::new(),
        }
    }

    fn on_report(&mut self, report: Report) {
        let Report { link: id, event } = report;

        // Reports can still be queued when their connection is removed.
        let Some(state) = self.state.get_mut(&id) else {
            return;
        };

        match event {
            TaskEvent::Opened(stream) => return self.on_stream(id, stream),
            TaskEvent::OutboundReady(lane) => state.outbound_ready[lane.index()] = true,
            TaskEvent::InboundReady { lane, .. } if state.inbound_ready[lane.index()] => {
                return self.end(
                    id,
                    DownReason::Protocol {
                        detail: format!("lane {lane} was opened twice"),
                    },
                );
            }
            TaskEvent::InboundReady { lane, peer_lanes } => {
                state.inbound_ready[lane.index()] = true;

                // Open only the lanes that the peer is known to have.
                let announced = Lane::ALL.into_iter().take(peer_lanes.into());
                for lane in announced.chain([lane]) {
                    self.open_lane(id, lane);
                }
            }
            TaskEvent::KeyShared(holders) => return self.on_own_key_shared(id, holders),
            TaskEvent::Failed(DownReason::Lost { detail }) => return self.on_lost(id, detail),
            TaskEvent::Failed(reason) => return self.end(id, reason),
        }

        if self.state.get(&id).is_some_and(ConnectionState::is_ready) {
            let actions = self.selector.ready(Instant::now(), id);
            self.perform(actions);
        }
    }

    /// Handles a stream opened by the peer.
    fn on_stream(&mut self, id: LinkId, stream: PeerStream) {
        let Some(state) = self.state.get_mut(&id) else {
            return;
        };
        state.streams += 1;
        if state.streams > Lane::COUNT_MAX {
            let detail = format!("the peer opened more than {} streams", Lane::COUNT_MAX);
            return self.end(id, DownReason::Protocol { detail });
        }

        let now = Instant::now();
        let is_protected = self.protects_link(now, id);
        let decision = self.selector.stream_arrived(id, is_protected);
        self.record_takeover(now, id, &decision.actions);
        self.perform(decision.actions);
        if !decision.is_accepted {
            return;
        }

        let Some(state) = self.state.get_mut(&id) else {
            return;
        };

        // The lane is unknown until the hello has been read, so the task needs the channels of all lanes.
        let inlets = Lane::ALL.map(|lane| self.senders.inlet(lane));
        let inlet_of = move |lane: Lane| inlets[lane.index()].clone();
        let reports = self.report_sender.clone();
        let bytes_max = self.limits.frame_bytes_max;
        state.tasks.spawn(run_inbound(
            state.link.clone(),
            inlet_of,
            stream,
            bytes_max,
            state.setup_timeout,
            reports,
        ));
    }

    /// Handles a failed stream or connection. If the connection has closed, its close reason replaces `detail`.
    fn on_lost(&mut self, id: LinkId, detail: String) {
        let Some(state) = self.state.get(&id) else {
            return;
        };

        let ended = state.connection.close_cause();
        let reason = match &ended {
            Some(CloseCause::ByPeer(CloseCode::Cut)) => DownReason::CutByPeer,
            Some(cause) => DownReason::Lost {
                detail: cause.to_string(),
            },
            None => DownReason::Lost { detail },
        };
        let actions = self.selector.closed(id, reason.clone());
        self.perform(actions);

        // A path can fail in one direction only, so the peer's timeout counts against it like one of this node.
        let has_timed_out = matches!(
            ended,
            Some(CloseCause::ByPeer(CloseCode::Silent | CloseCode::Stalled))
        );
        if let Some(state) = self.remove_connection(id, CloseCode::Done, has_timed_out) {
            tracing::debug!(node = %state.link.node, link = %id, %reason, "disconnected");
            self.record_setup_failure(&state, ended.as_ref());
        }
    }

    fn end(&mut self, link: LinkId, reason: DownReason) {
        let actions = self.selector.end(link, reason);
        self.perform(actions);
    }

    fn perform(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Open(id) => self.open_lane(id, Lane::Control),
                Action::Up(id) => self.up(id),
                Action::Down(id, reason) => self.down(id, reason),
                Action::Close(id, reason) => {
                    let has_timed_out = matches!(
                        reason,
                        CloseReason::Down(DownReason::Silent { .. } | DownReason::Stalled)
                    );
                    if let Some(state) =
                        self.remove_connection(id, CloseCode::from(&reason), has_timed_out)
                    {
                        tracing::debug!(node = %state.link.node, link = %id, ?reason, "closed");
                    }
                }
            }
        }
    }

    /// Opens the outbound stream of `lane`, unless it has been opened.
    fn open_lane(&mut self, id: LinkId, lane: Lane) {
        let Some(state) = self.state.get_mut(&id) else {
            return;
        };
        let Some(outlet) = state.outlets[lane.index()].take() else {
            return;
        };

        let connection = state.connection.clone();
        let link = state.link.clone();
        let reports = self.report_sender.clone();
        let process = self.network.process;
        let timeout = state.setup_timeout;
        state.tasks.spawn(run_outbound(
            connection, link, lane, outlet, process, timeout, reports,
        ));
    }

    fn up(&mut self, id: LinkId) {
        let Some(state) = self.state.get_mut(&id) else {
            return;
        };
        state.healthy = true;

        let link = state.link.clone();
        let node = link.node;
        let remote = link.remote;
        let transport = link.transport;
        let dialed_by_us = link.local_end.is_some();
        link.mark_up(SystemTime::now());
        self.shared.add_link(link.clone());
        increment(&self.shared.totals.links_up);
        tracing::debug!(%node, link = %id, %remote, dialed_by_us, "link up");

        let event = LinkEvent::Up {
            node,
            link: id,
            remote,
            transport,
            dialed_by_us,
            rtt: state.connection.stats().min_rtt,
        };
        self.pending_events.push_back(PendingEvent {
            event,
            starts: Some(link),
        });

        // If an outage on this side has just ended, the other peers are reachable again too.
        self.dialer.reset_backoff(Instant::now());

        // The peer would take a late connection for a reconnect.
        self.dials.cancel(|to| *to == Destination::Node(node));
        self.schedule_migration(id);
    }

    fn down(&mut self, id: LinkId, reason: DownReason) {
        let Some(state) = self.state.get_mut(&id) else {
            return;
        };

        state.healthy = !reason.is_misbehaviour();
        state.link.mark_ended();
        self.shared.remove_link(&state.link);
        increment(&self.shared.totals.links_down);

        // A peer that refused this node earlier may now be its only way to the others.
        if self.shared.links().is_empty() {
            self.dialer.retry_refused();
        }

        let node = state.link.node;
        tracing::debug!(%node, link = %id, %reason, "link down");
        self.pending_events.push_back(PendingEvent {
            event: LinkEvent::Down {
                node,
                link: id,
                reason,
            },
            starts: None,
        });
    }

    /// Closes and removes a connection. Dropping the returned state aborts its tasks.
    fn remove_connection(
        &mut self,
        id: LinkId,
        code: CloseCode,
        has_timed_out: bool,
    ) -> Option<ConnectionState> {
        let state = self.state.remove(&id)?;
        let spare_role = state.recent_spare_role();

        // A peer that timed the link out during an outage resets the connection afterwards.
        let was_reset = matches!(state.connection.close_cause(), Some(CloseCause::Failed(_)));
        state.link.mark_ended();
        drop(state.connection.close(code));

        // Keys are free to generate, so a history for provisional ones would be unbounded.
        if self.admitted.contains(&state.link.node) {
            let history = self.histories.entry(state.link.node).or_default();
            history.record(state.link.transport, state.since.elapsed(), has_timed_out);
            history.last_path = Some((state.link.remote, state.connection.stats().min_rtt));
            if state.link.has_been_up() {
                history.was_spare = spare_role.is_some();
            }
        }

        self.dialer
            .disconnected(Instant::now(), state.link.node, state.healthy);

        // A link that was closed on purpose, as for a restart or a drill, is restored without delay.
        if let Some(role) = spare_role
            && (has_timed_out || was_reset)
        {
            self.dialer.pace(Instant::now(), state.link.node, role);
        }

        Some(state)
    }
}

/// Waits for either future, choosing at random if both are ready, so that neither can starve the other.
async fn either<A, B>(
    left: impl Future<Output = A>,
    right: impl Future<Output = B>,
) -> Either<A, B> {
    tokio::select! {
        left = left => Either::Left(left),
        right = right => Either::Right(right),
    }
}
