//! The interface that both transports implement, and the types that cross it.
//!
//! Everything above this interface (admission, connection selection, lanes and liveness) is independent of the
//! transport.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures::future::BoxFuture;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use vatra_protocol::{Lane, NodeKey};

/// The protocol that carries a link, in order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// QUIC over UDP.
    Quic,
    /// libp2p (Noise and Yamux) over TCP.
    Tcp,
    /// libp2p (Noise and Yamux) over WebSocket, usually with TLS.
    WebSocket,
}

impl Transport {
    /// All transports, in order of preference.
    pub const ALL: [Transport; 3] = [Transport::Quic, Transport::Tcp, Transport::WebSocket];

    /// Returns the lower-case name that status reports and metrics use.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Transport::Quic => "quic",
            Transport::Tcp => "tcp",
            Transport::WebSocket => "websocket",
        }
    }
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// An encrypted, multiplexed connection to a peer. Dropping the last reference closes it.
pub(crate) trait Connection: Send + Sync {
    /// Opens a bidirectional stream.
    fn open(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>>;

    /// Waits for the next stream that the peer opens. Fails when the connection has ended.
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>>;

    /// Returns the current measurements of the network path.
    fn stats(&self) -> PathStats;

    /// Sends a small message that the peer acknowledges.
    fn probe(&self);

    /// Sets whether the link is spare, which reduces any periodic traffic of the connection itself.
    fn set_spare(&self, _is_spare: bool) {}

    /// Closes the connection and sends `code` to the peer. The returned future completes when the code has been sent,
    /// and need not be polled.
    fn close(&self, code: CloseCode) -> BoxFuture<'static, ()>;

    /// Returns why the connection has ended, or `None` if it is open.
    fn close_cause(&self) -> Option<CloseCause>;
}

/// A reliable, ordered stream of a [`Connection`].
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    /// Assigns the stream to a lane, which determines its priority. Call it before writing to a stream that this node
    /// opened, and as soon as the lane of an accepted stream is known.
    fn set_lane(&mut self, lane: Lane);
}

/// The node that opened a stream, and therefore sends the lane's frames on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opener {
    Local,
    Peer,
}

/// Measurements of a connection's network path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PathStats {
    /// A counter that increases whenever something is received from the peer.
    pub(crate) received: u64,
    /// Smoothed round-trip time.
    pub(crate) rtt: Duration,
    pub(crate) min_rtt: Duration,
    /// Time since which large packets have been retransmitted without success.
    pub(crate) retransmitting_since: Option<Instant>,
    /// Whether congestion control has held everything back for a while, including acknowledgements.
    pub(crate) is_blocked: bool,
}

/// A connection whose peer has proven its key.
pub(crate) struct Authenticated {
    pub(crate) connection: Arc<dyn Connection>,
    pub(crate) node: NodeKey,
    /// Address of the socket's other end, which may be a proxy.
    pub(crate) remote: SocketAddr,
    pub(crate) transport: Transport,
    /// What the peer stated when it dialled this node. Always `None` for an outgoing connection.
    pub(crate) introduction: Option<Introduction>,
}

/// Random number that identifies one run of a node's process. It distinguishes a node that reconnects from another
/// address from a second process with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessId(pub(crate) u64);

/// Information that the dialling node sends in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Introduction {
    pub(crate) process: ProcessId,
    /// Whether the connection is meant to replace a working link that uses a worse route.
    pub(crate) is_migration: bool,
}

impl Introduction {
    /// Encodes the introduction as a host name in a reserved domain (RFC 2606), so that it fits in the TLS handshake.
    pub(crate) fn encode(self) -> String {
        format!(
            "{:016x}.{}.invalid",
            self.process.0,
            if self.is_migration { "m" } else { "n" }
        )
    }

    pub(crate) fn decode(text: &str) -> Option<Introduction> {
        // A later version may add labels after the purpose.
        let mut labels = text.strip_suffix(".invalid")?.split('.');
        let process = ProcessId(u64::from_str_radix(labels.next()?, 16).ok()?);
        let purpose = labels.next()?;
        Some(Introduction {
            process,
            is_migration: purpose == "m",
        })
    }
}

/// Reason for closing a connection that is sent to the peer. It is displayed from the receiver's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum CloseCode {
    #[error("the peer closed the link")]
    Done,
    #[error("the peer does not allow this node's key")]
    NotAllowed,
    #[error("the link was cut by a drill on the peer")]
    Cut,
    #[error("the peer has reached its link limit")]
    Full,
    #[error("the peer reported a link protocol violation")]
    Protocol,
    #[error("the peer timed out waiting for this node")]
    Silent,
    #[error("the peer has another connection with this node's key")]
    Duplicate,
    #[error("the link made no progress; the path may drop large packets")]
    Stalled,
    #[error("the peer moved the link to a better route")]
    Migrated,
    /// A code of a later version, which counts as a normal close.
    #[error("the peer closed the link with code {0}, which this version does not know")]
    Unknown(u64),
}

impl CloseCode {
    /// Returns the number that is sent to the peer.
    pub(crate) fn number(self) -> u8 {
        match self {
            CloseCode::Done | CloseCode::Unknown(_) => 0,
            CloseCode::NotAllowed => 1,
            CloseCode::Cut => 2,
            CloseCode::Full => 3,
            CloseCode::Protocol => 4,
            CloseCode::Silent => 5,
            CloseCode::Duplicate => 6,
            CloseCode::Stalled => 7,
            CloseCode::Migrated => 8,
        }
    }

    /// Decodes a code received from the peer.
    pub(crate) fn decode(code: u64) -> CloseCode {
        use CloseCode::{
            Cut, Done, Duplicate, Full, Migrated, NotAllowed, Protocol, Silent, Stalled,
        };

        let known = [
            Done, NotAllowed, Cut, Full, Protocol, Silent, Duplicate, Stalled, Migrated,
        ];
        known
            .into_iter()
            .find(|known| u64::from(known.number()) == code)
            .unwrap_or(CloseCode::Unknown(code))
    }
}

/// Reason why a connection has ended.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum CloseCause {
    #[error(transparent)]
    ByPeer(CloseCode),
    #[error("closed by this node")]
    Local,
    #[error("{0}")]
    Failed(String),
}

/// Reason why a route did not lead to the intended peer.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum DialError {
    #[error("no response (timeout)")]
    Timeout,
    #[error("connection refused")]
    Refused,
    #[error(
        "small packets arrive but large ones do not (packet size: QUIC needs a path MTU of 1,228 bytes)"
    )]
    PacketSize,
    #[error("the handshake timed out")]
    HandshakeTimeout,
    #[error("the peer responded, and the handshake is waiting for its turn")]
    Deferred,
    /// A node with an unexpected key responded, possibly this node itself.
    #[error("the node there has a different key")]
    WrongKey(NodeKey),
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> DialError {
        match error.kind() {
            io::ErrorKind::TimedOut => DialError::Timeout,
            io::ErrorKind::ConnectionRefused => DialError::Refused,
            _ => DialError::Failed(error.to_string()),
        }
    }
}

/// Converts an IPv4-mapped address from a dual-stack socket back to IPv4.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn introduction_matches_golden_text() {
        let introduction = Introduction {
            process: ProcessId(0xab),
            is_migration: true,
        };
        assert_eq!(introduction.encode(), "00000000000000ab.m.invalid");
        assert_eq!(
            Introduction::decode(&introduction.encode()),
            Some(introduction)
        );
        assert_eq!(Introduction::decode("node.example.org"), None);
    }

    #[test]
    fn introduction_of_a_later_version_is_understood() {
        for (text, is_migration) in [("ab.m.later.invalid", true), ("ab.x.invalid", false)] {
            let expected = Introduction {
                process: ProcessId(0xab),
                is_migration,
            };
            assert_eq!(Introduction::decode(text), Some(expected));
        }
    }
}
