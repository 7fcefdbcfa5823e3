//! What is told of connections that end before they become links, and of links that one key's processes take from each
//! other.

use std::net::SocketAddr;
use std::time::Instant;

use quinn::{ConnectionError, VarInt};
use vatra_model::NodeKey;

use super::Driver;
use crate::dialer::Destination;
use crate::events::{DownReason, LinkEvent, LinkId, PendingEvent, RejectReason};
use crate::link::Link;
use crate::selection::{Action, CloseReason};
use crate::takeovers::Holders;

/// Why a node ends a connection, as the other end is told: the error code of QUIC's last frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(super) enum CloseCode {
    /// Nothing is wrong: the node stops, or the connection is not needed.
    Done = 0,
    /// The key may not link.
    NotAllowed = 1,
    /// A drill cuts the two off from each other.
    Cut = 2,
    /// There are as many links as there may be.
    Full = 3,
    /// The other end breaks the protocol, or speaks another version.
    Protocol = 4,
    /// Nothing was heard.
    Silent = 5,
    /// The link is with another process that has the same key.
    Duplicate = 6,
}

impl CloseCode {
    const ALL: [CloseCode; 7] = [
        CloseCode::Done,
        CloseCode::NotAllowed,
        CloseCode::Cut,
        CloseCode::Full,
        CloseCode::Protocol,
        CloseCode::Silent,
        CloseCode::Duplicate,
    ];

    /// What the other end reads; codes of later versions are plain ends.
    fn describe(code: VarInt) -> &'static str {
        match CloseCode::ALL.into_iter().find(|known| VarInt::from(*known) == code).unwrap_or(CloseCode::Done) {
            CloseCode::Done => "the peer closed the link",
            CloseCode::NotAllowed => "the peer does not allow this node's key",
            CloseCode::Cut => "the link was cut by a drill on the peer",
            CloseCode::Full => "the peer has reached its link limit",
            CloseCode::Protocol => "the peer reported a link protocol violation or version mismatch",
            CloseCode::Silent => "the peer timed out waiting for this node",
            CloseCode::Duplicate => "the peer has another connection with this node's key",
        }
    }
}

impl From<CloseCode> for VarInt {
    fn from(code: CloseCode) -> VarInt {
        VarInt::from_u32(code as u32)
    }
}

impl From<RejectReason> for CloseCode {
    fn from(reason: RejectReason) -> CloseCode {
        match reason {
            RejectReason::NotAllowed | RejectReason::WrongKey { .. } => CloseCode::NotAllowed,
            RejectReason::Cut => CloseCode::Cut,
            RejectReason::Limit => CloseCode::Full,
        }
    }
}

impl From<&CloseReason> for CloseCode {
    fn from(reason: &CloseReason) -> CloseCode {
        match reason {
            CloseReason::Duplicate => CloseCode::Duplicate,
            CloseReason::SetupTimeout => CloseCode::Done,
            CloseReason::TooManyLinks => CloseCode::Full,
            CloseReason::Down(reason) => match reason {
                DownReason::Silent { .. } => CloseCode::Silent,
                DownReason::Revoked | DownReason::NotAdmitted => CloseCode::NotAllowed,
                DownReason::Cut => CloseCode::Cut,
                DownReason::Replaced => CloseCode::Duplicate,
                DownReason::FrameTooLarge { .. } | DownReason::Protocol { .. } => CloseCode::Protocol,
                DownReason::Lost { .. } | DownReason::Shutdown => CloseCode::Done,
            },
        }
    }
}

/// How a connection ended, for people.
pub(super) fn describe_error(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(closed) => CloseCode::describe(closed.error_code).to_owned(),
        ConnectionError::TimedOut => "timed out waiting for the peer".to_owned(),
        ConnectionError::LocallyClosed => "closed by this node".to_owned(),
        error => error.to_string(),
    }
}

impl Driver {
    /// Whether a connection from this address must leave the node's link alone for now.
    pub(super) fn protects_link(&self, now: Instant, node: NodeKey, remote: SocketAddr) -> bool {
        let selected = self.selector.selected(&node).and_then(|link| self.state.get(&link));
        let is_used = selected.is_some_and(|state| state.link.remote != remote && state.liveness.is_recently_seen());
        is_used && self.takeovers.protects(now, &node)
    }

    /// Notes if a connection from this address takes over a link that another address still uses.
    pub(super) fn record_takeover(&mut self, now: Instant, node: NodeKey, remote: SocketAddr, actions: &[Action]) {
        if !self.admitted.contains(&node) {
            return;
        }
        let lost = actions.iter().find_map(|action| match action {
            Action::Down(link, DownReason::Replaced) => self.state.get(link),
            _ => None,
        });
        let Some(before) = lost.filter(|held| held.link.remote != remote && held.liveness.is_recently_seen()) else {
            return;
        };
        let holders = [before.link.remote, remote];
        // All peers of the two count alike, so that of neighbours in this order one favours the one, one the other.
        let own = self.shared.node();
        let rank = self.admitted.iter().filter(|key| **key != node && **key < own).count();
        self.takeovers.record(now, node, holders, rank.is_multiple_of(2));
        if let Some(holders) = self.takeovers.holders(now, &node) {
            self.report_shared_key(node, holders, None);
        }
    }

    /// A peer says that another process links with our key.
    pub(super) fn on_own_key_shared(&mut self, link: LinkId, holders: Holders) {
        let Some(reporter) = self.state.get(&link).map(|state| state.link.node) else { return };
        self.report_shared_key(self.shared.node(), holders, Some(reporter));
    }

    fn report_shared_key(&mut self, node: NodeKey, holders: Holders, reported_by: Option<NodeKey>) {
        if self.shared.record_shared_key(node, holders, reported_by) {
            let event = LinkEvent::KeyShared { node, holders, reported_by };
            self.pending_events.push_back(PendingEvent { event, starts: None });
        }
    }

    /// Notes why a connection never became a link, if the other end said so.
    pub(super) fn record_setup_failure(&mut self, link: &Link, ended: Option<&ConnectionError>) {
        let to = Destination::Node(link.node);
        let is_linked = link.has_been_up() || self.selector.connected().contains_key(&link.node);
        if let Some(error @ ConnectionError::ApplicationClosed(_)) = ended
            && !is_linked
            && self.dialer.is_target(&to)
        {
            self.shared.failed_dials().insert(to, format!("{}: {}", link.remote, describe_error(error)));
        }
    }
}
