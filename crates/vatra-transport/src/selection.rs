//! Which of several connections between two nodes is the link. Sans-IO.
//!
//! Both ends dial, so two nodes may find themselves with several connections. The end with the smaller key
//! *chooses*: it opens its lanes on one connection and closes the others. The other end *follows*: it opens its
//! lanes where the chooser's arrive. One decider means that the two can never choose differently, and a link
//! that works is not disturbed by a dial that arrives late.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use vatra_model::NodeKey;

use crate::events::{DownReason, LinkId};

/// A connection that a peer makes while its link has been up for longer than this cannot be a late dial of the
/// same race: the peer has lost the link, for instance by a restart.
const DIAL_RACE_MAX: Duration = Duration::from_secs(4);

/// What to do, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Open our lanes on the connection.
    Open(LinkId),
    /// Tell the caller that the link is up.
    Up(LinkId),
    /// Tell the caller that the link is down.
    Down(LinkId, DownReason),
    /// Close the connection.
    Close(LinkId, CloseReason),
}

/// Why a connection is closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// Another connection to the peer is the link.
    Duplicate,
    /// It did not become a link in time.
    SetupTimeout,
    /// There are as many links as allowed.
    TooManyLinks,
    /// As the caller was told, if the link was up.
    Down(DownReason),
}

/// All connections, and which of them are links.
#[derive(Debug)]
pub(crate) struct ConnectionSelector {
    own: NodeKey,
    setup_timeout: Duration,
    links_max: usize,
    connections: BTreeMap<LinkId, Connection>,
    /// For each peer the connection that is its link or is to become it.
    selected: BTreeMap<NodeKey, LinkId>,
    /// Peers that an operator configured: others leave room for them.
    configured: BTreeSet<NodeKey>,
}

#[derive(Debug)]
struct Connection {
    node: NodeKey,
    since: Instant,
    up_since: Option<Instant>,
}

impl ConnectionSelector {
    pub(crate) fn new(own: NodeKey, setup_timeout: Duration, links_max: usize) -> ConnectionSelector {
        ConnectionSelector {
            own,
            setup_timeout,
            links_max,
            connections: BTreeMap::new(),
            selected: BTreeMap::new(),
            configured: BTreeSet::new(),
        }
    }

    /// Peers that an operator configured. Others, however many nodes their members certify, take no link that one of
    /// these may need.
    pub(crate) fn reserve_for(&mut self, configured: BTreeSet<NodeKey>) {
        self.configured = configured;
    }

    fn is_full(&self, node: NodeKey) -> bool {
        let reserved = match self.configured.contains(&node) {
            true => 0,
            false => self.configured.iter().filter(|peer| !self.selected.contains_key(peer)).count(),
        };
        self.selected.len() + reserved >= self.links_max
    }

    /// A connection was made. `is_protected` means that a live link to the node must not give way to it.
    pub(crate) fn established(
        &mut self,
        now: Instant,
        link: LinkId,
        node: NodeKey,
        dialed_by_us: bool,
        is_protected: bool,
    ) -> Vec<Action> {
        let connection = Connection { node, since: now, up_since: None };
        self.connections.insert(link, connection);
        if !self.is_selector(node) {
            return Vec::new();
        }
        match self.selected.get(&node) {
            None if self.is_full(node) => self.close(link, CloseReason::TooManyLinks),
            None => self.select(node, link),
            Some(&current) if !dialed_by_us && !is_protected && self.has_outlived_dial_race(now, current) => {
                let mut actions = self.close(current, CloseReason::Down(DownReason::Replaced));
                actions.extend(self.select(node, link));
                actions
            }
            Some(_) => self.close(link, CloseReason::Duplicate),
        }
    }

    /// A stream of the peer arrived. `false` means that it must be dropped. `is_protected` as for a connection.
    pub(crate) fn stream_arrived(&mut self, link: LinkId, is_protected: bool) -> (bool, Vec<Action>) {
        let Some(connection) = self.connections.get(&link) else {
            return (false, Vec::new());
        };
        let node = connection.node;
        let current = self.selected.get(&node).copied();
        if current == Some(link) {
            return (true, Vec::new());
        }
        if self.is_selector(node) {
            return (false, Vec::new());
        }
        if current.is_none() && self.is_full(node) {
            return (false, self.close(link, CloseReason::TooManyLinks));
        }
        let mut actions = match current {
            Some(_) if is_protected => return (false, self.close(link, CloseReason::Duplicate)),
            Some(current) => self.close(current, CloseReason::Down(DownReason::Replaced)),
            None => Vec::new(),
        };
        actions.extend(self.select(node, link));
        (true, actions)
    }

    /// All streams of the connection, ours and the peer's, are acknowledged.
    pub(crate) fn ready(&mut self, now: Instant, link: LinkId) -> Vec<Action> {
        let Some(connection) = self.connections.get_mut(&link) else { return Vec::new() };
        if connection.up_since.is_some() || self.selected.get(&connection.node) != Some(&link) {
            return Vec::new();
        }
        connection.up_since = Some(now);
        vec![Action::Up(link)]
    }

    /// The connection has to go.
    pub(crate) fn end(&mut self, link: LinkId, reason: DownReason) -> Vec<Action> {
        self.close(link, CloseReason::Down(reason))
    }

    /// All connections to the node have to go.
    pub(crate) fn end_node(&mut self, node: NodeKey, reason: &DownReason) -> Vec<Action> {
        let links: Vec<LinkId> =
            self.connections.iter().filter(|(_, connection)| connection.node == node).map(|(&link, _)| link).collect();
        links.into_iter().flat_map(|link| self.end(link, reason.clone())).collect()
    }

    /// The connection is gone, by whosever doing.
    pub(crate) fn closed(&mut self, link: LinkId, detail: &str) -> Vec<Action> {
        let mut actions = self.close(link, CloseReason::Down(DownReason::Lost { detail: detail.to_owned() }));
        actions.retain(|action| !matches!(action, Action::Close(..)));
        actions
    }

    /// Closes connections that did not become links in time.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<Action> {
        let late: Vec<LinkId> = self
            .connections
            .iter()
            .filter(|(_, connection)| connection.is_forming() && connection.since + self.setup_timeout <= now)
            .map(|(&link, _)| link)
            .collect();
        late.into_iter().flat_map(|link| self.close(link, CloseReason::SetupTimeout)).collect()
    }

    /// When [`Choice::expire`] next has something to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.connections
            .values()
            .filter(|connection| connection.is_forming())
            .map(|connection| connection.since + self.setup_timeout)
            .min()
    }

    /// Number of connections per peer.
    pub(crate) fn connected(&self) -> BTreeMap<NodeKey, usize> {
        let mut counts = BTreeMap::new();
        for connection in self.connections.values() {
            *counts.entry(connection.node).or_default() += 1;
        }
        counts
    }

    /// The connection that is the node's link or is to become it.
    pub(crate) fn selected(&self, node: &NodeKey) -> Option<LinkId> {
        self.selected.get(node).copied()
    }

    fn is_selector(&self, node: NodeKey) -> bool {
        self.own < node
    }

    fn has_outlived_dial_race(&self, now: Instant, link: LinkId) -> bool {
        let up_since = self.connections.get(&link).and_then(|connection| connection.up_since);
        up_since.is_some_and(|since| now.saturating_duration_since(since) >= DIAL_RACE_MAX)
    }

    fn select(&mut self, node: NodeKey, link: LinkId) -> Vec<Action> {
        self.selected.insert(node, link);
        vec![Action::Open(link)]
    }

    fn close(&mut self, link: LinkId, reason: CloseReason) -> Vec<Action> {
        let Some(connection) = self.connections.remove(&link) else { return Vec::new() };
        if self.selected.get(&connection.node) == Some(&link) {
            self.selected.remove(&connection.node);
        }
        let down = match &reason {
            CloseReason::Down(reason) if connection.up_since.is_some() => Some(Action::Down(link, reason.clone())),
            _ => None,
        };
        down.into_iter().chain([Action::Close(link, reason)]).collect()
    }
}

impl Connection {
    fn is_forming(&self) -> bool {
        self.up_since.is_none()
    }
}

#[cfg(test)]
mod tests;
