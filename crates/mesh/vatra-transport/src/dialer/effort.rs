//! The routes and timeouts of one connection attempt, and their cost if the peer does not respond.

use std::time::Duration;

use super::QUICK_ATTEMPTS;
use crate::address::{DialAddress, Scheme};

/// Time to wait for the first response on a route, and the longer time that every [`LONG_TIMEOUT_EVERY`]th attempt
/// allows for a congested path.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
const RESPONSE_TIMEOUT_LONG: Duration = Duration::from_secs(10);
const LONG_TIMEOUT_EVERY: usize = 16;

/// Initial handshake timeout, excluding round trips. It doubles after each timeout, up to twice.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(4);
const HANDSHAKE_DOUBLINGS_MAX: u32 = 2;

/// Under the budget, one in this many attempts uses TCP, and one in this many uses another local end for UDP.
const TCP_EVERY: usize = 3;
const UDP_LOCAL_END_EVERY: usize = 2;
/// One in this many attempts to leave a fallback route does not wait for the response to a probe.
const UNPROBED_MIGRATION_EVERY: u32 = 16;

/// Bytes sent over IPv4 for a probe, and for the four SYN segments of a TCP connection attempt.
const PROBE_BYTES: u32 = 44;
const SYN_BYTES: u32 = 4 * 60;

/// The routes that an attempt tries in addition to QUIC from the listening socket, and its timeouts.
///
/// A local end is a number. 0 is a new port on the default route, and higher numbers cycle through that and the host's other
/// addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Effort {
    pub(crate) udp_local_end: Option<usize>,
    pub(crate) tcp_local_end: Option<usize>,
    /// Whether to start the QUIC handshake without a response to a probe.
    pub(crate) skips_probe: bool,
    /// Whether a response ends the attempt, because the handshake must wait for its turn.
    pub(crate) defers_handshake: bool,
    pub(crate) response_timeout: Duration,
    pub(crate) handshake_timeout: Duration,
}

impl Effort {
    /// Returns the effort of the attempt that follows `attempts` others, of which the last `timeouts` timed out in the
    /// handshake.
    pub(super) fn new(
        attempts: u32,
        is_exempt: bool,
        timeouts: u32,
        addresses: &[DialAddress],
    ) -> Effort {
        // The quick attempts use only the default route, so that a peer that is just starting is reached by it.
        let round = attempts
            .checked_sub(QUICK_ATTEMPTS)
            .map(|round| round as usize);

        // Under the budget, the costlier routes take turns. Their own rounds are numbered consecutively, so that they
        // still cycle through every local end.
        let every = |period: usize| match round {
            Some(round) if !is_exempt => round.is_multiple_of(period).then_some(round / period),
            round => round,
        };

        let needs_tcp =
            round.is_none() || timeouts > 0 || !addresses.iter().any(DialAddress::has_quic);
        let tcp_round = if needs_tcp {
            Some(round.unwrap_or(0))
        } else {
            every(TCP_EVERY)
        };

        let is_long = round.is_some_and(|round| (round + 1).is_multiple_of(LONG_TIMEOUT_EVERY));
        Effort {
            udp_local_end: every(UDP_LOCAL_END_EVERY),
            tcp_local_end: tcp_round.map(tcp_local_end),
            skips_probe: false,
            defers_handshake: false,
            response_timeout: if is_long {
                RESPONSE_TIMEOUT_LONG
            } else {
                RESPONSE_TIMEOUT
            },
            handshake_timeout: HANDSHAKE_TIMEOUT * (1 << timeouts.min(HANDSHAKE_DOUBLINGS_MAX)),
        }
    }

    /// Returns the effort of the `nth` attempt to move a link to a better route, counted from 1.
    pub(crate) fn migration(nth: u32) -> Effort {
        Effort {
            // The listening socket may have a stale NAT mapping.
            udp_local_end: nth.is_multiple_of(2).then_some(0),
            tcp_local_end: Some(0),
            skips_probe: nth.is_multiple_of(UNPROBED_MIGRATION_EVERY),
            defers_handshake: false,
            response_timeout: RESPONSE_TIMEOUT,
            handshake_timeout: 2 * HANDSHAKE_TIMEOUT,
        }
    }

    /// Returns the number of bytes that the attempt sends to `addresses` if none of them responds.
    pub(super) fn cost_bytes(self, addresses: &[DialAddress]) -> u32 {
        let probes = if self.udp_local_end.is_some() { 2 } else { 1 };

        let mut bytes = 0;
        for address in addresses {
            if address.has_quic() {
                bytes += probes * PROBE_BYTES;
            }
            if self.tcp_local_end.is_some() && address.scheme != Scheme::Quic {
                bytes += SYN_BYTES;
            }
        }

        bytes
    }
}

/// Returns the local end for a round of TCP attempts. Every second round uses the default route.
fn tcp_local_end(round: usize) -> usize {
    if round.is_multiple_of(2) {
        0
    } else {
        round.div_ceil(2)
    }
}
