//! The driver task, which owns all connections.
//!
//! Its event loop feeds I/O events to the sans-I/O state machines (connection selection, dialer, liveness and
//! takeovers) and performs the actions that they return.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use quinn::{Connection, Incoming, TransportConfig};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use vatra_model::NodeKey;

use super::rejections::RejectionLimiter;
use crate::address::DialAddress;
use crate::config::{MeshLimits, PROVISIONAL_LINK_TIMEOUT};
use crate::congestion;
use crate::counters::increment;
use crate::dialer::{Destination, Dialer};
use crate::events::{DownReason, EventSenders, LinkEvent, LinkId, PendingEvent};
use crate::handle::{DesiredState, MeshState};
use crate::identity::Identity;
use crate::lane::Lane;
use crate::link::tasks::{PeerStream, Report, ReportSender, TaskEvent, accept_streams, open_stream, run_inbound};
use crate::link::{LaneReceivers, Link};
use crate::liveness::{CHECK_INTERVAL, LivenessAction, LivenessMonitor};
use crate::selection::{Action, ConnectionSelector};
use crate::takeovers::Takeovers;

mod admission;
mod close;
mod dials;
mod lookups;
mod shutdown;

use close::CloseCode;
use dials::{AuthenticatedConnection, Dials, accept_incoming};
use lookups::Lookups;

/// Number of undelivered link events at which the driver stops processing reports and new connections.
const PENDING_EVENTS_MAX: usize = 64;

/// Capacity of the channel for reports from link tasks.
const REPORTS_MAX: usize = 256;

/// Timeout for the QUIC handshake of incoming and outgoing connections.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(4);

/// Timeout for turning an established connection into a usable link.
const LINK_SETUP_TIMEOUT: Duration = Duration::from_secs(8);

/// Sleep duration when no timer is pending.
const IDLE_SLEEP: Duration = Duration::from_secs(3_600);

pub(crate) struct Driver {
    listening: quinn::Endpoint,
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
    /// Handshakes of incoming connections.
    handshakes: JoinSet<Option<AuthenticatedConnection>>,
    /// Keys learned by dialling addresses that were configured without a key.
    learned: BTreeMap<DialAddress, NodeKey>,
    lookups: Lookups,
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
    connection: Connection,
    since: Instant,
    link: Arc<Link>,
    outlets: LaneReceivers,
    /// The link's tasks, which are aborted on drop.
    tasks: JoinSet<()>,
    /// Number of streams that the peer has opened.
    streams: usize,
    /// Whether each lane's outbound and inbound handshake has completed, indexed by lane.
    outbound_ready: [bool; Lane::COUNT],
    inbound_ready: [bool; Lane::COUNT],
    liveness: LivenessMonitor,
    /// Whether the link came up and did not end because of misbehaviour by the peer.
    healthy: bool,
}

impl Driver {
    pub(super) fn new(
        (listening, transport, identity): (quinn::Endpoint, Arc<TransportConfig>, Identity),
        shared: Arc<MeshState>,
        limits: MeshLimits,
        senders: EventSenders,
    ) -> Driver {
        let own = shared.node();
        let (report_sender, reports) = mpsc::channel(REPORTS_MAX);
        Driver {
            selector: ConnectionSelector::new(own, LINK_SETUP_TIMEOUT, limits.links_max),
            dialer: Dialer::new(own, limits.dials_in_flight_max, rand::random()),
            dials: Dials::new(identity, transport, HANDSHAKE_TIMEOUT),
            listening,
            shared,
            limits,
            senders,
            desired: DesiredState::default(),
            admitted: BTreeSet::new(),
            handshakes: JoinSet::new(),
            learned: BTreeMap::new(),
            lookups: Lookups::default(),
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
            let has_capacity = self.pending_events.len() < PENDING_EVENTS_MAX;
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
                Some(lookup) = self.lookups.next() => self.on_resolved(lookup),
                Some(Ok(dialed)) = self.dials.tasks.join_next(), if has_capacity => self.on_dialed(dialed),
                Some(Ok(peer)) = self.handshakes.join_next(), if has_capacity => {
                    if let Some(peer) = peer {
                        self.on_authenticated(peer, false);
                    }
                }
                // `accept` returns `None` only after the endpoint is closed.
                Some(incoming) = self.listening.accept() => self.on_incoming(incoming),
                () = tokio::time::sleep_until(deadline.into()) => {}
                () = links.closed() => break,
            }
            self.handle_timers();
        }
        self.drain_and_close().await;
        self.shared.stopped.send_replace(true);
    }

    fn deadline(&self) -> Instant {
        let provisional = self.provisional_links().map(|(_, until)| until).min();
        let liveness_check = (!self.state.is_empty()).then(|| self.liveness_checked_at + CHECK_INTERVAL);
        [self.dialer.deadline(), self.selector.deadline(), provisional, liveness_check]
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
            self.attempt(attempt);
        }
        let late: Vec<LinkId> = self.provisional_links().filter(|(_, until)| *until <= now).map(|(id, _)| id).collect();
        for id in late {
            self.end(id, DownReason::NotAdmitted);
        }
        if now >= self.liveness_checked_at + CHECK_INTERVAL {
            self.check_liveness(now);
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

    /// Checks the liveness of every connection, sending probes and closing the links of silent peers.
    fn check_liveness(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.liveness_checked_at, now));
        let (mut silent, mut has_probed) = (Vec::new(), false);
        for (id, state) in &mut self.state {
            // Count frames rather than UDP datagrams, which are counted before they are authenticated.
            let (frames, rtt) = (state.connection.stats().frame_rx, state.connection.rtt());
            let packets = frames.acks + frames.stream + frames.datagram + frames.ping;
            state.link.set_rtt(rtt);
            match state.liveness.check(elapsed, packets, state.connection.min_rtt(), rtt) {
                LivenessAction::Wait => {}
                LivenessAction::Probe => {
                    send_probe(&state.connection);
                    has_probed = true;
                }
                LivenessAction::TimedOut(silence) => silent.push((*id, silence)),
            }
        }
        for state in self.state.values_mut() {
            if has_probed && state.liveness.probe_early() {
                send_probe(&state.connection);
            }
        }
        for (id, silence) in silent {
            self.end(id, DownReason::Silent { silence });
        }
    }

    /// Returns the provisional links, whose keys are not yet allowed, with their expiry times.
    fn provisional_links(&self) -> impl Iterator<Item = (LinkId, Instant)> {
        let is_provisional =
            |state: &&ConnectionState| !state.link.has_ended() && !self.admitted.contains(&state.link.node);
        self.state.values().filter(is_provisional).map(|state| (state.link.id, state.since + PROVISIONAL_LINK_TIMEOUT))
    }

    /// Handles an incoming connection.
    ///
    /// At the handshake limit the connection is ignored, so that the peer retransmits. From half of the limit, the peer
    /// must first validate its address with a QUIC Retry.
    fn on_incoming(&mut self, incoming: Incoming) {
        let pending_max = self.limits.pending_incoming_max as usize;
        if self.handshakes.len() >= pending_max {
            incoming.ignore();
        } else if self.handshakes.len() * 2 >= pending_max && incoming.may_retry() {
            // `retry` fails only if `may_retry` is false.
            drop(incoming.retry());
        } else {
            self.handshakes.spawn(accept_incoming(incoming, HANDSHAKE_TIMEOUT));
        }
    }

    /// Handles a connection whose peer has proven its key: checks admission, then starts connection selection.
    fn on_authenticated(
        &mut self,
        AuthenticatedConnection { connection, node }: AuthenticatedConnection,
        dialed_by_us: bool,
    ) {
        let remote = connection.remote_address();
        // Convert IPv4-mapped addresses from a dual-stack socket back to IPv4.
        let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
        if let Some(reason) = self.reject_reason(node) {
            congestion::close(&connection, CloseCode::from(reason).into());
            return self.reject(node, remote, reason);
        }
        self.evict_provisional_for(node);
        self.last_link += 1;
        let id = LinkId(self.last_link);
        let totals = self.shared.totals.clone();
        let (mut link, outlets) = Link::new((id, node, remote, dialed_by_us), &self.limits, totals);
        let now = Instant::now();
        link.set_rtt(connection.rtt());
        link.key_holders = self.takeovers.holders(now, &node);
        let link = Arc::new(link);
        tracing::debug!(%node, link = %id, %remote, dialed_by_us, "connected");
        let mut tasks = JoinSet::new();
        tasks.spawn(accept_streams(connection.clone(), id, self.report_sender.clone()));
        let state = ConnectionState {
            connection,
            since: now,
            link,
            outlets,
            tasks,
            streams: 0,
            outbound_ready: [false; Lane::COUNT],
            inbound_ready: [false; Lane::COUNT],
            liveness: LivenessMonitor::new(dialed_by_us),
            healthy: false,
        };
        self.state.insert(id, state);
        self.dialer.connected(node);
        self.shared.failed_dials().remove(&Destination::Node(node));
        let is_protected = self.protects_link(now, node, remote);
        let actions = self.selector.established(now, id, node, dialed_by_us, is_protected);
        self.record_takeover(now, node, remote, &actions);
        self.perform(actions);
    }

    fn on_report(&mut self, Report { link: id, event: what }: Report) {
        let Some(state) = self.state.get_mut(&id) else { return };
        match what {
            TaskEvent::Opened(stream) => return self.on_stream(id, stream),
            TaskEvent::OutboundReady(lane) => state.outbound_ready[lane.index()] = true,
            TaskEvent::InboundReady(lane) if state.inbound_ready[lane.index()] => {
                return self.end(id, DownReason::Protocol { detail: format!("lane {lane} was opened twice") });
            }
            TaskEvent::InboundReady(lane) => state.inbound_ready[lane.index()] = true,
            TaskEvent::KeyShared(holders) => return self.on_own_key_shared(id, holders),
            TaskEvent::Failed(DownReason::Lost { detail }) => return self.on_lost(id, detail),
            TaskEvent::Failed(reason) => return self.end(id, reason),
        }
        if state.outbound_ready == [true; Lane::COUNT] && state.inbound_ready == [true; Lane::COUNT] {
            let actions = self.selector.ready(Instant::now(), id);
            self.perform(actions);
        }
    }

    /// Handles a stream opened by the peer.
    fn on_stream(&mut self, id: LinkId, stream: PeerStream) {
        let Some(state) = self.state.get_mut(&id) else { return };
        state.streams += 1;
        if state.streams > Lane::COUNT {
            let detail = format!("the peer opened more than {} streams", Lane::COUNT);
            return self.end(id, DownReason::Protocol { detail });
        }
        let (node, remote) = (state.link.node, state.link.remote);
        let now = Instant::now();
        let (accepted, steps) = self.selector.stream_arrived(id, self.protects_link(now, node, remote));
        self.record_takeover(now, node, remote, &steps);
        self.perform(steps);
        let Some(state) = self.state.get_mut(&id).filter(|_| accepted) else { return };
        let inlets = Lane::ALL.map(|lane| self.senders.inlet(lane));
        let inlet_of = move |lane: Lane| inlets[lane.index()].clone();
        let (reports, bytes_max) = (self.report_sender.clone(), self.limits.frame_bytes_max);
        state.tasks.spawn(run_inbound(state.link.clone(), inlet_of, stream, bytes_max, LINK_SETUP_TIMEOUT, reports));
    }

    /// Handles a failed stream or connection. If the connection has closed, its close reason replaces `detail`.
    fn on_lost(&mut self, id: LinkId, detail: String) {
        let Some(state) = self.state.get(&id) else { return };
        let ended = state.connection.close_reason();
        let detail = ended.as_ref().map_or(detail, close::describe_error);
        let actions = self.selector.closed(id, &detail);
        self.perform(actions);
        if let Some(state) = self.remove_connection(id, CloseCode::Done) {
            tracing::debug!(node = %state.link.node, link = %id, %detail, "disconnected");
            self.record_setup_failure(&state.link, ended.as_ref());
        }
    }

    fn end(&mut self, link: LinkId, reason: DownReason) {
        let actions = self.selector.end(link, reason);
        self.perform(actions);
    }

    fn perform(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Open(id) => self.open_streams(id),
                Action::Up(id) => self.up(id),
                Action::Down(id, reason) => self.down(id, reason),
                Action::Close(id, reason) => {
                    if let Some(state) = self.remove_connection(id, CloseCode::from(&reason)) {
                        tracing::debug!(node = %state.link.node, link = %id, ?reason, "closed");
                    }
                }
            }
        }
    }

    fn open_streams(&mut self, id: LinkId) {
        let Some(state) = self.state.get_mut(&id) else { return };
        for (lane, outlet) in Lane::ALL.into_iter().zip(std::mem::take(&mut state.outlets)) {
            let Some(outlet) = outlet else { continue };
            let (connection, link, reports) =
                (state.connection.clone(), state.link.clone(), self.report_sender.clone());
            state.tasks.spawn(open_stream(connection, link, lane, outlet, LINK_SETUP_TIMEOUT, reports));
        }
    }

    fn up(&mut self, id: LinkId) {
        let Some(state) = self.state.get_mut(&id) else { return };
        state.healthy = true;
        let link = state.link.clone();
        let (node, remote, dialed_by_us) = (link.node, link.remote, link.dialed_by_us);
        link.mark_up(SystemTime::now());
        self.shared.add_link(link.clone());
        increment(&self.shared.totals.links_up);
        tracing::debug!(%node, link = %id, %remote, dialed_by_us, "link up");
        let event = LinkEvent::Up { node, link: id, remote, dialed_by_us, rtt: state.connection.min_rtt() };
        self.pending_events.push_back(PendingEvent { event, starts: Some(link) });
        self.dialer.reset_backoff(Instant::now());
    }

    fn down(&mut self, id: LinkId, reason: DownReason) {
        let Some(state) = self.state.get_mut(&id) else { return };
        state.healthy = !reason.is_misbehaviour();
        state.link.mark_ended();
        self.shared.remove_link(&state.link);
        increment(&self.shared.totals.links_down);
        let node = state.link.node;
        tracing::debug!(%node, link = %id, %reason, "link down");
        self.pending_events.push_back(PendingEvent { event: LinkEvent::Down { node, link: id, reason }, starts: None });
    }

    /// Closes and removes a connection. Dropping the returned state aborts its tasks.
    fn remove_connection(&mut self, id: LinkId, code: CloseCode) -> Option<ConnectionState> {
        let state = self.state.remove(&id)?;
        state.link.mark_ended();
        congestion::close(&state.connection, code.into());
        self.dialer.disconnected(Instant::now(), state.link.node, state.healthy);
        Some(state)
    }
}

/// Sends a one-byte datagram to elicit an acknowledgement. If the send buffer is full, other traffic is already in
/// flight.
fn send_probe(connection: &Connection) {
    drop(connection.send_datagram(Bytes::from_static(&[0])));
}
