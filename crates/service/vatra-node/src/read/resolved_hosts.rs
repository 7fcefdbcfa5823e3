//! The addresses of the names that the site depends on, which the blocklists must not list (docs/design/outputs.md).
//!
//! Names are resolved when a blocklist is requested, so a node that serves none sends no queries. The answers are saved,
//! because after a restart the resolver may be down, or its answer may lack an address that is still in use.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use vatra_config::layout::RESOLVED_HOSTS_FILE;
use vatra_config::state_file::StateFile;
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

pub(super) struct ResolvedHosts {
    path: PathBuf,
    hosts: Mutex<BTreeMap<String, Host>>,
    /// The content of the file. It is locked during a refresh, so that concurrent requests wait for the same answers.
    saved: Arc<tokio::sync::Mutex<SavedHosts>>,
}

struct Host {
    reason: Reason,
    /// The time of the last lookup in this run of the node.
    asked_at: Option<Instant>,
    /// Each address, with the time of the last answer that had it, or else that of the node's start.
    addresses: BTreeMap<IpAddr, Instant>,
}

/// The hosts in the file, by their names.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct SavedHosts(BTreeMap<String, SavedHost>);

#[derive(PartialEq, Serialize, Deserialize)]
struct SavedHost {
    is_node: bool,
    addresses: Vec<IpAddr>,
}

impl StateFile for SavedHosts {
    const BYTES_MAX: usize = 4 << 20;
    const IS_CACHE: bool = true;

    fn parse(bytes: &[u8]) -> Option<SavedHosts> {
        serde_json::from_slice(bytes).ok()
    }
}

impl ResolvedHosts {
    /// Reads the addresses that were saved in the node directory `dir`. Blocks on the disk.
    pub(super) fn load(dir: &Path) -> ResolvedHosts {
        let path = dir.join(RESOLVED_HOSTS_FILE);
        let saved = SavedHosts::read(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the saved addresses of nodes and services");
            None
        });
        let saved = saved.unwrap_or_default();

        let now = Instant::now();
        let mut hosts = BTreeMap::new();
        for (name, host) in &saved.0 {
            let addresses = host.addresses.iter().take(ADDRESSES_MAX);
            let host = Host {
                reason: if host.is_node {
                    Reason::MeshNode
                } else {
                    Reason::SiteService
                },
                asked_at: None,
                addresses: addresses.map(|address| (*address, now)).collect(),
            };
            hosts.insert(name.clone(), host);
        }

        ResolvedHosts {
            path,
            hosts: Mutex::new(hosts),
            saved: Arc::new(tokio::sync::Mutex::new(saved)),
        }
    }

    /// Resolves those names of `policy` that are due, and forgets the names that it no longer has.
    ///
    /// A name keeps its addresses while `lookup` fails.
    pub(super) async fn refresh<F>(self: &Arc<Self>, policy: &Policy, lookup: fn(String) -> F)
    where
        F: Future<Output = io::Result<Vec<IpAddr>>> + Send + 'static,
    {
        let refresh = async {
            let mut saved = self.saved.clone().lock_owned().await;
            let due = self.take_due(policy);
            if due.is_empty() && saved.0.keys().all(|it| self.hosts.lock().contains_key(it)) {
                return;
            }

            let hosts = self.clone();
            let lookups = tokio::spawn(async move {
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

                if let Err(error) = hosts.save(&mut saved).await {
                    tracing::warn!(%error, "failed to save the addresses of nodes and services");
                }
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

    /// Writes the addresses if they differ from those that were `saved`. A failed write is repeated with the next lookups.
    async fn save(&self, saved: &mut SavedHosts) -> anyhow::Result<()> {
        let mut current = SavedHosts::default();
        for (name, host) in self.hosts.lock().iter() {
            let host = SavedHost {
                is_node: host.reason == Reason::MeshNode,
                addresses: host.addresses.keys().copied().collect(),
            };
            current.0.insert(name.clone(), host);
        }
        if current == *saved {
            return Ok(());
        }

        let path = self.path.clone();
        let bytes = serde_json::to_vec(&current)?;
        tokio::task::spawn_blocking(move || SavedHosts::replace(&path, &bytes)).await??;
        *saved = current;
        Ok(())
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
                Some(host) if host.asked_at.is_some_and(|at| now < at + REFRESH_INTERVAL) => {
                    continue;
                }
                Some(host) => host.asked_at = Some(now),
                None => {
                    let host = Host {
                        reason,
                        asked_at: Some(now),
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
        let dir = tempfile::tempdir().unwrap();
        let hosts = Arc::new(ResolvedHosts::load(dir.path()));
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
    async fn address_outlasts_a_restart_but_not_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let start = || Arc::new(ResolvedHosts::load(dir.path()));
        let node = policy("node.example");
        std::fs::write(dir.path().join(RESOLVED_HOSTS_FILE), "corrupt").unwrap();
        start().refresh(&node, answer::<1, 1>).await;

        let hosts = start();
        let failure = |_| async { Err(io::Error::other("no resolver")) };
        hosts.refresh(&node, failure).await;
        assert_eq!(known(&hosts), ["203.0.113.1"]);

        start().refresh(&node, answer::<2, 2>).await;
        assert_eq!(known(&start()), ["203.0.113.1", "203.0.113.2"]);

        start().refresh(&Policy::default(), failure).await;
        assert!(known(&start()).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn resolver_can_neither_exempt_many_addresses_nor_hold_a_request() {
        let dir = tempfile::tempdir().unwrap();
        let hosts = Arc::new(ResolvedHosts::load(dir.path()));
        let node = policy("node.example");
        hosts.refresh(&node, answer::<1, 200>).await;
        assert_eq!(known(&hosts).len(), ADDRESSES_MAX);

        advance(REFRESH_INTERVAL).await;
        let started = Instant::now();
        hosts.refresh(&node, |_| std::future::pending()).await;
        assert_eq!(started.elapsed(), RESOLVER_WAIT);
    }
}
