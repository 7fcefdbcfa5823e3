//! What the recent links to a peer reveal about its network path. This module does no I/O.
//!
//! A handshake can succeed on a path that cannot sustain a link, for example if a middlebox throttles UDP flows after
//! their first packets. Without this history, the nodes would keep choosing that path.

use std::net::SocketAddr;
use std::time::Duration;

use crate::connection::Transport;
use crate::tcp::{SEGMENT_BYTES, SMALL_SEGMENT_BYTES};

/// Lifetime from which a link shows that its path works.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// Number of consecutive short-lived QUIC links after which TCP is tried first.
const QUIC_FAILURES_MAX: u32 = 3;

/// Delay before the first attempt to move a link to a better route. It doubles up to [`MIGRATION_INTERVAL`].
const MIGRATION_DELAY: Duration = Duration::from_secs(5);
const MIGRATION_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of times that the interval doubles for a peer whose QUIC links keep failing.
const PENALTY_DOUBLINGS_MAX: u32 = 4;

/// The history of one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathHistory {
    /// Number of consecutive QUIC links that timed out before they became stable.
    quic_failures: u32,
    /// Whether a TCP connection has timed out since the last stable QUIC link.
    has_tcp_timed_out: bool,
    /// The remote address and the minimum RTT of the last connection.
    pub(crate) last_path: Option<(SocketAddr, Duration)>,
    /// Whether the last link was spare.
    pub(crate) was_spare: bool,
}

impl PathHistory {
    /// Records the end of a connection. `has_timed_out` is set if either node ended it for lack of progress.
    pub(crate) fn record(&mut self, transport: Transport, lifetime: Duration, has_timed_out: bool) {
        if transport != Transport::Quic {
            self.has_tcp_timed_out |= has_timed_out;
        } else if lifetime >= STABLE_AFTER {
            *self = PathHistory::default();
        } else if has_timed_out {
            // A link that ends early for another reason, such as a restart, reveals nothing about the path.
            self.quic_failures += 1;
        }
    }

    pub(crate) fn prefers_tcp(self) -> bool {
        self.quic_failures >= QUIC_FAILURES_MAX
    }

    /// Returns the maximum TCP segment size for the next connection, in bytes.
    pub(crate) fn segment_bytes(self) -> u32 {
        if self.has_tcp_timed_out {
            SMALL_SEGMENT_BYTES
        } else {
            SEGMENT_BYTES
        }
    }

    /// Returns the time to wait before trying a better route, after `attempts` tries on the current link.
    ///
    /// The node that accepted the link starts later, so that the two nodes rarely try at once.
    pub(crate) fn migration_delay(self, attempts: u32, dialed_by_us: bool) -> Duration {
        // On such a path, a migration replaces a working link with one that soon fails.
        if self.prefers_tcp() {
            let excess = self.quic_failures - QUIC_FAILURES_MAX;
            let doublings = (excess + 1).min(PENALTY_DOUBLINGS_MAX);
            return MIGRATION_INTERVAL * (1 << doublings);
        }

        if dialed_by_us {
            (MIGRATION_DELAY * (1 << attempts.min(8))).min(MIGRATION_INTERVAL)
        } else if attempts == 0 {
            MIGRATION_INTERVAL - MIGRATION_DELAY
        } else {
            MIGRATION_INTERVAL
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn repeated_quic_failures_prefer_tcp_until_quic_is_stable() {
        let mut history = PathHistory::default();
        assert_eq!(
            [0, 1, 2, 3, 99].map(|attempts| history.migration_delay(attempts, true).as_secs()),
            [5, 10, 20, 30, 30]
        );

        let delays = [(); 7].map(|()| {
            history.record(Transport::Quic, 5 * SECOND, true);
            (
                history.prefers_tcp(),
                history.migration_delay(0, true).as_secs(),
            )
        });
        assert_eq!(
            delays,
            [
                (false, 5),
                (false, 5),
                (true, 60),
                (true, 120),
                (true, 240),
                (true, 480),
                (true, 480)
            ]
        );

        history.record(Transport::Quic, STABLE_AFTER, true);
        assert!(!history.prefers_tcp());
    }

    #[test]
    fn tcp_timeout_selects_small_segments() {
        let mut history = PathHistory::default();
        history.record(Transport::Tcp, SECOND, false);
        assert_eq!(history.segment_bytes(), SEGMENT_BYTES);
        history.record(Transport::WebSocket, SECOND, true);
        assert_eq!(history.segment_bytes(), SMALL_SEGMENT_BYTES);
    }
}
