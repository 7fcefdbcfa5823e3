//! Values that a site never blocks, whatever other members publish.

use std::collections::BTreeSet;

use ipnet::IpNet;
use thiserror::Error;
use vatra_model::observable::Observable;

use crate::import::text::excerpt;

/// Addresses, networks, domain names with their subdomains, URLs and hashes that blocklists must not affect.
///
/// A network or domain also protects the URLs on it. A URL protects only itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowlist {
    /// Sorted and disjoint.
    networks: Vec<IpNet>,
    domains: BTreeSet<String>,
    /// Parent domains of `domains`, because blocking one of them would block its subdomains.
    parents: BTreeSet<String>,
    exact: BTreeSet<Observable>,
}

/// Error for an invalid entry of an [`Allowlist`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("\"{}\" is not an address, network, domain name, URL or hash; correct or remove it", excerpt(.0))]
pub struct AllowlistError(pub String);

/// Iterates over a domain name and its parents.
fn lineage(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1))
}

impl Allowlist {
    /// Parses the entries of an allowlist.
    ///
    /// # Errors
    /// Returns an error for the first entry that is invalid or is an e-mail address.
    pub fn parse<'a>(
        entries: impl IntoIterator<Item = &'a str>,
    ) -> Result<Allowlist, AllowlistError> {
        let mut list = Allowlist::default();
        for entry in entries {
            match Observable::detect(entry) {
                Some(value @ (Observable::Address(_) | Observable::Network(_))) => {
                    list.networks.extend(value.network())
                }
                Some(Observable::Domain(name)) => {
                    list.parents
                        .extend(lineage(&name).skip(1).map(str::to_owned));
                    list.domains.insert(name);
                }
                Some(value @ (Observable::Url(_) | Observable::Hash(..))) => {
                    list.exact.insert(value);
                }
                _ => return Err(AllowlistError(entry.to_owned())),
            }
        }

        list.networks.sort_unstable();
        list.networks.dedup_by(|later, kept| kept.contains(&*later));
        Ok(list)
    }

    /// Returns whether blocking `value` would affect an entry.
    pub(super) fn protects(&self, value: &Observable) -> bool {
        match value {
            Observable::Domain(name) => self.parents.contains(name) || self.has_host(value),
            Observable::Url(_) if self.networks.is_empty() && self.domains.is_empty() => {
                self.exact.contains(value)
            }
            Observable::Url(_) => {
                self.exact.contains(value) || value.host().is_some_and(|host| self.has_host(&host))
            }
            _ => self.exact.contains(value) || self.has_host(value),
        }
    }

    /// Returns whether `value` is within a listed domain or overlaps a listed network.
    fn has_host(&self, value: &Observable) -> bool {
        if let Observable::Domain(name) = value {
            return lineage(name).any(|name| self.domains.contains(name));
        }
        value.network().is_some_and(|network| {
            let next = self
                .networks
                .partition_point(|listed| listed.broadcast() < network.network());
            self.networks
                .get(next)
                .is_some_and(|listed| listed.network() <= network.broadcast())
        })
    }
}
