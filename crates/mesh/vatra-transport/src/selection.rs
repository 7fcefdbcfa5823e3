//! Connection selection: resolves simultaneous connections between two nodes into a single link. This module does no
//! I/O.
//!
//! Both nodes dial, so a pair may have several connections. The node with the smaller key is the *selector*: it opens
//! its lanes on one connection and closes the others. The other node opens its lanes on the connection on which the
//! selector's streams arrive. Because only one node decides, the two cannot disagree, and a late dial does not disrupt
//! a working link. A connection that either node marks as a migration replaces the link at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use vatra_protocol::NodeKey;

use crate::events::{DownReason, LinkId};

/// Maximum duration of a simultaneous-dial race. If a peer connects when its link has been up for longer, the peer has
/// lost that link, for example by restarting.
const DIAL_RACE_MAX: Duration = Duration::from_secs(4);

/// An action for the driver to perform. Actions must be performed in the order returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Start opening the local lanes on the connection.
    Open(LinkId),
    /// Report that the link is up.
    Up(LinkId),
    /// Report that the link is down.
    Down(LinkId, DownReason),
    /// Close the connection.
    Close(LinkId, CloseReason),
}

/// The decision about a stream that the peer has opened.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StreamDecision {
    pub(crate) is_accepted: bool,
    pub(crate) actions: Vec<Action>,
}

impl StreamDecision {
    fn accept(actions: Vec<Action>) -> StreamDecision {
        StreamDecision {
            is_accepted: true,
            actions,
        }
    }

    fn reject(actions: Vec<Action>) -> StreamDecision {
        StreamDecision {
            is_accepted: false,
            actions,
        }
    }
}

/// Reason for closing a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// Another connection to the peer was selected.
    Duplicate,
    /// The connection did not become a link in time.
    SetupTimeout,
    /// The link limit has been reached.
    TooManyLinks,
    /// The link ended for this reason, which is also reported to the application if the link was up.
    Down(DownReason),
}

/// Tracks all connections and selects at most one per peer as its link.
#[derive(Debug)]
pub(crate) struct ConnectionSelector {
    own: NodeKey,
    setup_timeout: Duration,
    links_max: usize,
    connections: BTreeMap<LinkId, Connection>,
    /// The selected connection of each peer, whose link may still be in setup.
    selected: BTreeMap<NodeKey, LinkId>,
    /// Peers configured by the operator, for which link slots are reserved.
    configured: BTreeSet<NodeKey>,
}

#[derive(Debug)]
struct Connection {
    node: NodeKey,
    /// Time by which the link must be up.
    setup_deadline: Instant,
    up_since: Option<Instant>,
}

impl ConnectionSelector {
    pub(crate) fn new(
        own: NodeKey,
        setup_timeout: Duration,
        links_max: usize,
    ) -> ConnectionSelector {
        ConnectionSelector {
            own,
            setup_timeout,
            links_max,
            connections: BTreeMap::new(),
            selected: BTreeMap::new(),
            configured: BTreeSet::new(),
        }
    }

    /// Reserves a link slot for each configured peer, so that other peers cannot crowd them out, however many nodes a
    /// member certifies.
    pub(crate) fn reserve_for(&mut self, configured: BTreeSet<NodeKey>) {
        self.configured = configured;
    }

    fn is_full(&self, node: NodeKey) -> bool {
        let reserved = if self.configured.contains(&node) {
            0
        } else {
            self.configured
                .iter()
                .filter(|peer| !self.selected.contains_key(peer))
                .count()
        };
        self.selected.len() + reserved >= self.links_max
    }

    /// Handles a newly established connection. If `is_protected`, the connection must not replace a live link to the
    /// node.
    pub(crate) fn established(
        &mut self,
        now: Instant,
        link: LinkId,
        node: NodeKey,
        dialed_by_us: bool,
        is_protected: bool,
    ) -> Vec<Action> {
        self.insert(now, link, node);
        if !self.is_selector(node) {
            return Vec::new();
        }

        let Some(current) = self.selected(&node) else {
            return self.select_unless_full(node, link);
        };

        // Except to migrate, a peer dials only while it has no connection, so it has lost this link even if we have
        // not noticed yet. A late dial of our own proves nothing of the kind.
        let has_reconnected = !dialed_by_us && self.has_outlived_dial_race(now, current);
        if has_reconnected && !is_protected {
            return self.replace(node, current, link, DownReason::Replaced);
        }

        self.close(link, CloseReason::Duplicate)
    }

    /// Handles a newly established connection that is meant to replace the link to `node` with a better route.
    ///
    /// If both nodes migrate at once, the second connection finds a new link and is closed.
    pub(crate) fn migrated(&mut self, now: Instant, link: LinkId, node: NodeKey) -> Vec<Action> {
        self.insert(now, link, node);
        if !self.is_selector(node) {
            return Vec::new();
        }

        let Some(current) = self.selected(&node) else {
            return self.select_unless_full(node, link);
        };

        if self.has_outlived_dial_race(now, current) {
            return self.replace(node, current, link, DownReason::Migrated);
        }

        self.close(link, CloseReason::Duplicate)
    }

    /// Gives a connection on a slow path more time to become a link.
    pub(crate) fn extend_setup(&mut self, link: LinkId, by: Duration) {
        self.connections
            .entry(link)
            .and_modify(|connection| connection.setup_deadline += by);
    }

    fn insert(&mut self, now: Instant, link: LinkId, node: NodeKey) {
        self.connections.insert(
            link,
            Connection {
                node,
                setup_deadline: now + self.setup_timeout,
                up_since: None,
            },
        );
    }

    /// Handles a stream opened by the peer.
    ///
    /// If `is_protected`, the connection must not replace a live link to the node.
    pub(crate) fn stream_arrived(&mut self, link: LinkId, is_protected: bool) -> StreamDecision {
        let Some(connection) = self.connections.get(&link) else {
            return StreamDecision::reject(Vec::new());
        };

        let node = connection.node;
        let current = self.selected(&node);
        if current == Some(link) {
            return StreamDecision::accept(Vec::new());
        }

        // Only the selector may choose a connection by opening streams on it.
        if self.is_selector(node) {
            return StreamDecision::reject(Vec::new());
        }

        match current {
            None if self.is_full(node) => {
                StreamDecision::reject(self.close(link, CloseReason::TooManyLinks))
            }
            None => StreamDecision::accept(self.select(node, link)),
            Some(_) if is_protected => {
                StreamDecision::reject(self.close(link, CloseReason::Duplicate))
            }
            Some(current) => {
                StreamDecision::accept(self.replace(node, current, link, DownReason::Replaced))
            }
        }
    }

    /// Handles the completion of the lane handshakes in both directions, which brings the link up.
    pub(crate) fn ready(&mut self, now: Instant, link: LinkId) -> Vec<Action> {
        let Some(connection) = self.connections.get_mut(&link) else {
            return Vec::new();
        };
        if connection.up_since.is_some() || self.selected.get(&connection.node) != Some(&link) {
            return Vec::new();
        }

        connection.up_since = Some(now);
        vec![Action::Up(link)]
    }

    /// Closes a connection.
    pub(crate) fn end(&mut self, link: LinkId, reason: DownReason) -> Vec<Action> {
        self.close(link, CloseReason::Down(reason))
    }

    /// Closes all connections to `node`.
    pub(crate) fn end_node(&mut self, node: NodeKey, reason: &DownReason) -> Vec<Action> {
        let links: Vec<LinkId> = self
            .connections
            .iter()
            .filter(|(_, connection)| connection.node == node)
            .map(|(&link, _)| link)
            .collect();
        links
            .into_iter()
            .flat_map(|link| self.end(link, reason.clone()))
            .collect()
    }

    /// Handles a connection that either side has already closed.
    pub(crate) fn closed(&mut self, link: LinkId, reason: DownReason) -> Vec<Action> {
        let mut actions = self.close(link, CloseReason::Down(reason));
        actions.retain(|action| !matches!(action, Action::Close(..)));
        actions
    }

    /// Closes the connections that did not become links within the setup timeout.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<Action> {
        let late: Vec<LinkId> = self
            .connections
            .iter()
            .filter(|(_, connection)| connection.is_forming() && connection.setup_deadline <= now)
            .map(|(&link, _)| link)
            .collect();
        late.into_iter()
            .flat_map(|link| self.close(link, CloseReason::SetupTimeout))
            .collect()
    }

    /// Returns the next time at which [`ConnectionSelector::expire`] must be called.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.connections
            .values()
            .filter(|connection| connection.is_forming())
            .map(|connection| connection.setup_deadline)
            .min()
    }

    /// Returns the number of connections to each peer.
    pub(crate) fn connected(&self) -> BTreeMap<NodeKey, usize> {
        let mut counts = BTreeMap::new();
        for connection in self.connections.values() {
            *counts.entry(connection.node).or_default() += 1;
        }
        counts
    }

    /// Returns the selected connection to `node`, whose link may still be in setup.
    pub(crate) fn selected(&self, node: &NodeKey) -> Option<LinkId> {
        self.selected.get(node).copied()
    }

    fn is_selector(&self, node: NodeKey) -> bool {
        self.own < node
    }

    fn has_outlived_dial_race(&self, now: Instant, link: LinkId) -> bool {
        let up_since = self
            .connections
            .get(&link)
            .and_then(|connection| connection.up_since);
        up_since.is_some_and(|since| now.saturating_duration_since(since) >= DIAL_RACE_MAX)
    }

    fn select(&mut self, node: NodeKey, link: LinkId) -> Vec<Action> {
        self.selected.insert(node, link);
        vec![Action::Open(link)]
    }

    fn select_unless_full(&mut self, node: NodeKey, link: LinkId) -> Vec<Action> {
        if self.is_full(node) {
            return self.close(link, CloseReason::TooManyLinks);
        }

        self.select(node, link)
    }

    /// Closes the connection `old` for `reason`, and selects `new` in its place.
    fn replace(
        &mut self,
        node: NodeKey,
        old: LinkId,
        new: LinkId,
        reason: DownReason,
    ) -> Vec<Action> {
        let mut actions = self.close(old, CloseReason::Down(reason));
        actions.extend(self.select(node, new));
        actions
    }

    fn close(&mut self, link: LinkId, reason: CloseReason) -> Vec<Action> {
        let Some(connection) = self.connections.remove(&link) else {
            return Vec::new();
        };

        if self.selected.get(&connection.node) == Some(&link) {
            self.selected.remove(&connection.node);
        }

        // The application has never heard of a link that did not come up.
        let mut actions = Vec::new();
        if let CloseReason::Down(down) = &reason
            && connection.up_since.is_some()
        {
            actions.push(Action::Down(link, down.clone()));
        }

        actions.push(Action::Close(link, reason));
        actions
    }
}

impl Connection {
    fn is_forming(&self) -> bool {
        self.up_since.is_none()
    }
}

#[cfg(test)]
mod tests;
