//! Persistent address book with the last known addresses of other nodes.
//!
//! The addresses in the charter can become outdated, and a node that moves announces its new address only over its
//! existing links. Saving the announcements lets this node reconnect after a restart. The last good addresses of host
//! names are saved too, so that a restart during a DNS outage does not isolate the node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use vatra_protocol::{MemberCode, NodeKey, codec};
use vatra_replica::Trust;
use vatra_store::{Commit, MetaKey, Reader};
use vatra_transport::ResolvedNames;

/// Minimum interval between writes. Address changes tend to come in bursts, so they are batched.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);

/// A node, its member and the addresses that it last announced.
type Row = (NodeKey, (MemberCode, Vec<SocketAddr>));

/// The last known addresses of each node.
#[derive(Debug)]
pub(crate) struct AddressBook {
    nodes: BTreeMap<NodeKey, (MemberCode, Vec<SocketAddr>)>,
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
        Ok(AddressBook {
            nodes,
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
        Some(commit)
    }
}
