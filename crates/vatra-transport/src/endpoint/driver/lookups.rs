//! Host names of peers, looked up again at each dial.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use tokio::task::JoinSet;

use super::Owner;
use super::admission::ADDRESSES_PER_PEER_MAX;
use crate::address::DialAddress;
use crate::dialer::{Attempt, Destination, Outcome};

/// Lookups under way, one for each peer: the system's resolver takes many seconds over a name whose servers are silent,
/// and holds a thread for as long.
#[derive(Default)]
pub(super) struct Lookups {
    tasks: JoinSet<Found>,
    under_way: BTreeSet<Destination>,
}

/// What came of a lookup.
pub(super) struct Found {
    to: Destination,
    addresses: Vec<SocketAddr>,
    /// Names without an address, with the reason.
    failures: Vec<String>,
}

impl Lookups {
    /// The next lookup that ends; `None` while there is none.
    pub(super) async fn next(&mut self) -> Option<Found> {
        // A lookup neither panics nor is aborted.
        let found = self.tasks.join_next().await?.ok()?;
        self.under_way.remove(&found.to);
        Some(found)
    }

    fn start(&mut self, to: Destination, names: Vec<(String, u16)>) {
        if self.under_way.insert(to.clone()) {
            self.tasks.spawn(look_up(to, names));
        }
    }
}

async fn look_up(to: Destination, names: Vec<(String, u16)>) -> Found {
    let mut found = Found { to, addresses: Vec::new(), failures: Vec::new() };
    for (host, port) in names {
        match tokio::net::lookup_host((host.as_str(), port)).await {
            Ok(addresses) => found.addresses.extend(addresses.take(ADDRESSES_PER_PEER_MAX)),
            Err(error) => found.failures.push(format!("the name {host} has no address: {error}")),
        }
    }
    found.addresses.truncate(ADDRESSES_PER_PEER_MAX);
    found
}

impl Owner {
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
            self.dialer.attempt_ended(&attempt.to, Outcome::Refused);
        } else {
            self.dial(attempt.to.clone(), &addresses);
        }
        if !names.is_empty() {
            self.lookups.start(attempt.to, names);
        }
    }

    pub(super) fn on_found(&mut self, found: Found) {
        let Found { to, addresses, failures } = found;
        let is_wanted = self.dialer.waits_for(&to);
        if is_wanted && !failures.is_empty() {
            self.shared.failed_dials().insert(to.clone(), failures.join(", "));
        }
        if is_wanted && !addresses.is_empty() {
            self.dialer.attempt_began(&to);
            self.dial(to, &addresses);
        }
    }
}
