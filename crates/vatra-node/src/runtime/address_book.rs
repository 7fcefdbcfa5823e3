//! Where other nodes were last, kept over a restart: after a long time the addresses in the charter may be old, and
//! whoever moved tells only those that it is linked with.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use vatra_model::{MemberCode, NodeKey, codec};
use vatra_replica::Trust;
use vatra_store::{Commit, MetaKey, Reader};

/// The row that keeps them.
pub(crate) const WHEREABOUTS: MetaKey = MetaKey::new("whereabouts");
/// Changes are written together, at most once in this time: most moves are followed by others.
const WRITE_EVERY: Duration = Duration::from_secs(60);

/// A node with its member and the addresses that it told last.
type Row = (NodeKey, (MemberCode, Vec<SocketAddr>));

/// Where each node was last.
#[derive(Debug)]
pub(crate) struct Whereabouts {
    nodes: BTreeMap<NodeKey, (MemberCode, Vec<SocketAddr>)>,
    is_unwritten: bool,
    written: Option<Instant>,
}

impl Whereabouts {
    /// # Errors
    /// The store cannot be read.
    pub(crate) fn load(reader: &Reader) -> anyhow::Result<Whereabouts> {
        let rows: Vec<(NodeKey, String, Vec<SocketAddr>)> = match reader.meta(WHEREABOUTS)? {
            // A damaged row is no reason not to start: the charter has addresses too.
            Some(bytes) => codec::decode(&bytes, "the addresses of other nodes").unwrap_or_default(),
            None => Vec::new(),
        };
        let row = |(node, member, addresses): (NodeKey, String, Vec<SocketAddr>)| -> Option<Row> {
            Some((node, (member.parse().ok()?, addresses)))
        };
        Ok(Whereabouts { nodes: rows.into_iter().filter_map(row).collect(), is_unwritten: false, written: None })
    }

    /// Takes in what nodes tell now, and forgets those that the charter does not admit any more.
    pub(crate) fn learn<'a>(&mut self, trust: &Trust, told: impl Iterator<Item = (&'a NodeKey, &'a [SocketAddr])>) {
        let charter = trust.charter();
        let before = self.nodes.len();
        self.nodes.retain(|node, (member, _)| {
            charter.current().member(*member).is_some() && !charter.is_revoked(*member, node)
        });
        self.is_unwritten |= self.nodes.len() != before;
        for (node, addresses) in told.filter(|(_, addresses)| !addresses.is_empty()) {
            let Some(member) = trust.member(node) else { continue };
            let now = (member, addresses.to_vec());
            if self.nodes.get(node) != Some(&now) {
                self.nodes.insert(*node, now);
                self.is_unwritten = true;
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&NodeKey, &[SocketAddr])> {
        self.nodes.iter().map(|(node, (_, addresses))| (node, addresses.as_slice()))
    }

    /// What is not written yet is to be written now: the node stops.
    pub(crate) fn hurry(&mut self) {
        self.written = None;
    }

    /// What is to be written now, if anything is.
    pub(crate) fn unwritten(&mut self, now: Instant) -> Option<Commit> {
        let is_due = self.written.is_none_or(|written| now.duration_since(written) >= WRITE_EVERY);
        if !self.is_unwritten || !is_due {
            return None;
        }
        (self.is_unwritten, self.written) = (false, Some(now));
        let row = |(node, (member, addresses)): (&NodeKey, &(MemberCode, Vec<SocketAddr>))| {
            (*node, member.to_string(), addresses.clone())
        };
        let rows: Vec<(NodeKey, String, Vec<SocketAddr>)> = self.nodes.iter().map(row).collect();
        let mut commit = Commit::default();
        commit.meta.push((WHEREABOUTS, codec::encode(&rows)));
        Some(commit)
    }
}
