//! S11: entries that a revoked key signed after its last valid entry have no effect on any node that knows the
//! revocation, regardless of how and when they arrived.

use vatra_model::Change;
use vatra_model::change::record_id;

use crate::sim::world::World;

/// Reports changes past the end of a revoked log that are still applied, and evidence that is no longer on disk.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, (node, evidence)) in world.nodes.iter().zip(&world.monitor.evidence).enumerate() {
        let lost = evidence.iter().filter(|(log, seq, hash)| node.disk.durable().entry(*log, *seq, *hash).is_none());
        violations.extend(lost.map(|(log, seq, _)| format!("node {index} lost the evidence entry {log}/{seq} (S11)")));
    }
    for (index, node) in world.nodes.iter().enumerate().filter(|(index, _)| world.is_honest(*index)) {
        if node.core.is_none() || !world.setup.views {
            continue;
        }
        let disk = node.disk.durable();
        for entry in disk.past_end() {
            let log = entry.header().log;
            let Some((member, _)) = disk.origin(&log) else { continue };
            for (id, _, bytes) in entry.changes() {
                let record = match bytes.map(Change::decode) {
                    Some(Ok(Change::Create(create))) => record_id(member, &create),
                    Some(Ok(Change::Edit(edit))) => edit.record,
                    _ => continue,
                };
                if node.oracle.applies(&record, &id) {
                    let seq = entry.header().seq;
                    violations.push(format!(
                        "node {index} applies {log}/{seq}, which is past the end of a revoked log (S11)"
                    ));
                }
            }
        }
    }
    violations
}
