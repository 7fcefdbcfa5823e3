//! S5: forks (equivocation) are avoided where possible and always backed by a proof.
//!
//! An honest node forks its log only if nothing on its host could reveal that its store is an old backup or a clone. An
//! entry that was signed, but lost with its batch before it was sent or acknowledged, is not a fork. A disk stores two
//! entries with the same sequence number only if it has a fork proof for the log.

use vatra_protocol::{EntryHash, LogId};

use crate::world::World;

/// Checks an entry that has just become durable at its origin. Returns a violation if some disk has a different entry
/// at the same sequence number and the origin could have avoided the fork.
#[must_use]
pub fn check_own_entry(
    world: &World,
    index: usize,
    slot: (LogId, u64),
    hash: EntryHash,
) -> Option<String> {
    let node = &world.nodes[index];
    let is_exempt =
        node.may_fork || !world.is_honest(index) || world.twins.contains_key(&node.key());
    if is_exempt
        || world
            .ledger
            .get(&slot)
            .is_none_or(|signed| signed.len() < 2)
    {
        return None;
    }

    let (log, seq) = slot;
    let other = |other: &crate::node::Node| {
        other
            .disk
            .durable()
            .hash(log, seq)
            .is_some_and(|stored| stored != hash)
    };
    let is_forked = world.nodes.iter().any(other);
    is_forked.then(|| {
        format!(
            "node {index} forked its own log at {log}/{seq} although the fork was avoidable (S5)"
        )
    })
}

/// Reports strays of logs that are not marked as forked, and forks without a valid proof.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node) in world
        .nodes
        .iter()
        .enumerate()
        .filter(|(index, _)| world.is_honest(*index))
    {
        let disk = node.disk.durable();
        for (log, seq, _) in disk
            .strays
            .keys()
            .filter(|(log, seq, _)| !disk.is_stray(log, *seq))
        {
            violations
                .push(format!("node {index} stores {log}/{seq} as a stray, but the log is not marked as forked (S5)"));
        }

        for fork in disk.forks.values() {
            let trust = node.replica().map(vatra_replica::Replica::trust);
            if trust.is_some_and(|trust| trust.check_fork(fork.proof.clone()).is_err()) {
                violations.push(format!(
                    "node {index} marks {} as forked without a valid proof (S5)",
                    fork.log
                ));
            }
        }
    }

    violations
}
