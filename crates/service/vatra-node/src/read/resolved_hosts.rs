//! The addresses of the names that the site depends on, which the blocklists must not list (ADR 0104).
//!
//! Names are resolved when a blocklist is requested, so a node that serves none sends no queries.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use vatra_formats::export::blocklist::{Exemption, Policy, Reason};

/// Time after which a name is resolved again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Time for which a request waits for the resolver. Slower answers apply to the next request.
const RESOLVER_WAIT: Duration = Duration::from_secs(3);
/// Time for which an address stays exempt after it has left the answers, because many names rotate their addresses.
const ADDRESS_RETENTION: Duration = Duration::from_hours(24);
/// Maximum number of exempt addresses of one name. Whoever controls the name chooses them.
const ADDRESSES_MAX: usize = 32;
/// Maximum number of concurrent lookups.
const LOOKUPS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct ResolvedHosts {
    hosts: Mutex<BTreeMap<String, Host>>,
    /// Held during a refresh, so that concurrent requests wait for the same answers.
    turn: Arc<tokio::sync::Mutex<()>>,
}

struct Host {
    reason: Reason,
    asked_at: Instant,
    /// Each address, with the time of the last answer that had it.
    addresses: BTreeMap<IpAddr, Instant>,
}

impl ResolvedHosts {
    /// Resolves those names of `policy` that are due, and forgets the names that it no longer has.
    ///
    /// A name keeps its addresses while `lookup` fails.
    pub(super) async fn refresh<F>(self: &Arc<Self>, policy: &Policy, lookup: fn(String) -> F)
    where
        F: Future<Output = io::Result<Vec<IpAddr>>> + Send + 'static,
    {
        let refresh = async {
            let turn = self.turn.clone().lock_owned().await;
            let due = self.take_due(policy);
            if due.is_empty() {
                return;
            }

            let hosts = self.clone();
            let lookups = tokio::spawn(async move {
                let _turn = turn;
                let resolve = |name: String| {
                    let hosts = hosts.clone();
                    async move {
                        if let Ok(addresses) = lookup(name.clone()).await {
                            hosts.record(&name, addresses);
                        }
                    }
                };
                stream::iter(due)
                    .for_each_concurrent(LOOKUPS_MAX, resolve)
                    .await;
            });
            let _ = lookups.await;
        };

        let _ = timeout(RESOLVER_WAIT, refresh).await;
    }

    /// Returns the addresses that are known.
    pub(super) fn exemptions(&self) -> Vec<Exemption> {
        let mut exemptions = Vec::new();
        for host in self.hosts.lock().values() {
            exemptions.extend(host.addresses.keys().map(|address| Exemption::Address {
                address: *address,
                reason: host.reason.clone(),
            }));
        }
        exemptions
    }

    /// Adopts the names of `policy`, and returns those that must be resolved now.
    fn take_due(&self, policy: &Policy) -> Vec<String> {
        let services = policy.services.names().map(|it| (it, Reason::SiteService));
        let nodes = policy.nodes.names().map(|it| (it, Reason::MeshNode));
        let names = BTreeMap::from_iter(services.chain(nodes));

        let now = Instant::now();
        let mut hosts = self.hosts.lock();
        hosts.retain(|name, _| names.contains_key(name));

        let mut due = Vec::new();
        for (name, reason) in names {
            match hosts.get_mut(&name) {
                Some(host) if now < host.asked_at + REFRESH_INTERVAL => continue,
                Some(host) => host.asked_at = now,
                None => {
                    let host = Host {
                        reason,
                        asked_at: now,
                        addresses: BTreeMap::new(),
                    };
                    hosts.insert(name.clone(), host);
                }
            }
            due.push(name);
        }
        due
    }

    fn record(&self, name: &str, answer: Vec<IpAddr>) {
        let mut hosts = self.hosts.lock();
        let Some(host) = hosts.get_mut(name) else {
            return;
        };

        let now = Instant::now();
        for address in answer {
            host.addresses.insert(address.to_canonical(), now);
        }

        let mut addresses = Vec::from_iter(std::mem::take(&mut host.addresses));
        addresses.retain(|(_, seen_at)| now < *seen_at + ADDRESS_RETENTION);
        addresses.sort_by_key(|(_, seen_at)| Reverse(*seen_at));
        host.addresses = addresses.into_iter().take(ADDRESSES_MAX).collect();
    }
}

/// Asks the resolver of the operating system, as the node's own connections do.
pub(super) async fn system_lookup(name: String) -> io::Result<Vec<IpAddr>> {
    let addresses = tokio::net::lookup_host((name, 0)).await?;
    Ok(addresses.map(|address| address.ip()).collect())
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;
    use vatra_formats::export::blocklist::ValueSet;

    use super::*;

    fn policy(node: &str) -> Policy {
        Policy {
            nodes: ValueSet::from_iter(ValueSet::parse_entry(node)),
            ..Policy::default()
        }
    }

    async fn answer<const FIRST: u8, const LAST: u8>(_: String) -> io::Result<Vec<IpAddr>> {
        Ok(Vec::from_iter(
            (FIRST..=LAST).map(|host| IpAddr::from([203, 0, 113, host])),
        ))
    }

    fn known(hosts: &ResolvedHosts) -> Vec<String> {
        let describe = |exemption| match exemption {
            Exemption::Address { address, .. } => address.to_string(),
            Exemption::FalsePositive { .. } => unreachable!(),
        };
        hosts.exemptions().into_iter().map(describe).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn address_outlasts_a_rotation_and_an_outage_but_not_its_name() {
        let hosts = Arc::new(ResolvedHosts::default());
        let node = policy("node.example");

        hosts.refresh(&node, answer::<1, 1>).await;
        hosts.refresh(&node, answer::<9, 9>).await;
        assert_eq!(known(&hosts), ["203.0.113.1"]);

        advance(REFRESH_INTERVAL).await;
        hosts.refresh(&node, answer::<2, 2>).await;
        assert_eq!(known(&hosts), ["203.0.113.1", "203.0.113.2"]);

        advance(ADDRESS_RETENTION).await;
        let failure = |_| async { Err(io::Error::other("no resolver")) };
        hosts.refresh(&node, failure).await;
        assert_eq!(known(&hosts).len(), 2);

        advance(REFRESH_INTERVAL).await;
        hosts.refresh(&node, answer::<2, 2>).await;
        assert_eq!(known(&hosts), ["203.0.113.2"]);

        hosts.refresh(&Policy::default(), answer::<2, 2>).await;
        assert!(known(&hosts).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn resolver_can_neither_exempt_many_addresses_nor_hold_a_request() {
        let hosts = Arc::new(ResolvedHosts::default());
        let node = policy("node.example");
        hosts.refresh(&node, answer::<1, 200>).await;
        assert_eq!(known(&hosts).len(), ADDRESSES_MAX);

        advance(REFRESH_INTERVAL).await;
        let started = Instant::now();
        hosts.refresh(&node, |_| std::future::pending()).await;
        assert_eq!(started.elapsed(), RESOLVER_WAIT);
    }
}
