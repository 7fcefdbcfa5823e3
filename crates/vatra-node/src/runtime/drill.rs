//! Drills: temporary link cuts that an operator starts and that heal automatically.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use vatra_model::{MemberCode, NodeKey, WallMs};
use vatra_transport::{Mesh, PeerSet};

use crate::runtime::clock::wall;
use crate::runtime::ingest::SharedTrust;

/// An active drill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Drill {
    /// The members that are cut off. An empty set means all members.
    pub(crate) members: BTreeSet<MemberCode>,
    /// Start time.
    pub(crate) since: WallMs,
    /// Name of the token that started the drill.
    pub(crate) by: String,
    /// Time at which the drill ends automatically.
    pub(crate) until: WallMs,
    /// The reason that the operator gave.
    pub(crate) reason: String,
    number: u64,
}

/// Controller that starts and ends drills. At most one drill is active.
pub(crate) struct Drills {
    mesh: Mesh,
    trust: SharedTrust,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    drill: Option<Drill>,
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
    pub(crate) fn active(&self) -> Option<Drill> {
        self.lock().drill.clone()
    }

    /// Cuts the links to `members`, or to all members if the set is empty, for `seconds`. Replaces any active drill.
    pub(crate) fn cut(
        self: &Arc<Self>,
        members: BTreeSet<MemberCode>,
        seconds: u64,
        reason: String,
        by: String,
    ) {
        let ms = seconds.saturating_mul(1000);
        let since = wall();
        let mut state = self.lock();
        state.count += 1;

        let until = WallMs(since.0.saturating_add(ms));
        let drill = Drill {
            members,
            since,
            by,
            until,
            reason,
            number: state.count,
        };
        state.drill = Some(drill.clone());
        self.mesh.set_cut(Some(self.affected(&drill.members)));
        drop(state);

        let members = if drill.members.is_empty() {
            "all".to_owned()
        } else {
            let codes: Vec<String> = drill.members.iter().map(ToString::to_string).collect();
            codes.join(",")
        };
        tracing::warn!(members, until = %drill.until, reason = drill.reason, by = drill.by,
            "drill started; links are cut");

        // The number prevents this timer from ending a later drill that has replaced this one.
        let number = drill.number;
        let drills = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            drills.end(Some(number));
        });
    }

    /// Ends the active drill. Returns `false` if there was none.
    pub(crate) fn heal(&self) -> bool {
        self.end(None)
    }

    fn end(&self, number: Option<u64>) -> bool {
        let mut state = self.lock();
        let ends = state
            .drill
            .as_ref()
            .is_some_and(|drill| number.is_none_or(|number| drill.number == number));
        if ends {
            state.drill = None;
            self.mesh.set_cut(None);
            tracing::info!("drill ended; links are healed");
        }

        ends
    }

    /// Returns the nodes to cut off. Nodes that become known later are only affected if the drill covers all members.
    fn affected(&self, members: &BTreeSet<MemberCode>) -> PeerSet {
        if members.is_empty() {
            return PeerSet::All;
        }

        let trust = self.trust.read().clone();
        let nodes: BTreeSet<NodeKey> = trust
            .nodes()
            .filter(|certificate| members.contains(&certificate.member))
            .map(|certificate| certificate.key)
            .collect();
        PeerSet::Nodes(nodes)
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }
}
