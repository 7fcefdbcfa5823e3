//! The node's implementation of the site's `Host` trait: sibling discovery, message transport and storage.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use vatra_config::{is_sibling, ledger_file};
use vatra_projection::origins::Origins;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::Message;
use vatra_protocol::{Lane, NodeKey, WallMs};
use vatra_replica::Trust;
use vatra_site::{Host, QuarantinedOrigin, Row, RowChange, Sibling};
use vatra_store::Reader;
use vatra_transport::Mesh;

use crate::clock::wall;
use crate::threads::driver::DriverInput;
use crate::threads::ingest::SharedTrust;
use crate::threads::links::{Links, encode};
use crate::threads::mailbox::{Mailbox, Urgency, Weight};
use crate::threads::names::name_of;

/// The node resources that the site's Raft group uses.
pub(crate) struct SiteHost {
    pub(crate) me: NodeCertificate,
    /// The node directory.
    pub(crate) dir: PathBuf,
    pub(crate) mailbox: Arc<Mailbox<DriverInput>>,
    pub(crate) trust: SharedTrust,
    pub(crate) links: Arc<Links>,
    pub(crate) mesh: Mesh,
    pub(crate) reader: Reader,
    pub(crate) origins: Arc<Origins>,
    pub(crate) packer: Mutex<Packer>,
}

/// Returns whether the two keys belong to different, known nodes of one site.
pub(crate) fn are_siblings(trust: &Trust, one: &NodeKey, other: &NodeKey) -> bool {
    match (trust.node(one), trust.node(other)) {
        (Some(one), Some(other)) => is_sibling(one, other),
        _ => false,
    }
}

/// Returns the keys of the relay-only nodes in the site of `me` that are neither revoked nor replaced.
pub fn relays(trust: &Trust, me: &NodeCertificate) -> Vec<NodeKey> {
    trust
        .nodes()
        .filter(|other| other.is_relay && is_sibling(me, other))
        .filter(|relay| !trust.charter().is_revoked(relay.member, &relay.key))
        .filter(|relay| !is_replaced(trust, relay))
        .map(|relay| relay.key)
        .collect()
}

impl SiteHost {
    fn trust(&self) -> Arc<Trust> {
        self.trust.read().clone()
    }
}

/// Returns whether a newer certificate exists for the same node name.
fn is_replaced(trust: &Trust, node: &NodeCertificate) -> bool {
    trust.nodes().any(|other| {
        (other.member, &other.site, &other.node) == (node.member, &node.site, &node.node)
            && other.serial > node.serial
    })
}

impl Host for SiteHost {
    fn siblings(&self) -> Vec<Sibling> {
        if self.me.is_relay {
            return Vec::new();
        }

        let trust = self.trust();
        let mut newest: BTreeMap<&str, &NodeCertificate> = BTreeMap::new();
        let others = trust
            .nodes()
            .filter(|other| is_sibling(&self.me, other) && other.node != self.me.node);
        for other in others.filter(|other| !trust.charter().is_revoked(other.member, &other.key)) {
            let known = newest.entry(&other.node).or_insert(other);
            if other.serial > known.serial {
                *known = other;
            }
        }

        let sibling = |other: &NodeCertificate| Sibling {
            key: other.key,
            is_linked: self.links.is_linked(&other.key),
        };
        newest
            .into_values()
            .filter(|other| !other.is_relay)
            .map(sibling)
            .collect()
    }

    fn linked_relays(&self) -> Vec<NodeKey> {
        if self.me.is_relay {
            return Vec::new();
        }

        self.trust()
            .nodes()
            .filter(|other| other.is_relay && is_sibling(&self.me, other))
            .map(|relay| relay.key)
            .filter(|relay| self.links.is_linked(relay))
            .collect()
    }

    fn may_have_more_siblings(&self) -> bool {
        if self.me.is_relay {
            return false;
        }

        let trust = self.trust();
        let Some(member) = trust.charter().current().member(self.me.member) else {
            return false;
        };

        // Behind NAT, this node cannot tell whether a public address leads to itself or to a sibling.
        let listen = self.mesh.local_address();
        let own = self.mesh.interface_addresses();
        let is_own = |address: SocketAddr| {
            let is_loopback = address.ip().is_loopback() && address.port() == listen.port();
            address == listen
                || own.contains(&address)
                || (is_loopback && listen.ip().is_unspecified())
        };
        member
            .addresses
            .iter()
            .any(|address| address.parse().map_or(true, |address| !is_own(address)))
    }

    fn display_name(&self, node: &NodeKey) -> String {
        name_of(&self.trust(), node)
    }

    fn is_revoked(&self, node: &NodeKey) -> bool {
        let trust = self.trust();
        trust.charter().is_revoked(self.me.member, node)
            || trust
                .node(node)
                .is_some_and(|node| is_replaced(&trust, node))
    }

    fn is_later_key(&self, node: NodeKey, earlier: NodeKey) -> bool {
        let origin = QuarantinedOrigin::Node(earlier);
        let later_keys = self.origins.later_keys(origin, Some(&self.trust()));
        later_keys.contains(&node)
    }

    fn send(&self, node: NodeKey, bytes: Vec<u8>) -> bool {
        let frame = encode(&mut self.packer.lock(), &Message::Site { bytes });
        self.mesh.send(node, Lane::Control, frame).is_ok()
    }

    fn rows(&self) -> Result<Vec<Row>, String> {
        let page = self.reader.site_rows().map_err(|error| error.to_string())?;
        // Return a corrupt row with an empty value. The site then treats its Raft state as unreadable, until the
        // store has been rebuilt.
        let corrupt = page
            .corrupt
            .into_iter()
            .map(|corruption| (corruption.key, Vec::new()));
        Ok(page.rows.into_iter().chain(corrupt).collect())
    }

    fn write(&self, rows: Vec<RowChange>, done: oneshot::Sender<Result<(), String>>) {
        let item = DriverInput::WriteSiteRows { rows, done };
        if let Err(DriverInput::WriteSiteRows { done, .. }) =
            self.mailbox.try_post(Urgency::Control, Weight::SMALL, item)
        {
            // The receiver may already have been dropped.
            let _ = done.send(Err("the node is overloaded or stopping".to_owned()));
        }
    }

    fn save_ledger(&self, bytes: &[u8]) -> Result<(), String> {
        ledger_file::save(&self.dir, bytes).map_err(|error| error.to_string())
    }

    fn now(&self) -> WallMs {
        wall()
    }
}
