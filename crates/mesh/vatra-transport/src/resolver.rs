//! DNS resolution that serves the last good addresses of a name while the name servers fail (compare RFC 8767).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::address::Host;

/// Minimum interval between lookups of one name.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Time to wait for a lookup if earlier addresses are known, and if none are. A late result serves the next dial.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of addresses kept per name.
const ADDRESSES_MAX: usize = 4;

/// The last good addresses of host names.
pub type ResolvedNames = BTreeMap<String, Vec<IpAddr>>;

/// A cache in front of the system resolver.
///
/// It runs at most one lookup per name, because a lookup blocks a thread for many seconds if the name servers do not
/// respond.
#[derive(Default)]
pub(crate) struct Resolver {
    names: Mutex<BTreeMap<String, Arc<watch::Sender<Resolution>>>>,
}

/// What is known about a host name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolution {
    /// Result of the last successful lookup.
    pub(crate) addresses: Vec<IpAddr>,
    /// Error of the last lookup, if it failed.
    pub(crate) error: Option<String>,
    is_pending: bool,
    started: Option<Instant>,
}

impl Resolver {
    /// Returns the addresses of `host`, looking them up again unless that was done recently.
    pub(crate) async fn resolve(&self, host: &Host) -> Resolution {
        let name = match host {
            Host::Ip(ip) => {
                return Resolution {
                    addresses: vec![*ip],
                    ..Resolution::default()
                };
            }
            Host::Name(name) => name,
        };

        let entry = self.names().entry(name.clone()).or_default().clone();
        let is_started = entry.send_if_modified(|known| {
            let is_due = !known.is_pending
                && known
                    .started
                    .is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL);
            if is_due {
                known.is_pending = true;
                known.started = Some(Instant::now());
            }
            is_due
        });

        // The lookup has its own task, so that its result is kept even if this dial times out or is cancelled.
        if is_started {
            tokio::spawn(look_up(name.clone(), entry.clone()));
        }

        let wait = if entry.borrow().addresses.is_empty() {
            FIRST_LOOKUP_TIMEOUT
        } else {
            REFRESH_TIMEOUT
        };
        let _ = timeout(wait, entry.subscribe().wait_for(|known| !known.is_pending)).await;
        let mut known = entry.borrow().clone();
        if known.addresses.is_empty() {
            known
                .error
                .get_or_insert_with(|| "the name servers did not respond".to_owned());
        }

        known
    }

    /// Returns the last good addresses of the names that `is_used` selects.
    pub(crate) fn export(&self, is_used: impl Fn(&Host) -> bool) -> ResolvedNames {
        let names = self.names();
        let known = names
            .iter()
            .map(|(name, entry)| (name.clone(), entry.borrow().addresses.clone()));
        known
            .filter(|(name, addresses)| !addresses.is_empty() && is_used(&Host::Name(name.clone())))
            .collect()
    }

    /// Adds addresses from an earlier run, for names that have not been looked up.
    pub(crate) fn restore(&self, saved: ResolvedNames) {
        for (name, addresses) in saved {
            let entry = || {
                Arc::new(watch::Sender::new(Resolution {
                    addresses,
                    ..Resolution::default()
                }))
            };
            self.names().entry(name).or_insert_with(entry);
        }
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Arc<watch::Sender<Resolution>>>> {
        self.names.lock()
    }
}

async fn look_up(name: String, entry: Arc<watch::Sender<Resolution>>) {
    let result = tokio::net::lookup_host((name.as_str(), 0)).await;
    entry.send_modify(|known| {
        known.is_pending = false;
        match result {
            Ok(found) => {
                known.addresses = select(found.map(|address| address.ip()));
                known.error = None;
            }
            Err(error) => known.error = Some(error.to_string()),
        }
    });
}

/// Selects at most [`ADDRESSES_MAX`] addresses, alternating between the address families (RFC 8305, section 4).
///
/// Each family is sorted, so that round-robin DNS does not look like a change of address.
fn select(found: impl Iterator<Item = IpAddr>) -> Vec<IpAddr> {
    let found = std::collections::BTreeSet::from_iter(found);
    let ipv6 = found.iter().filter(|ip| ip.is_ipv6()).enumerate();
    let ipv4 = found.iter().filter(|ip| ip.is_ipv4()).enumerate();

    // The sort is stable, so IPv6 comes first within each rank.
    let mut ranked = Vec::from_iter(ipv6.chain(ipv4));
    ranked.sort_by_key(|(rank, _)| *rank);

    ranked
        .into_iter()
        .map(|(_, ip)| *ip)
        .take(ADDRESSES_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_keeps_both_address_families() {
        let parse = |texts: &[&str]| {
            Vec::from_iter(
                texts
                    .iter()
                    .map(|text| text.parse().expect("valid address")),
            )
        };
        let found = parse(&["::5", "::4", "::3", "::2", "192.0.2.1"]);
        assert_eq!(
            select(found.into_iter()),
            parse(&["::2", "192.0.2.1", "::3", "::4"])
        );
    }
}
