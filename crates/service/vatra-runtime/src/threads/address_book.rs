//! Persistent address book with the last known addresses of other nodes.
//!
//! The addresses in the charter can become outdated, and a node that moves announces its new address only over its
//! existing links. Saving the announcements lets this node reconnect after a restart. The last good addresses of host
//! names are saved too, so that a restart during a DNS outage does not isolate the node.
//!
//! The book also keeps the certificates of other nodes. A node that has never published has no log from which a restart
//! could recover its certificate, but its key is valid, so it must stay listed until somebody revokes it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::{MemberCode, NodeKey, codec};
use vatra_replica::Trust;
use vatra_store::{Commit, MetaKey, Reader};
use vatra_transport::ResolvedNames;

use crate::startup::stored_certificates;

/// Minimum interval between writes. Address changes tend to come in bursts, so they are batched.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);

/// A node, its member and the addresses that it last announced.
type Row = (NodeKey, (MemberCode, Vec<SocketAddr>));

/// The last known addresses of each node.
#[derive(Debug)]
pub(crate) struct AddressBook {
    nodes: BTreeMap<NodeKey, (MemberCode, Vec<SocketAddr>)>,
    /// A subset of the trust store's certificates, and so within its limits.
    certificates: BTreeMap<NodeKey, SignedCertificate>,
    names: ResolvedNames,
    is_dirty: bool,
    last_write: Option<Instant>,
}

impl AddressBook {
    /// Loads the address book from the store.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub(crate) fn load(reader: &Reader) -> anyhow::Result<AddressBook> {
        let rows: Vec<(NodeKey, String, Vec<SocketAddr>)> =
            match reader.meta(MetaKey::ADDRESS_BOOK)? {
                // A row that cannot be decoded must not prevent startup, because the charter also provides addresses.
                Some(bytes) => codec::decode(&bytes, "address book").unwrap_or_default(),
                None => Vec::new(),
            };

        let row = |(node, member, addresses): (NodeKey, String, Vec<SocketAddr>)| -> Option<Row> {
            Some((node, (member.parse().ok()?, addresses)))
        };
        let names = reader
            .meta(MetaKey::RESOLVED_NAMES)?
            .and_then(|bytes| codec::decode(&bytes, "resolved names").ok());
        let nodes = rows.into_iter().filter_map(row).collect();
        let names = names.unwrap_or_default();
        let certificates = stored_certificates(reader)?
            .into_iter()
            .map(|signed| (signed.certificate().key, signed))
            .collect();
        Ok(AddressBook {
            nodes,
            certificates,
            names,
            is_dirty: false,
            last_write: None,
        })
    }

    /// Records the currently announced addresses, and removes nodes that the charter no longer admits.
    pub(crate) fn learn(
        &mut self,
        trust: &Trust,
        announced: impl Iterator<Item = (NodeKey, Vec<SocketAddr>)>,
    ) {
        let charter = trust.charter();
        let before = self.nodes.len();
        self.nodes.retain(|node, (member, _)| {
            charter.current().member(*member).is_some() && !charter.is_revoked(*member, node)
        });
        self.is_dirty |= self.nodes.len() != before;

        for (node, addresses) in announced.filter(|(_, addresses)| !addresses.is_empty()) {
            let Some(member) = trust.member(&node) else {
                continue;
            };
            let entry = (member, addresses);
            if self.nodes.get(&node) != Some(&entry) {
                self.nodes.insert(node, entry);
                self.is_dirty = true;
            }
        }
    }

    /// Records the certificates that nodes other than `own` have presented, and removes those that are no longer
    /// admitted. A new one is written at once.
    ///
    /// A certificate that is known only from `node.toml` is not recorded, so that `vatra peer remove` can withdraw it.
    pub(crate) fn learn_certificates(&mut self, trust: &Trust, own: NodeKey) {
        let before = self.certificates.len();
        self.certificates
            .retain(|node, _| trust.node(node).is_some());
        self.is_dirty |= self.certificates.len() != before;

        for signed in trust.presented_certificates() {
            let node = signed.certificate().key;
            if node != own && self.certificates.get(&node) != Some(signed) {
                self.certificates.insert(node, signed.clone());
                self.is_dirty = true;
                self.expedite();
            }
        }
    }

    /// Returns the last good addresses of host names.
    pub(crate) fn names(&self) -> &ResolvedNames {
        &self.names
    }

    /// Replaces the addresses of host names. A name that is new is written at once.
    pub(crate) fn set_names(&mut self, names: ResolvedNames) {
        if names.keys().any(|name| !self.names.contains_key(name)) {
            self.expedite();
        }
        self.is_dirty |= self.names != names;
        self.names = names;
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&NodeKey, &[SocketAddr])> {
        self.nodes
            .iter()
            .map(|(node, (_, addresses))| (node, addresses.as_slice()))
    }

    /// Makes pending changes due immediately. Called at shutdown.
    pub(crate) fn expedite(&mut self) {
        self.last_write = None;
    }

    /// Marks the changes of a commit that failed as pending again.
    pub(crate) fn retry_later(&mut self) {
        self.is_dirty = true;
    }

    /// Returns a commit with the pending changes if a write is due, and marks them as written.
    pub(crate) fn take_pending_commit(&mut self, now: Instant) -> Option<Commit> {
        let is_due = self
            .last_write
            .is_none_or(|written| now.duration_since(written) >= WRITE_INTERVAL);
        if !self.is_dirty || !is_due {
            return None;
        }

        self.is_dirty = false;
        self.last_write = Some(now);

        let row = |(node, (member, addresses)): (&NodeKey, &(MemberCode, Vec<SocketAddr>))| {
            (*node, member.to_string(), addresses.clone())
        };
        let rows: Vec<(NodeKey, String, Vec<SocketAddr>)> = self.nodes.iter().map(row).collect();
        let mut commit = Commit::default();
        commit
            .meta
            .push((MetaKey::ADDRESS_BOOK, codec::encode(&rows)));
        commit
            .meta
            .push((MetaKey::RESOLVED_NAMES, codec::encode(&self.names)));

        let certificates = Vec::from_iter(self.certificates.values().map(|signed| signed.encode()));
        commit
            .meta
            .push((MetaKey::CERTIFICATES, codec::encode(&certificates)));
        Some(commit)
    }
}
