//! Host names of peers, looked up again at each dial.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use tokio::task::JoinSet;

use super::Driver;
use super::admission::ADDRESSES_PER_PEER_MAX;
use crate::address::DialAddress;
use crate::dialer::{Attempt, Destination, Outcome};

/// Lookups under way, one for each peer: the system's resolver takes many seconds over a name whose servers are silent,
/// and holds a thread for as long.
#[derive(Default)]
pub(super) struct Lookups {
    tasks: JoinSet<LookupResult>,
    in_flight: BTreeSet<Destination>,
}

/// What came of a lookup.
pub(super) struct LookupResult {
    to: Destination,
    addresses: Vec<SocketAddr>,
    /// Names without an address, with the reason.
    failures: Vec<String>,
}

impl Lookups {
    /// The next lookup that ends; `None` while there is none.
    pub(super) async fn next(&mut self) -> Option<LookupResult> {
        // A lookup neither panics nor is aborted.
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
    /// Makes an attempt: dials IP addresses at once, and names as soon as they are found.
    pub(super) fn attempt(&mut self, attempt: Attempt) {
        let (mut addresses, mut names) = (Vec::new(), Vec::new());
        for address in attempt.addresses {
            match address {
                DialAddress::Ip(address) => addresses.push(address),
                DialAddress::Name { host, port } => names.push((host, port)),
            }
        }
        if addresses.is_empty() {
            // While a name is looked up, the attempt must not take the place of others.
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
