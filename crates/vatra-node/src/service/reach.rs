//! Which members and nodes hold a record, and which cannot have it.

use std::collections::BTreeMap;

use vatra_api::{Delivery, MemberReach, NodeReach, NodeStatus, Reach, Refusal, RefusalKind, Standing};
use vatra_model::{LogId, NodeKey, RecordId, Seq};
use vatra_projection::views::SourceEntry;
use vatra_replica::Reach as LogReach;

use super::{NodeService, stopping};

impl NodeService {
    /// Which members hold all that this node holds of a record, answers to it left out.
    pub(super) async fn reach_of(&self, record: RecordId) -> Result<Reach, Refusal> {
        let places = self.places_of(record).await?;
        if places.is_empty() {
            return Err(Refusal::new(RefusalKind::NotFound, format!("record {record} is not known here")));
        }
        self.reach_of_places(record, places).await
    }

    /// Which members hold these logs up to these entries.
    pub(super) async fn reach_of_places(
        &self,
        record: RecordId,
        places: BTreeMap<LogId, Seq>,
    ) -> Result<Reach, Refusal> {
        let origins = &self.inner.shared.views.origins;
        let key = places.keys().find_map(|log| origins.key_of(log));
        let without_key = origins.without_key(places.keys(), self.trust().charter());
        let mut logs = Vec::with_capacity(places.len());
        for (log, seq) in places {
            let answer = self.inner.shared.ask(move |core, _| core.replica().reach(&log, seq)).ok_or_else(stopping)?;
            logs.push((seq, answer.await.map_err(|_| stopping())?));
        }
        let (replica, _) = self.replica_status().await?;
        let trust = self.trust();
        let mut nodes = self.node_statuses(&replica, &trust);
        nodes.sort_by_key(|(_, node)| node.node);
        let members = trust.charter().current().members.iter().map(|member| {
            let of_member = nodes.iter().filter(|(code, _)| *code == member.code);
            let delivery: Vec<NodeReach> = of_member.map(|(_, node)| delivery(node, &logs)).collect();
            let holders = delivery.iter().filter(|node| node.state == Delivery::Holds);
            let nodes: Vec<NodeKey> = holders.map(|node| node.node).collect();
            MemberReach {
                member: member.code,
                reads: key.as_ref().is_none_or(|key| key.readers().audience().contains(member.code))
                    && !without_key.contains(&member.code),
                holds: !nodes.is_empty(),
                nodes,
                heard_at: self.heard(&replica, member.code),
                delivery,
            }
        });
        let mut members: Vec<MemberReach> = members.collect();
        members.sort_by_key(|member| !member.reads);
        Ok(Reach { id: record, members })
    }

    /// The logs that a record and its parts stand in, each with the place of its last entry there.
    async fn places_of(&self, record: RecordId) -> Result<BTreeMap<LogId, Seq>, Refusal> {
        self.read(move |inner| {
            let snapshot = inner.shared.views.reader.snapshot()?;
            if !inner.shared.views.is_shown(&snapshot, record)? {
                return Ok(BTreeMap::new());
            }
            let whole = inner.shared.views.with_parts(&snapshot, record)?;
            let mut highest: BTreeMap<LogId, Seq> = BTreeMap::new();
            for record in whole.records() {
                for SourceEntry { log, seq, .. } in inner.shared.views.source_entries(&snapshot, record)? {
                    let last = highest.entry(log).or_insert(seq);
                    *last = (*last).max(seq);
                }
            }
            Ok(highest)
        })
        .await
    }
}

/// How far a record has come to a node. `logs` are those that it stands in, each with the place of its last entry.
fn delivery(node: &NodeStatus, logs: &[(Seq, LogReach)]) -> NodeReach {
    let holds = |reach: &LogReach| reach.holders.contains(&node.node);
    let lacked = |(seq, reach): &(Seq, LogReach)| {
        let height = reach.heights.get(&node.node).copied().unwrap_or(0);
        if holds(reach) { 0 } else { (seq.0 + 1).saturating_sub(height).max(1) }
    };
    let was_heard = node.heard_at.is_some() || logs.iter().any(|(_, reach)| reach.heights.contains_key(&node.node));
    let state = match node.standing {
        _ if logs.iter().all(|(_, reach)| holds(reach)) => Delivery::Holds,
        Standing::Unreachable => Delivery::Unknown,
        _ => Delivery::Behind,
    };
    NodeReach {
        node: node.node,
        name: node.name.clone(),
        state,
        missing: was_heard.then(|| logs.iter().map(lacked).sum()),
        standing: node.standing,
        since: node.since,
        heard_at: node.heard_at,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use vatra_model::WallMs;

    use super::*;

    const NODE: NodeKey = NodeKey([1; 32]);

    fn node(standing: Standing, heard: Option<u64>) -> NodeStatus {
        NodeStatus {
            node: NODE,
            name: "lt-1".to_owned(),
            standing,
            since: None,
            reason: None,
            heard_at: heard.map(WallMs),
            writable: None,
            clock_ahead_ms: None,
        }
    }

    /// A log with its last entry of the record at this place, of which the node is known to hold so many entries.
    fn log(seq: u64, height: Option<u64>) -> (Seq, LogReach) {
        let holders: BTreeSet<NodeKey> = height.filter(|height| *height > seq).map(|_| NODE).into_iter().collect();
        let heights = height.map(|height| (NODE, height)).into_iter().collect();
        (Seq(seq), LogReach { holders, others: BTreeSet::new(), heights })
    }

    #[test]
    fn a_node_holds_a_record_when_it_holds_every_log_that_far() {
        let state = |node: NodeStatus, logs: &[(Seq, LogReach)]| {
            let reach = delivery(&node, logs);
            (reach.state, reach.missing)
        };
        let linked = || node(Standing::Linked, Some(5));
        assert_eq!(state(linked(), &[log(3, Some(4)), log(0, Some(9))]), (Delivery::Holds, Some(0)));
        assert_eq!(state(linked(), &[log(3, Some(4)), log(7, Some(5))]), (Delivery::Behind, Some(3)));
        assert_eq!(state(linked(), &[log(3, None)]), (Delivery::Behind, Some(4)), "it said nothing of the log");
        let gone = || node(Standing::Unreachable, Some(5));
        assert_eq!(state(gone(), &[log(3, Some(4))]), (Delivery::Holds, Some(0)), "what it held, it holds");
        assert_eq!(state(gone(), &[log(3, Some(2))]), (Delivery::Unknown, Some(2)), "as it was last heard");
        assert_eq!(state(node(Standing::Unreachable, None), &[log(3, None)]), (Delivery::Unknown, None));
    }
}
