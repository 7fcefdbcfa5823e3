//! The frontiers (version vectors) that other nodes have reported, and the topology of the mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use vatra_api_types::{MeshLink, MeshNode, MeshStatus, Reachability, ServiceError};
use vatra_config::layout::DESK_FILE;
use vatra_config::state_file::StateFile;
use vatra_projection::listing::ListRow;
use vatra_projection::origins::Origins;
use vatra_projection::views::{ListItem, RecordEntry};
use vatra_protocol::{Audience, LogId, MemberCode, NodeKey, Position, Seq, SeqRange, WallMs};
use vatra_replica::{Cost, Replica, Trust};

use super::memory::SavedState;
use super::{Join, MeshView};

/// Interval at which the reports of other nodes are saved. After a crash, the desk asks about what they have reported since.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// Interval at which the node looks for a new epoch, which it saves at once.
const EPOCH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for which a shutdown waits for the last save.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of contiguous entries that a node has of each log.
pub(crate) type Heights = BTreeMap<LogId, u64>;

/// The entries that another node has reported.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holdings {
    pub(super) heights: Heights,
    pub(super) beyond_gaps: Vec<(LogId, SeqRange)>,
}

impl Holdings {
    /// Returns whether the node has reported nothing.
    pub(super) fn is_empty(&self) -> bool {
        self.heights.is_empty() && self.beyond_gaps.is_empty()
    }

    /// Returns whether this report certainly has every entry of `other`.
    pub(super) fn includes(&self, other: &Holdings) -> bool {
        let reaches = |log, height| self.heights.get(log).is_some_and(|own| *own >= height);

        let mut heights = other.heights.iter();
        let mut ranges = other.beyond_gaps.iter();
        heights.all(|(log, height)| reaches(log, *height))
            && ranges.all(|(log, range)| reaches(log, range.to))
    }

    fn contains(&self, log: LogId, seq: Seq) -> bool {
        let is_contiguous = self.heights.get(&log).is_some_and(|height| *height > seq.0);
        let is_within =
            |(of, range): &(LogId, SeqRange)| *of == log && (range.from..range.to).contains(&seq.0);
        is_contiguous || self.beyond_gaps.iter().any(is_within)
    }
}

/// This node's knowledge of every node's frontier and of the links between nodes.
#[derive(Default)]
struct KnownFrontiers {
    own: Heights,
    holdings: BTreeMap<NodeKey, Holdings>,
    links: Vec<(NodeKey, NodeKey, u32, Cost)>,
}

impl KnownFrontiers {
    fn of(replica: &Replica) -> KnownFrontiers {
        let nodes = replica.trust().nodes().map(|node| node.key);
        let holdings = |node: NodeKey| Holdings {
            heights: replica.heights_of(&node),
            beyond_gaps: replica.ranges_of(&node),
        };

        KnownFrontiers {
            own: replica
                .frontier()
                .0
                .iter()
                .map(|(log, head)| (*log, head.height))
                .collect(),
            holdings: nodes.map(|node| (node, holdings(node))).collect(),
            links: replica.mesh_links(),
        }
    }

    /// Returns the number of this node's entries that a node with the heights `theirs` is missing.
    fn missing_from(&self, theirs: &Heights) -> u64 {
        let missing = self
            .own
            .iter()
            .map(|(log, ours)| ours.saturating_sub(theirs.get(log).copied().unwrap_or(0)));
        missing.sum()
    }
}

/// The frontiers of each member's nodes.
pub(crate) struct MemberFrontiers {
    members: Vec<(MemberCode, Vec<Holdings>)>,
    /// The members that are known to have only relays, which cannot open a sealed entry.
    without_reader: BTreeSet<MemberCode>,
    own: MemberCode,
    /// Whether every other member has a node with all the entries that this node has.
    are_complete: bool,
    /// A position up to which `are_complete` applies.
    as_of: Position,
    joins: BTreeMap<MemberCode, Join>,
    /// See [`MeshView::revision`].
    pub(crate) revision: u64,
    pub(crate) trust: Arc<Trust>,
    origins: Arc<Origins>,
}

impl MeshView {
    pub(crate) async fn member_frontiers(&self) -> Result<MemberFrontiers, ServiceError> {
        let as_of = self.context.last_position();
        let known = self.context.query_replica(KnownFrontiers::of).await?;
        Ok(self.by_member(known, as_of))
    }

    /// Returns frontiers by which no other member is known to have any entry.
    pub(crate) fn unknown_frontiers(&self) -> MemberFrontiers {
        self.by_member(KnownFrontiers::default(), Position(0))
    }

    /// Returns a number that increases whenever conclusions from earlier [`MemberFrontiers`] may be wrong.
    pub(crate) fn revision(&self) -> u64 {
        self.memory.lock().revision
    }

    /// Saves the reports of other nodes regularly, and a join, an isolation or a maintenance window at once. Never returns.
    pub(crate) async fn keep_saved(self) {
        let mut saved = self.memory.lock().state.clone();
        let mut saved_epoch = self.memory.lock().epoch();
        let mut due_at = Instant::now() + SAVE_INTERVAL;
        let mut has_failed = false;

        loop {
            let epoch = Some(self.context.trust().charter().current().epoch);
            let has_isolation_changed = self.follow_isolation().await;
            let has_news = self.remember_windows() || has_isolation_changed || epoch != saved_epoch;
            if has_news || Instant::now() >= due_at {
                let result = self.save_if_changed(&mut saved).await;
                if let Err(error) = &result
                    && !has_failed
                {
                    tracing::warn!(%error, "failed to save what other members have reported; retrying");
                }

                has_failed = result.is_err();
                saved_epoch = epoch;
                due_at = Instant::now() + SAVE_INTERVAL;
            }
            sleep(EPOCH_CHECK_INTERVAL).await;
        }
    }

    /// Copies the maintenance windows to the state that is saved, and returns whether they have changed.
    fn remember_windows(&self) -> bool {
        let windows = self.context.windows().to_save();
        let state = &mut self.memory.lock().state;
        let has_changed = state.windows != windows;
        state.windows = windows;
        has_changed
    }

    /// Returns the start of the current isolation, if that is known. It survives a restart.
    pub(crate) fn remembered_isolation(&self) -> Option<WallMs> {
        self.memory.lock().state.isolated_since
    }

    /// Records the start or the end of an isolation, and returns whether there was one.
    async fn follow_isolation(&self) -> bool {
        let since = match (
            self.remembered_isolation(),
            self.context.health().isolated_since(),
        ) {
            (None, Some(since)) => Some(since),
            // After a start, the finding is absent until the links have had their time.
            (Some(_), None) if self.reaches_another_member().await => None,
            _ => return false,
        };

        self.memory.lock().state.isolated_since = since;
        true
    }

    async fn reaches_another_member(&self) -> bool {
        let Ok((replica, _)) = self.context.replica_status().await else {
            return false;
        };

        let mut members = self.members(&replica).into_iter();
        members.any(|it| {
            it.member != self.context.member && it.reachability != Reachability::Unreachable
        })
    }

    /// Saves the reports of other nodes once more. If that fails, the desk only asks for more calls after the next start.
    pub(crate) async fn save_at_shutdown(&self) {
        self.remember_windows();
        let mut nothing = SavedState::default();
        let _ = timeout(SAVE_TIMEOUT, self.save_if_changed(&mut nothing)).await;
    }

    /// Writes the file unless it would have the content `saved`, which this updates.
    async fn save_if_changed(&self, saved: &mut SavedState) -> anyhow::Result<()> {
        let known = self.context.query_replica(KnownFrontiers::of).await?;
        let trust = self.context.trust();
        let state = {
            let mut memory = self.memory.lock();
            memory.follow(trust.charter(), |it| self.context.heights_at_epoch(it));
            memory.remember(known.holdings);
            memory.state.clone()
        };
        if state == *saved {
            return Ok(());
        }

        let path = self.context.config().dir.join(DESK_FILE);
        let bytes = serde_json::to_vec(&state)?;
        tokio::task::spawn_blocking(move || SavedState::replace(&path, &bytes)).await??;
        *saved = state;
        Ok(())
    }

    fn by_member(&self, mut known: KnownFrontiers, as_of: Position) -> MemberFrontiers {
        // The charter is read under the lock, so that the revision belongs to its epoch.
        let mut memory = self.memory.lock();
        let trust = self.context.trust();
        let own = self.context.member;
        memory.follow(trust.charter(), |it| self.context.heights_at_epoch(it));
        memory.complete(&mut known.holdings);

        let mut members = Vec::new();
        let mut without_reader = BTreeSet::new();
        let mut are_complete = true;
        for member in &trust.charter().current().members {
            // What only a relay has, the people at the member's reading nodes cannot see.
            let certificates = || trust.nodes().filter(|node| node.member == member.code);
            let has_reader = certificates().any(|node| !node.is_relay);
            if !has_reader {
                without_reader.insert(member.code);
            }

            let nodes: Vec<Holdings> = certificates()
                .filter(|node| !(node.is_relay && has_reader))
                .filter_map(|node| known.holdings.remove(&node.key))
                .collect();

            are_complete &= member.code == own
                || nodes
                    .iter()
                    .any(|node| known.missing_from(&node.heights) == 0);
            members.push((member.code, nodes));
        }

        MemberFrontiers {
            members,
            without_reader,
            own,
            are_complete,
            as_of,
            joins: memory.joins(),
            revision: memory.revision,
            trust,
            origins: self.context.origins().clone(),
        }
    }

    /// Returns the topology of the mesh and the number of entries that each node is missing.
    pub(crate) async fn topology(&self) -> Result<MeshStatus, ServiceError> {
        let known = self.context.query_replica(KnownFrontiers::of).await?;
        let (replica, _) = self.context.replica_status().await?;

        let mut nodes = Vec::new();
        for certificate in self.context.trust().nodes() {
            let key = certificate.key;
            let last_seen = replica
                .nodes
                .iter()
                .find(|node| node.node == key)
                .and_then(|node| node.last_seen);
            let missing_entries = match known.holdings.get(&key).map(|node| &node.heights) {
                _ if key == replica.node => Some(0),
                Some(theirs) if !theirs.is_empty() => Some(known.missing_from(theirs)),
                _ => None,
            };

            nodes.push(MeshNode {
                key,
                name: certificate.node.clone(),
                member: certificate.member,
                site: certificate.site.clone(),
                own: key == replica.node,
                last_seen_at: last_seen.map(|at| self.context.clock.wall_of(at)),
                missing_entries,
            });
        }
        nodes.sort_by_key(|node| node.key);

        let mut links = Vec::new();
        for (from, to, rtt_ms, cost) in known.links {
            let cost = match cost {
                Cost::Lan => "lan",
                Cost::Wan => "wan",
                Cost::Metered => "metered",
            };
            links.push(MeshLink {
                from,
                to,
                rtt_ms,
                cost: cost.into(),
            });
        }

        Ok(MeshStatus { nodes, links })
    }
}

impl MemberFrontiers {
    /// Returns `false` if every member is known to have the alert of `row`.
    pub(crate) fn may_be_missing(&self, row: &ListRow) -> bool {
        !self.are_complete || row.summary.is_sealed || row.latest > self.as_of
    }

    /// Returns the members that can read a record with `audience`.
    pub(crate) fn readers<'a>(
        &'a self,
        audience: Option<&'a Audience>,
    ) -> impl Iterator<Item = MemberCode> + 'a {
        let members = self.members.iter().map(|(member, _)| *member);
        members.filter(move |member| audience.is_none_or(|audience| audience.contains(*member)))
    }

    /// Returns the other members that can read a record with `audience`.
    pub(crate) fn other_readers<'a>(
        &'a self,
        audience: Option<&'a Audience>,
    ) -> impl Iterator<Item = MemberCode> + 'a {
        self.readers(audience).filter(|member| *member != self.own)
    }

    /// Returns what precedes `member`, if this node has seen it join.
    pub(crate) fn join_of(&self, member: MemberCode) -> Option<&Join> {
        self.joins.get(&member)
    }

    /// Returns whether the current version of `alert` is known to be from before the admission of `member`.
    pub(crate) fn predates(&self, alert: &ListItem, member: MemberCode) -> bool {
        let Some(join) = self.join_of(member) else {
            return false;
        };

        let is_earlier = |entry: &RecordEntry| {
            let height = join.before_admission.get(&entry.log);
            height.is_some_and(|it| *it > entry.seq.0)
        };
        !alert.record_entries.is_empty() && alert.record_entries.iter().all(is_earlier)
    }

    /// Returns whether a node of `member` has reported that it has `entry`.
    pub(crate) fn has_entry(&self, member: MemberCode, entry: &RecordEntry) -> bool {
        self.nodes_of(member)
            .iter()
            .any(|node| self.covers(member, node, entry))
    }

    /// Returns the members that may store the entries of an alert, but cannot decrypt them.
    pub(crate) fn without_key(&self, alert: &ListItem) -> Vec<MemberCode> {
        let keys = alert.record_entries.iter().filter_map(|entry| entry.key);
        self.origins
            .members_without_key(keys, self.trust.charter())
            .into_iter()
            .collect()
    }

    /// Returns the members of an alert's audience that are not known to have its current version.
    pub(crate) fn lacking(&self, alert: &ListItem) -> Vec<MemberCode> {
        let without_key = self.without_key(alert);

        let readers = self.readers(alert.audience.as_ref());
        readers
            .filter(|member| without_key.contains(member) || !self.has_version(*member, alert))
            .collect()
    }

    fn has_version(&self, member: MemberCode, alert: &ListItem) -> bool {
        let response = alert.responses.get(&member);
        let has_answered =
            response.is_some_and(|response| response.version.as_ref() == Some(&alert.version));
        if member == self.own || has_answered {
            return true;
        }
        if alert.record_entries.is_empty() {
            return false;
        }

        // A member always has its own entries, even if it has not reported so or has no nodes left.
        let of_others = || {
            alert
                .record_entries
                .iter()
                .filter(|entry| entry.member != member)
        };
        of_others().next().is_none()
            || self
                .nodes_of(member)
                .iter()
                .any(|node| of_others().all(|entry| self.covers(member, node, entry)))
    }

    fn nodes_of(&self, member: MemberCode) -> &[Holdings] {
        match self.members.iter().find(|(code, _)| *code == member) {
            Some((_, nodes)) => nodes,
            None => &[],
        }
    }

    fn covers(&self, member: MemberCode, node: &Holdings, entry: &RecordEntry) -> bool {
        if entry.key.is_some() && self.without_reader.contains(&member) {
            return false;
        }

        // A node that has a sealed entry beyond a gap may lack the announcement of its key.
        let key = entry.key.and_then(|id| self.origins.keys.get(id));
        node.contains(entry.log, entry.seq)
            && key.is_none_or(|key| node.contains(key.log(), key.reference().announced))
    }
}
