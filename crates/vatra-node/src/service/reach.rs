//! Reach (delivery state) of a record: which members and nodes have received it, and which cannot read it.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{
    Delivery, MemberReach, NodeReach, NodeStatus, Reach, Reachability, ServiceError,
    ServiceErrorKind,
};
use vatra_model::{KeyId, LogId, NodeKey, RecordId, Seq};
use vatra_projection::views::SourceEntry;
use vatra_replica::Reach as LogReach;

use super::{NodeService, shutdown_error};

impl NodeService {
    /// Returns which members have all of a record's entries that this node has, excluding responses.
    pub(super) async fn reach_of(&self, record: RecordId) -> Result<Reach, ServiceError> {
        let (entries, keys) = self.entries_of(record).await?;
        if entries.is_empty() {
            return Err(ServiceError::new(
                ServiceErrorKind::NotFound,
                format!("record {record} was not found on this node"),
            ));
        }
        self.reach_of_entries(record, entries, keys).await
    }

    /// Returns which members have all of `entries`, and which of them can unwrap all of `keys`.
    pub(super) async fn reach_of_entries(
        &self,
        record: RecordId,
        entries: BTreeSet<(LogId, Seq)>,
        keys: BTreeSet<KeyId>,
    ) -> Result<Reach, ServiceError> {
        let origins = &self.inner.shared.views.origins;
        let key = keys.iter().find_map(|id| origins.keys.get(*id));
        let without_key = origins.members_without_key(keys, self.trust().charter());
        let response = self.inner.shared.query(move |core, _| {
            // Start with the last entry of each log. A node that has it beyond a gap may lack an earlier one.
            let mut logs: BTreeMap<LogId, (Seq, LogReach)> = BTreeMap::new();
            for (log, seq) in entries.into_iter().rev() {
                let (_, all) = logs
                    .entry(log)
                    .or_insert_with(|| (seq, core.replica().reach(&log, seq)));
                if all
                    .holders
                    .iter()
                    .any(|node| all.heights.get(node).is_none_or(|height| *height <= seq.0))
                {
                    all.holders = &all.holders & &core.replica().reach(&log, seq).holders;
                }
            }
            Vec::from_iter(logs.into_values())
        });
        let logs = response
            .ok_or_else(shutdown_error)?
            .await
            .map_err(|_| shutdown_error())?;
        let (replica, _) = self.replica_status().await?;
        let trust = self.trust();
        let mut nodes = self.node_statuses(&replica, &trust);
        nodes.sort_by_key(|(_, node)| node.node);
        let members = trust.charter().current().members.iter().map(|member| {
            let of_member = nodes.iter().filter(|(code, _)| *code == member.code);
            let delivery: Vec<NodeReach> =
                of_member.map(|(_, node)| delivery(node, &logs)).collect();
            let holders = delivery.iter().filter(|node| node.state == Delivery::Holds);
            let nodes: Vec<NodeKey> = holders.map(|node| node.node).collect();
            MemberReach {
                member: member.code,
                reads: key
                    .as_ref()
                    .is_none_or(|key| key.readers().audience().contains(member.code))
                    && !without_key.contains(&member.code),
                holds: !nodes.is_empty(),
                nodes,
                heard_at: self.last_seen(&replica, member.code),
                delivery,
            }
        });
        let mut members: Vec<MemberReach> = members.collect();
        members.sort_by_key(|member| !member.reads);
        Ok(Reach {
            id: record,
            members,
        })
    }

    /// Returns the entries that a node needs to show a record and its parts, and the keys that they are sealed with.
    async fn entries_of(
        &self,
        record: RecordId,
    ) -> Result<(BTreeSet<(LogId, Seq)>, BTreeSet<KeyId>), ServiceError> {
        self.read(move |inner| {
            let snapshot = inner.shared.views.reader.snapshot()?;
            if !inner.shared.views.is_visible(&snapshot, record)? {
                return Ok(Default::default());
            }
            let whole = inner.shared.views.with_parts(&snapshot, record)?;
            let (mut entries, mut keys) = (BTreeSet::new(), BTreeSet::new());
            for record in whole.records() {
                for SourceEntry { log, seq, key, .. } in
                    inner.shared.views.source_entries(&snapshot, record)?
                {
                    entries.insert((log, seq));
                    keys.extend(key);
                }
            }
            let announced = keys
                .iter()
                .filter_map(|id| inner.shared.views.origins.keys.get(*id));
            entries.extend(announced.map(|key| (key.log(), key.reference().announced)));
            Ok((entries, keys))
        })
        .await
    }
}

/// Computes a record's delivery state for one node. `logs` has one element per log of the record, with the sequence
/// number of the record's last entry in it.
fn delivery(node: &NodeStatus, logs: &[(Seq, LogReach)]) -> NodeReach {
    let has_entries = |reach: &LogReach| reach.holders.contains(&node.node);
    let missing_count = |(seq, reach): &(Seq, LogReach)| {
        let height = reach.heights.get(&node.node).copied().unwrap_or(0);
        if has_entries(reach) {
            0
        } else {
            (seq.0 + 1).saturating_sub(height).max(1)
        }
    };
    let was_seen = node.heard_at.is_some()
        || logs
            .iter()
            .any(|(_, reach)| reach.heights.contains_key(&node.node));
    let state = match node.reachability {
        _ if logs.iter().all(|(_, reach)| has_entries(reach)) => Delivery::Holds,
        Reachability::Unreachable => Delivery::Unknown,
        _ => Delivery::Behind,
    };
    NodeReach {
        node: node.node,
        name: node.name.clone(),
        state,
        missing: was_seen.then(|| logs.iter().map(missing_count).sum()),
        reachability: node.reachability,
        since: node.since,
        heard_at: node.heard_at,
    }
}

#[cfg(test)]
mod tests {
    use vatra_model::WallMs;

    use super::*;

    const NODE: NodeKey = NodeKey([1; 32]);

    fn node(reachability: Reachability, last_seen: Option<u64>) -> NodeStatus {
        NodeStatus {
            node: NODE,
            name: "lt-1".to_owned(),
            certificate: None,
            reachability,
            since: None,
            reason: None,
            heard_at: last_seen.map(WallMs),
            writable: None,
            clock_ahead_ms: None,
        }
    }

    /// Returns a log in which the record's last entry is `seq` and the node's reported height is `height`.
    fn log(seq: u64, height: Option<u64>) -> (Seq, LogReach) {
        let holders: BTreeSet<NodeKey> = height
            .filter(|height| *height > seq)
            .map(|_| NODE)
            .into_iter()
            .collect();
        let heights = height.map(|height| (NODE, height)).into_iter().collect();
        (
            Seq(seq),
            LogReach {
                holders,
                others: BTreeSet::new(),
                heights,
            },
        )
    }

    #[test]
    fn record_is_delivered_when_every_log_height_covers_it() {
        let state = |node: NodeStatus, logs: &[(Seq, LogReach)]| {
            let reach = delivery(&node, logs);
            (reach.state, reach.missing)
        };
        let linked = || node(Reachability::Linked, Some(5));
        assert_eq!(
            state(linked(), &[log(3, Some(4)), log(0, Some(9))]),
            (Delivery::Holds, Some(0))
        );
        assert_eq!(
            state(linked(), &[log(3, Some(4)), log(7, Some(5))]),
            (Delivery::Behind, Some(3))
        );
        assert_eq!(
            state(linked(), &[log(3, None)]),
            (Delivery::Behind, Some(4)),
            "the node has not reported this log"
        );
        let gone = || node(Reachability::Unreachable, Some(5));
        assert_eq!(
            state(gone(), &[log(3, Some(4))]),
            (Delivery::Holds, Some(0)),
            "an unreachable node keeps the entries that it had"
        );
        assert_eq!(
            state(gone(), &[log(3, Some(2))]),
            (Delivery::Unknown, Some(2)),
            "the count reflects the node's last report"
        );
        assert_eq!(
            state(node(Reachability::Unreachable, None), &[log(3, None)]),
            (Delivery::Unknown, None)
        );
    }
}
