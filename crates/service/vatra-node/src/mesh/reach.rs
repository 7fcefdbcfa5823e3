//! Reach (delivery state) of a record: which members and nodes have received it, and which cannot read it.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{
    Delivery, MemberReach, NodeReach, NodeStatus, Reach, Reachability, ServiceError,
};
use vatra_protocol::{KeyId, LogId, NodeKey, RecordId, Seq};
use vatra_replica::{Reach as LogReach, Replica};

use super::MeshView;

impl MeshView {
    /// Returns which members have all of `entries`, and which of them can unwrap all of `keys`.
    pub(crate) async fn reach(
        &self,
        record: RecordId,
        entries: BTreeSet<(LogId, Seq)>,
        keys: BTreeSet<KeyId>,
    ) -> Result<Reach, ServiceError> {
        let origins = self.context.origins();
        let key = keys.iter().find_map(|id| origins.keys.get(*id));
        let without_key = origins.members_without_key(keys, self.context.trust().charter());

        let logs = self
            .context
            .query_replica(move |replica| reach_by_log(replica, entries))
            .await?;
        let (replica, _) = self.context.replica_status().await?;
        let trust = self.context.trust();
        let mut nodes = self.node_statuses(&replica, &trust);
        nodes.sort_by_key(|(_, node)| node.node);

        let mut members = Vec::new();
        for member in &trust.charter().current().members {
            let of_member = nodes.iter().filter(|(code, _)| *code == member.code);
            let delivery: Vec<NodeReach> =
                of_member.map(|(_, node)| delivery(node, &logs)).collect();
            let holders: Vec<NodeKey> = delivery
                .iter()
                .filter(|node| node.state == Delivery::Delivered)
                .map(|node| node.node)
                .collect();
            let is_addressed = key
                .as_ref()
                .is_none_or(|key| key.readers().audience().contains(member.code));

            members.push(MemberReach {
                member: member.code,
                can_read: is_addressed && !without_key.contains(&member.code),
                delivered: !holders.is_empty(),
                nodes: holders,
                last_seen_at: self.last_seen(&replica, member.code),
                delivery,
            });
        }

        members.sort_by_key(|member| !member.can_read);
        Ok(Reach {
            id: record,
            members,
        })
    }
}

/// Returns, for each log of `entries`, the last of them and the nodes that have them all.
fn reach_by_log(replica: &Replica, entries: BTreeSet<(LogId, Seq)>) -> Vec<(Seq, LogReach)> {
    let mut logs: BTreeMap<LogId, (Seq, LogReach)> = BTreeMap::new();

    // Start with the last entry of each log. A node that has it beyond a gap may lack an earlier one.
    for (log, seq) in entries.into_iter().rev() {
        let (_, all) = logs
            .entry(log)
            .or_insert_with(|| (seq, replica.reach(&log, seq)));

        let may_have_gap = |node| all.heights.get(node).is_none_or(|height| *height <= seq.0);
        if all.holders.iter().any(may_have_gap) {
            all.holders = &all.holders & &replica.reach(&log, seq).holders;
        }
    }

    logs.into_values().collect()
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

    let was_seen = node.last_seen_at.is_some()
        || logs
            .iter()
            .any(|(_, reach)| reach.heights.contains_key(&node.node));
    let state = match node.reachability {
        _ if logs.iter().all(|(_, reach)| has_entries(reach)) => Delivery::Delivered,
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
        last_seen_at: node.last_seen_at,
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::WallMs;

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
            cause: None,
            last_seen_at: last_seen.map(WallMs),
            writable: None,
            clock_ahead_ms: None,
            version: None,
            diverged_since: None,
            maintenance_until: None,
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
            (Delivery::Delivered, Some(0))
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
            (Delivery::Delivered, Some(0)),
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
