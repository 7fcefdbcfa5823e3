//! Drills: temporary link cuts that an operator starts and that heal automatically.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use vatra_api_types::{CutNode, CutRequest, CutStatus, CutTarget};
use vatra_protocol::{NodeKey, WallMs};
use vatra_transport::{Mesh, PeerSet};

use crate::clock::wall;
use crate::threads::ingest::SharedTrust;

/// Controller that starts and ends drills. At most one drill is active.
pub struct Drills {
    mesh: Mesh,
    trust: SharedTrust,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    drill: Option<CutStatus>,
    /// The keys that the active drill's request lists.
    requested: Vec<NodeKey>,
    /// Number of drills started so far, which identifies the active one.
    count: u64,
}

impl Drills {
    pub(crate) fn new(mesh: Mesh, trust: SharedTrust) -> Drills {
        Drills {
            mesh,
            trust,
            state: Mutex::default(),
        }
    }

    /// Returns the active drill.
    pub fn active(&self) -> Option<CutStatus> {
        self.lock().drill.clone()
    }

    /// Starts the drill that the token named `by` requested, and returns it. Replaces any active drill.
    pub fn cut(self: &Arc<Self>, mut request: CutRequest, by: &str) -> CutStatus {
        if let CutTarget::Members(members) = &mut request.members {
            members.sort_unstable();
            members.dedup();
        }

        let ms = request.seconds.saturating_mul(1000);
        let since = wall();
        let drill = CutStatus {
            nodes: self.single_nodes(&request),
            members: request.members,
            since,
            until: WallMs(since.0.saturating_add(ms)),
            reason: request.reason,
            by: by.to_owned(),
        };

        let mut state = self.lock();
        state.count += 1;
        let number = state.count;
        state.drill = Some(drill.clone());
        state.requested = request.nodes;
        drop(state);
        self.refresh();

        tracing::warn!(peers = drill.peers(), until = %drill.until, reason = drill.reason, by,
            "drill started; links are cut");

        // The number prevents this timer from ending a later drill that has replaced this one.
        let drills = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            drills.end(Some(number));
        });

        drill
    }

    /// Ends the active drill. Returns `false` if there was none.
    pub fn heal(&self) -> bool {
        self.end(None)
    }

    fn end(&self, number: Option<u64>) -> bool {
        let mut state = self.lock();
        let ends = state.drill.is_some() && number.is_none_or(|number| number == state.count);
        if ends {
            state.drill = None;
            self.mesh.set_cut(None);
            tracing::info!("drill ended; links are healed");
        }

        ends
    }

    /// Applies the active drill to all nodes that are known now. Call this whenever a node becomes known, so that a new
    /// key cannot cross the cut.
    pub(crate) fn refresh(&self) {
        let state = self.lock();
        if let Some(drill) = &state.drill {
            self.mesh
                .set_cut(Some(self.affected(drill, &state.requested)));
        }
    }

    fn affected(&self, drill: &CutStatus, requested: &[NodeKey]) -> PeerSet {
        if drill.members == CutTarget::All {
            return PeerSet::All;
        }

        let trust = self.trust.read().clone();
        let mut nodes: BTreeSet<NodeKey> = requested.iter().copied().collect();
        for certificate in trust.nodes() {
            // A node keeps its name when its key is rotated.
            let is_named = drill.nodes.iter().any(|node| node.name == certificate.node);
            if is_named || drill.members.contains(certificate.member) {
                nodes.insert(certificate.key);
            }
        }

        PeerSet::Nodes(nodes)
    }

    /// Returns the requested nodes whose members are not cut off as a whole, sorted by name.
    fn single_nodes(&self, request: &CutRequest) -> Vec<CutNode> {
        let trust = self.trust.read().clone();
        let mut nodes = Vec::new();
        for &node in &request.nodes {
            let name = match trust.nodes().find(|certificate| certificate.key == node) {
                Some(certificate) if request.members.contains(certificate.member) => continue,
                Some(certificate) => certificate.node.clone(),
                None => node.to_string(),
            };
            nodes.push(CutNode { node, name });
        }

        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        nodes.dedup();
        nodes
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }
}
