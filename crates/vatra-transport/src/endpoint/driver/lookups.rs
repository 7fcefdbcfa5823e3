//! DNS resolution of peer host names, repeated on every dial.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use tokio::task::JoinSet;

use super::Driver;
use super::admission::ADDRESSES_PER_PEER_MAX;
use crate::address::DialAddress;
use crate::dialer::{Attempt, Destination, Outcome};

/// DNS lookups in progress. Limited to one per peer, because the system resolver blocks a thread for many seconds if
/// the name servers do not respond.
#[derive(Default)]
pub(super) struct Lookups {
    tasks: JoinSet<LookupResult>,
    in_flight: BTreeSet<Destination>,
}

/// Result of resolving a peer's host names.
pub(super) struct LookupResult {
    to: Destination,
    addresses: Vec<SocketAddr>,
    /// Error message for each name that failed to resolve.
    failures: Vec<String>,
}

impl Lookups {
    /// Waits for the next lookup to finish. Returns `None` if none is in progress.
    pub(super) async fn next(&mut self) -> Option<LookupResult> {
        // Lookup tasks never panic and are never aborted.
        let result = self.tasks.join_next().await?.ok()?;
        self.in_flight.remove(&result.to);
        Some(result)
    }

    fn start(&mut self, to: Destination, names: Vec<(String, u16)>) {
        if self.in_flight.insert(to.clone()) {
            self.tasks.spawn(resolve(to, names));
        }
    }
}

async fn resolve(to: Destination, names: Vec<(String, u16)>) -> LookupResult {
    let mut result = LookupResult { to, addresses: Vec::new(), failures: Vec::new() };
    for (host, port) in names {
        match tokio::net::lookup_host((host.as_str(), port)).await {
            Ok(addresses) => result.addresses.extend(addresses.take(ADDRESSES_PER_PEER_MAX)),
            Err(error) => result.failures.push(format!("failed to resolve {host}: {error}")),
        }
    }
    result.addresses.truncate(ADDRESSES_PER_PEER_MAX);
    result
}

impl Driver {
    /// Starts a connection attempt. IP addresses are dialled immediately, and host names once they resolve.
    pub(super) fn attempt(&mut self, attempt: Attempt) {
        let (mut addresses, mut names) = (Vec::new(), Vec::new());
        for address in attempt.addresses {
            match address {
                DialAddress::Ip(address) => addresses.push(address),
                DialAddress::Name { host, port } => names.push((host, port)),
            }
        }
        if addresses.is_empty() {
            // Release the dial slot during the lookup, so that slow DNS does not block other peers.
            self.dialer.attempt_ended(&attempt.to, Outcome::Rejected);
        } else {
            self.dial(attempt.to.clone(), &addresses);
        }
        if !names.is_empty() {
            self.lookups.start(attempt.to, names);
        }
    }

    pub(super) fn on_resolved(&mut self, result: LookupResult) {
        let LookupResult { to, addresses, failures } = result;
        let is_wanted = self.dialer.needs_connection(&to);
        if is_wanted && !failures.is_empty() {
            self.shared.failed_dials().insert(to.clone(), failures.join(", "));
        }
        if is_wanted && !addresses.is_empty() {
            self.dialer.attempt_began(&to);
            self.dial(to, &addresses);
        }
    }
}
