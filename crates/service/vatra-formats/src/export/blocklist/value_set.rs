//! Sets of values that blocklists must not affect.

use ipnet::IpNet;
use vatra_schema::observable::Observable;

use super::key;

/// Addresses, networks, domain names, URLs and hashes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ValueSet {
    /// Sorted and disjoint.
    networks: Vec<IpNet>,
    /// The sorted keys of the other values.
    keys: Vec<Box<[u8]>>,
}

impl ValueSet {
    /// Parses an entry that an operator has written. Returns `None` unless it is a value of a type that can be blocked.
    #[must_use]
    pub fn parse_entry(text: &str) -> Option<Observable> {
        Observable::detect(text).filter(|value| key::encode(value).is_some())
    }

    /// Returns whether blocking `value` would block an entry or a part of a network. A subdomain of an entry does not.
    pub(super) fn is_affected_by(&self, value: &Observable) -> bool {
        if let Some(network) = value.network() {
            return self.overlapping(network).is_some();
        }
        let Some(key) = key::encode(value) else {
            return false;
        };

        let next = self.keys.partition_point(|entry| **entry < *key);
        self.keys
            .get(next)
            .is_some_and(|entry| key::covers(&key, entry))
    }

    /// Returns whether `value` is an entry, or is inside a network or below a domain that is one.
    pub(super) fn covers(&self, value: &Observable) -> bool {
        if let Some(network) = value.network() {
            return self
                .overlapping(network)
                .is_some_and(|entry| entry.contains(&network));
        }

        !self.keys.is_empty() && with_containers(value).any(|value| self.contains(&value))
    }

    /// Returns whether `value`, which is not an address or network, is an entry.
    pub(super) fn contains(&self, value: &Observable) -> bool {
        let Some(key) = key::encode(value) else {
            return false;
        };
        self.keys
            .binary_search_by(|entry| (**entry).cmp(&key))
            .is_ok()
    }

    /// Returns the domain names.
    pub fn names(&self) -> impl Iterator<Item = String> {
        let keys = self.keys.iter().filter(|key| key[0] == key::DOMAIN);
        keys.map(|key| key::Text(key).to_string())
    }

    fn overlapping(&self, network: IpNet) -> Option<&IpNet> {
        let next = self
            .networks
            .partition_point(|entry| entry.broadcast() < network.network());
        self.networks
            .get(next)
            .filter(|entry| entry.network() <= network.broadcast())
    }
}

impl FromIterator<Observable> for ValueSet {
    fn from_iter<I: IntoIterator<Item = Observable>>(values: I) -> ValueSet {
        let mut set = ValueSet::default();
        for value in values {
            match value.network() {
                Some(network) => set.networks.push(network),
                None => set.keys.extend(key::encode(&value).map(Box::from)),
            }
        }

        set.keys.sort_unstable();
        set.keys.dedup();
        set.networks.sort_unstable();
        set.networks.dedup_by(|later, kept| kept.contains(&*later));
        set
    }
}

/// Iterates over `value` and the ever wider networks or domains that contain it.
pub(super) fn with_containers(value: &Observable) -> impl Iterator<Item = Observable> + use<> {
    std::iter::successors(Some(value.clone()), |value| match value {
        Observable::Domain(name) => Some(Observable::Domain(name.split_once('.')?.1.to_owned())),
        _ => Some(value.network()?.supernet()?.into()),
    })
}
