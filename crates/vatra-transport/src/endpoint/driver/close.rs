//! What is told of connections that end before they become links, and of links that one key's processes take from each
//! other.

use std::net::SocketAddr;
use std::time::Instant;

use quinn::{ConnectionError, VarInt};
use vatra_model::NodeKey;

use super::Owner;
use crate::dialer::Destination;
use crate::events::{Announcement, DownReason, LinkEvent, LinkId, RefusedReason};
use crate::link::Link;
use crate::selection::{CloseReason, Step};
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
    Surplus = 6,
}

impl CloseCode {
    const ALL: [CloseCode; 7] = [
        CloseCode::Done,
        CloseCode::NotAllowed,
        CloseCode::Cut,
        CloseCode::Full,
        CloseCode::Protocol,
        CloseCode::Silent,
        CloseCode::Surplus,
    ];

    /// What the other end reads; codes of later versions are plain ends.
    fn told(code: VarInt) -> &'static str {
        match CloseCode::ALL.into_iter().find(|known| VarInt::from(*known) == code).unwrap_or(CloseCode::Done) {
            CloseCode::Done => "the other node ended the link",
            CloseCode::NotAllowed => "the other node does not let this node's key link",
            CloseCode::Cut => "a drill at the other node cuts this one off",
            CloseCode::Full => "the other node has as many links as it may",
            CloseCode::Protocol => {
                "the other node says that this one breaks the protocol of links or speaks another version"
            }
            CloseCode::Silent => "the other node heard nothing from this one",
            CloseCode::Surplus => "the other node has another connection with this node's key",
        }
    }
}

impl From<CloseCode> for VarInt {
    fn from(code: CloseCode) -> VarInt {
        VarInt::from_u32(code as u32)
    }
}

impl From<RefusedReason> for CloseCode {
    fn from(reason: RefusedReason) -> CloseCode {
        match reason {
            RefusedReason::NotAllowed | RefusedReason::WrongKey { .. } => CloseCode::NotAllowed,
            RefusedReason::Cut => CloseCode::Cut,
            RefusedReason::Limit => CloseCode::Full,
        }
    }
}

impl From<&CloseReason> for CloseCode {
    fn from(reason: &CloseReason) -> CloseCode {
        match reason {
            CloseReason::Surplus => CloseCode::Surplus,
            CloseReason::NotFormed => CloseCode::Done,
            CloseReason::TooManyLinks => CloseCode::Full,
            CloseReason::Down(reason) => match reason {
                DownReason::Silent { .. } => CloseCode::Silent,
                DownReason::Revoked | DownReason::NotAdmitted => CloseCode::NotAllowed,
                DownReason::Cut => CloseCode::Cut,
                DownReason::Replaced => CloseCode::Surplus,
                DownReason::FrameTooLarge { .. } | DownReason::Protocol { .. } => CloseCode::Protocol,
                DownReason::Lost { .. } | DownReason::Shutdown => CloseCode::Done,
            },
        }
    }
}

/// How a connection ended, for people.
pub(super) fn plain(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(closed) => CloseCode::told(closed.error_code).to_owned(),
        ConnectionError::TimedOut => "nothing came from the other node".to_owned(),
        ConnectionError::LocallyClosed => "closed on our side".to_owned(),
        error => error.to_string(),
    }
}

impl Owner {
    /// Whether a connection from this address must leave the node's link alone for now.
    pub(super) fn protects_link(&self, now: Instant, node: NodeKey, remote: SocketAddr) -> bool {
        let chosen = self.choice.chosen(&node).and_then(|link| self.held.get(&link));
        let is_used = chosen.is_some_and(|held| held.link.remote != remote && held.silence.is_short());
        is_used && self.takeovers.protects(now, &node)
    }

    /// Notes if a connection from this address takes over a link that another address still uses.
    pub(super) fn note_takeover(&mut self, now: Instant, node: NodeKey, remote: SocketAddr, steps: &[Step]) {
        if !self.admitted.contains(&node) {
            return;
        }
        let lost = steps.iter().find_map(|step| match step {
            Step::Down(link, DownReason::Replaced) => self.held.get(link),
            _ => None,
        });
        let Some(before) = lost.filter(|held| held.link.remote != remote && held.silence.is_short()) else { return };
        let holders = [before.link.remote, remote];
        // All peers of the two count alike, so that of neighbours in this order one favours the one, one the other.
        let own = self.shared.node();
        let rank = self.admitted.iter().filter(|key| **key != node && **key < own).count();
        self.takeovers.note(now, node, holders, rank.is_multiple_of(2));
        if let Some(holders) = self.takeovers.holders(now, &node) {
            self.tell_shared_key(node, holders, None);
        }
    }

    /// A peer says that another process links with our key.
    pub(super) fn on_own_key_shared(&mut self, link: LinkId, holders: Holders) {
        let Some(by) = self.held.get(&link).map(|held| held.link.node) else { return };
        self.tell_shared_key(self.shared.node(), holders, Some(by));
    }

    fn tell_shared_key(&mut self, node: NodeKey, holders: Holders, told_by: Option<NodeKey>) {
        if self.shared.note_shared_key(node, holders, told_by) {
            let event = LinkEvent::KeyShared { node, holders, told_by };
            self.announcements.push_back(Announcement { event, starts: None });
        }
    }

    /// Notes why a connection never became a link, if the other end said so.
    pub(super) fn note_unformed(&mut self, link: &Link, ended: Option<&ConnectionError>) {
        let to = Destination::Node(link.node);
        let is_linked = link.has_been_up() || self.choice.connected().contains_key(&link.node);
        if let Some(error @ ConnectionError::ApplicationClosed(_)) = ended
            && !is_linked
            && self.dialer.dials(&to)
        {
            self.shared.failed_dials().insert(to, format!("{}: {}", link.remote, plain(error)));
        }
    }
}
