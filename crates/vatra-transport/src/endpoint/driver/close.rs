//! Connection close codes, and reporting of failed link setups and of link takeovers between processes that share a
//! key.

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

/// Application error code sent to the peer in the QUIC `CONNECTION_CLOSE` frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(super) enum CloseCode {
    /// Normal close: the node is shutting down or does not need the connection.
    Done = 0,
    /// The peer's key is not allowed.
    NotAllowed = 1,
    /// A drill has cut the link.
    Cut = 2,
    /// The link limit has been reached.
    Full = 3,
    /// The peer violated the protocol or uses a different version.
    Protocol = 4,
    /// The peer failed the liveness check.
    Silent = 5,
    /// Another connection with the same key carries the link.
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

    /// Describes a close code received from the peer. Unknown codes are treated as a normal close.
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

/// Returns a human-readable description of why a connection ended.
pub(super) fn describe_error(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(closed) => CloseCode::describe(closed.error_code).to_owned(),
        ConnectionError::TimedOut => "timed out waiting for the peer".to_owned(),
        ConnectionError::LocallyClosed => "closed by this node".to_owned(),
        error => error.to_string(),
    }
}

impl Driver {
    /// Returns whether the node's live link from another address is protected against a takeover from `remote`.
    pub(super) fn protects_link(&self, now: Instant, node: NodeKey, remote: SocketAddr) -> bool {
        let selected = self.selector.selected(&node).and_then(|link| self.state.get(&link));
        let is_used = selected.is_some_and(|state| state.link.remote != remote && state.liveness.is_recently_seen());
        is_used && self.takeovers.protects(now, &node)
    }

    /// Records a takeover if `actions` replace a link that is still live and comes from a different address.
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
        // Every peer derives its rank from the same key order, so adjacent peers favour different processes.
        let own = self.shared.node();
        let rank = self.admitted.iter().filter(|key| **key != node && **key < own).count();
        self.takeovers.record(now, node, holders, rank.is_multiple_of(2));
        if let Some(holders) = self.takeovers.holders(now, &node) {
            self.report_shared_key(node, holders, None);
        }
    }

    /// Handles a peer's report that another process is using this node's key.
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

    /// Records the peer's close reason for a connection that never became a link.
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
