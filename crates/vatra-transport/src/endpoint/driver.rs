//! The one loop that owns all connections: takes in what happened, asks the sans-IO parts, does what they say.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use quinn::{Connection, Incoming, TransportConfig};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use vatra_model::NodeKey;

use super::rejections::Refusals;
use crate::address::DialAddress;
use crate::config::{MeshLimits, NEWCOMER_WITHIN};
use crate::congestion;
use crate::counters::count;
use crate::dialer::{Destination, Dialer};
use crate::events::{Announcement, DownReason, EventSenders, LinkEvent, LinkId};
use crate::handle::{MeshState, Wanted};
use crate::identity::Identity;
use crate::lane::Lane;
use crate::link::tasks::{PeerStream, Progress, Report, Reports, accept_streams, open_stream, run_inbound};
use crate::link::{LaneOutlets, Link};
use crate::liveness::{LOOK_EVERY, Look, Silence};
use crate::selection::{Choice, Step};
use crate::takeovers::Takeovers;

mod admission;
mod close;
mod dials;
mod lookups;
mod shutdown;

use close::CloseCode;
use dials::{Dials, Met, meet};
use lookups::Lookups;

/// Events for the caller that wait for room. At this number nothing more is taken in.
const ANNOUNCEMENTS_MAX: usize = 64;

/// Reports of link tasks that wait to be taken.
const REPORTS_MAX: usize = 256;

/// A dial, or a connection of others that has not proven a key, that takes longer has failed.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(4);

/// Time from a connection to a usable link.
const FORM_WITHIN: Duration = Duration::from_secs(8);

/// How long a wait lasts when nothing is due.
const NOTHING_DUE: Duration = Duration::from_secs(3_600);

pub(crate) struct Owner {
    listening: quinn::Endpoint,
    shared: Arc<MeshState>,
    limits: MeshLimits,
    senders: EventSenders,
    /// What was last put into effect.
    wanted: Wanted,
    /// Peers that may connect: allowed and not cut off.
    admitted: BTreeSet<NodeKey>,
    choice: Choice,
    dialer: Dialer,
    dials: Dials,
    /// Connections of others that have not proven a key yet.
    strangers: JoinSet<Option<Met>>,
    /// Who answered at addresses whose node the caller does not know.
    answered: BTreeMap<DialAddress, NodeKey>,
    lookups: Lookups,
    takeovers: Takeovers,
    held: BTreeMap<LinkId, Held>,
    last_link: u64,
    refusals: Refusals,
    announcements: VecDeque<Announcement>,
    report_sender: Reports,
    reports: mpsc::Receiver<Report>,
    /// When all connections were last looked at.
    looked_at: Instant,
}

/// A connection and what hangs on it.
struct Held {
    connection: Connection,
    since: Instant,
    link: Arc<Link>,
    outlets: LaneOutlets,
    /// Ends all tasks of the link when dropped.
    tasks: JoinSet<()>,
    /// Streams that the peer has opened.
    streams: usize,
    /// Lanes whose streams are acknowledged, ours and the peer's, by number.
    written: [bool; Lane::COUNT],
    read: [bool; Lane::COUNT],
    silence: Silence,
    /// Whether the caller was told of it and the peer behaved.
    healthy: bool,
}

impl Owner {
    pub(super) fn new(
        (listening, transport, identity): (quinn::Endpoint, Arc<TransportConfig>, Identity),
        shared: Arc<MeshState>,
        limits: MeshLimits,
        senders: EventSenders,
    ) -> Owner {
        let own = shared.node();
        let (report_sender, reports) = mpsc::channel(REPORTS_MAX);
        Owner {
            choice: Choice::new(own, FORM_WITHIN, limits.links_max),
            dialer: Dialer::new(own, limits.dials_in_flight_max, rand::random()),
            dials: Dials::new(identity, transport, HANDSHAKE_WITHIN),
            listening,
            shared,
            limits,
            senders,
            wanted: Wanted::default(),
            admitted: BTreeSet::new(),
            strangers: JoinSet::new(),
            answered: BTreeMap::new(),
            lookups: Lookups::default(),
            takeovers: Takeovers::default(),
            held: BTreeMap::new(),
            last_link: 0,
            refusals: Refusals::default(),
            announcements: VecDeque::new(),
            report_sender,
            reports,
            looked_at: Instant::now(),
        }
    }

    pub(super) async fn run(mut self) {
        let links = self.senders.links.clone();
        while !self.wanted.shutdown {
            let deadline = self.deadline();
            let has_room = self.announcements.len() < ANNOUNCEMENTS_MAX;
            tokio::select! {
                biased;
                () = self.shared.until_changed() => self.apply_wanted(),
                room = links.reserve(), if !self.announcements.is_empty() => match room {
                    Ok(room) => {
                        if let Some(announcement) = self.announcements.pop_front() {
                            room.send(announcement);
                        }
                    }
                    Err(_) => break,
                },
                Some(report) = self.reports.recv(), if has_room => self.on_report(report),
                Some(found) = self.lookups.next() => self.on_found(found),
                Some(Ok(dialed)) = self.dials.tasks.join_next(), if has_room => self.on_dialed(dialed),
                Some(Ok(met)) = self.strangers.join_next(), if has_room => {
                    if let Some(met) = met {
                        self.on_met(met, false);
                    }
                }
                // It ends only with the endpoint, which we hold.
                Some(incoming) = self.listening.accept() => self.on_incoming(incoming),
                () = tokio::time::sleep_until(deadline.into()) => {}
                () = links.closed() => break,
            }
            self.do_what_is_due();
        }
        self.drain_and_close().await;
        self.shared.stopped.send_replace(true);
    }

    fn deadline(&self) -> Instant {
        let newcomer = self.newcomers().map(|(_, until)| until).min();
        let look = (!self.held.is_empty()).then(|| self.looked_at + LOOK_EVERY);
        [self.dialer.deadline(), self.choice.deadline(), newcomer, look]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or_else(|| Instant::now() + NOTHING_DUE)
    }

    fn do_what_is_due(&mut self) {
        let now = Instant::now();
        let steps = self.choice.expire(now);
        self.follow(steps);
        for attempt in self.dialer.due(now) {
            self.attempt(attempt);
        }
        let late: Vec<LinkId> = self.newcomers().filter(|(_, until)| *until <= now).map(|(id, _)| id).collect();
        for id in late {
            self.end(id, DownReason::NotAdmitted);
        }
        if now >= self.looked_at + LOOK_EVERY {
            self.look_at_all(now);
        }
    }

    /// Keys that nobody knows yet keep no peer out: the one that came first gives way.
    fn make_room_for(&mut self, node: NodeKey) {
        if self.admitted.contains(&node) && self.held.len() >= self.limits.links_max {
            let first = self.newcomers().min_by_key(|(_, until)| *until);
            if let Some((id, _)) = first {
                self.end(id, DownReason::NotAdmitted);
            }
        }
    }

    /// Looks whether the peers are still heard.
    fn look_at_all(&mut self, now: Instant) {
        let after = now.saturating_duration_since(std::mem::replace(&mut self.looked_at, now));
        let (mut silent, mut has_asked) = (Vec::new(), false);
        for (id, held) in &mut self.held {
            // Packets themselves are counted before it is known whose they are.
            let (heard, present) = (held.connection.stats().frame_rx, held.connection.rtt());
            let packets = heard.acks + heard.stream + heard.datagram + heard.ping;
            held.link.set_rtt(present);
            match held.silence.look(after, packets, held.connection.min_rtt(), present) {
                Look::Wait => {}
                Look::Ask => {
                    ask_for_sign(&held.connection);
                    has_asked = true;
                }
                Look::Silent(silence) => silent.push((*id, silence)),
            }
        }
        for held in self.held.values_mut() {
            if has_asked && held.silence.asks_along() {
                ask_for_sign(&held.connection);
            }
        }
        for (id, silence) in silent {
            self.end(id, DownReason::Silent { silence });
        }
    }

    /// Links whose keys the caller has not allowed yet, and how long they may last.
    fn newcomers(&self) -> impl Iterator<Item = (LinkId, Instant)> {
        let is_newcomer = |held: &&Held| !held.link.has_ended() && !self.admitted.contains(&held.link.node);
        self.held.values().filter(is_newcomer).map(|held| (held.link.id, held.since + NEWCOMER_WITHIN))
    }

    /// Somebody opens a connection to us. Beyond the most that may do so at once we stay silent, so that they try again;
    /// beyond half of it they must first show that they are where they say.
    fn on_incoming(&mut self, incoming: Incoming) {
        let pending_max = self.limits.pending_incoming_max as usize;
        if self.strangers.len() >= pending_max {
            incoming.ignore();
        } else if self.strangers.len() * 2 >= pending_max && incoming.may_retry() {
            // It fails only where `may_retry` is false.
            drop(incoming.retry());
        } else {
            self.strangers.spawn(meet(incoming, HANDSHAKE_WITHIN));
        }
    }

    /// A connection is there whose other end has proven its key.
    fn on_met(&mut self, Met { connection, node }: Met, dialed_by_us: bool) {
        let remote = connection.remote_address();
        // An IPv4 address as it is written, also where one socket serves both kinds.
        let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
        if let Some(reason) = self.refusal_of(node) {
            congestion::close(&connection, CloseCode::from(reason).into());
            return self.refuse(node, remote, reason);
        }
        self.make_room_for(node);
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
        let held = Held {
            connection,
            since: now,
            link,
            outlets,
            tasks,
            streams: 0,
            written: [false; Lane::COUNT],
            read: [false; Lane::COUNT],
            silence: Silence::new(dialed_by_us),
            healthy: false,
        };
        self.held.insert(id, held);
        self.dialer.connected(node);
        self.shared.failed_dials().remove(&Destination::Node(node));
        let is_protected = self.protects_link(now, node, remote);
        let steps = self.choice.established(now, id, node, dialed_by_us, is_protected);
        self.note_takeover(now, node, remote, &steps);
        self.follow(steps);
    }

    fn on_report(&mut self, Report { link: id, what }: Report) {
        let Some(held) = self.held.get_mut(&id) else { return };
        match what {
            Progress::Opened(stream) => return self.on_stream(id, stream),
            Progress::Written(lane) => held.written[lane.index()] = true,
            Progress::Read(lane) if held.read[lane.index()] => {
                return self.end(id, DownReason::Protocol { detail: format!("lane {lane} was opened twice") });
            }
            Progress::Read(lane) => held.read[lane.index()] = true,
            Progress::KeyShared(holders) => return self.on_own_key_shared(id, holders),
            Progress::Failed(DownReason::Lost { detail }) => return self.lose(id, detail),
            Progress::Failed(reason) => return self.end(id, reason),
        }
        if held.written == [true; Lane::COUNT] && held.read == [true; Lane::COUNT] {
            let steps = self.choice.ready(Instant::now(), id);
            self.follow(steps);
        }
    }

    /// The peer opened a stream.
    fn on_stream(&mut self, id: LinkId, stream: PeerStream) {
        let Some(held) = self.held.get_mut(&id) else { return };
        held.streams += 1;
        if held.streams > Lane::COUNT {
            let detail = format!("the peer opened more than {} streams", Lane::COUNT);
            return self.end(id, DownReason::Protocol { detail });
        }
        let (node, remote) = (held.link.node, held.link.remote);
        let now = Instant::now();
        let (accepted, steps) = self.choice.stream_arrived(id, self.protects_link(now, node, remote));
        self.note_takeover(now, node, remote, &steps);
        self.follow(steps);
        let Some(held) = self.held.get_mut(&id).filter(|_| accepted) else { return };
        let inlets = Lane::ALL.map(|lane| self.senders.inlet(lane));
        let inlet_of = move |lane: Lane| inlets[lane.index()].clone();
        let (reports, bytes_max) = (self.report_sender.clone(), self.limits.frame_bytes_max);
        held.tasks.spawn(run_inbound(held.link.clone(), inlet_of, stream, bytes_max, FORM_WITHIN, reports));
    }

    /// A stream or the connection failed. If the connection did, it knows best why.
    fn lose(&mut self, id: LinkId, detail: String) {
        let Some(held) = self.held.get(&id) else { return };
        let ended = held.connection.close_reason();
        let detail = ended.as_ref().map_or(detail, close::plain);
        let steps = self.choice.closed(id, &detail);
        self.follow(steps);
        if let Some(held) = self.let_go(id, CloseCode::Done) {
            tracing::debug!(node = %held.link.node, link = %id, %detail, "disconnected");
            self.note_unformed(&held.link, ended.as_ref());
        }
    }

    fn end(&mut self, link: LinkId, reason: DownReason) {
        let steps = self.choice.end(link, reason);
        self.follow(steps);
    }

    fn follow(&mut self, steps: Vec<Step>) {
        for step in steps {
            match step {
                Step::Open(id) => self.open_streams(id),
                Step::Up(id) => self.up(id),
                Step::Down(id, reason) => self.down(id, reason),
                Step::Close(id, reason) => {
                    if let Some(held) = self.let_go(id, CloseCode::from(&reason)) {
                        tracing::debug!(node = %held.link.node, link = %id, ?reason, "closed");
                    }
                }
            }
        }
    }

    fn open_streams(&mut self, id: LinkId) {
        let Some(held) = self.held.get_mut(&id) else { return };
        for (lane, outlet) in Lane::ALL.into_iter().zip(std::mem::take(&mut held.outlets)) {
            let Some(outlet) = outlet else { continue };
            let (connection, link, reports) = (held.connection.clone(), held.link.clone(), self.report_sender.clone());
            held.tasks.spawn(open_stream(connection, link, lane, outlet, FORM_WITHIN, reports));
        }
    }

    fn up(&mut self, id: LinkId) {
        let Some(held) = self.held.get_mut(&id) else { return };
        held.healthy = true;
        let link = held.link.clone();
        let (node, remote, dialed_by_us) = (link.node, link.remote, link.dialed_by_us);
        link.mark_up(SystemTime::now());
        self.shared.add_link(link.clone());
        count(&self.shared.totals.links_up);
        tracing::debug!(%node, link = %id, %remote, dialed_by_us, "link up");
        let event = LinkEvent::Up { node, link: id, remote, dialed_by_us, rtt: held.connection.min_rtt() };
        self.announcements.push_back(Announcement { event, starts: Some(link) });
        self.dialer.encourage(Instant::now());
    }

    fn down(&mut self, id: LinkId, reason: DownReason) {
        let Some(held) = self.held.get_mut(&id) else { return };
        held.healthy = !reason.is_misbehaviour();
        held.link.mark_ended();
        self.shared.remove_link(&held.link);
        count(&self.shared.totals.links_down);
        let node = held.link.node;
        tracing::debug!(%node, link = %id, %reason, "link down");
        self.announcements.push_back(Announcement { event: LinkEvent::Down { node, link: id, reason }, starts: None });
    }

    /// Ends a connection and all that hangs on it.
    fn let_go(&mut self, id: LinkId, code: CloseCode) -> Option<Held> {
        let held = self.held.remove(&id)?;
        held.link.mark_ended();
        congestion::close(&held.connection, code.into());
        self.dialer.disconnected(Instant::now(), held.link.node, held.healthy);
        Some(held)
    }
}

/// Sends a datagram, which the peer acknowledges. Where it finds no room, something else is on its way.
fn ask_for_sign(connection: &Connection) {
    drop(connection.send_datagram(Bytes::from_static(&[0])));
}
