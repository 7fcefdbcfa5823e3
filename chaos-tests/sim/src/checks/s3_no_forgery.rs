//! S3, S4: every stored entry is complete and was signed by the origin of its log.

use vatra_protocol::Public;
use vatra_protocol::entry::Slot;

use crate::world::World;

/// Checks that every stored entry is in the ledger of signed entries, has all its changes unless a statement
/// removed some, and verifies under the key of its log's origin.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node) in world.nodes.iter().enumerate() {
        let disk = node.disk.durable();
        for (&(log, seq), entry) in &disk.entries {
            if !world
                .ledger
                .get(&(log, seq))
                .is_some_and(|signed| signed.contains(&entry.hash()))
            {
                violations.push(format!(
                    "node {index} stores {log}/{seq}, which its origin never signed (S3)"
                ));
            }

            let changes: Option<Vec<&[u8]>> =
                entry.entry().changes.iter().map(Slot::bytes).collect();
            let len = changes.map(|changes| changes.into_iter().map(<[u8]>::len).sum::<usize>());
            if len != Some(entry.header().changes_len as usize) && !disk.was_hidden(&entry.hash()) {
                violations.push(format!(
                    "node {index} stores {log}/{seq} with missing changes (S3)"
                ));
            }

            if disk.origin(&log).is_none() {
                violations.push(format!(
                    "node {index} stores {log}/{seq} but does not know the origin of the log (S4)"
                ));
            }
        }

        // Verification is slow, so verify only the newest entry of each log. The ledger covers the others.
        for (log, row) in &disk.logs {
            let newest = disk
                .entries
                .range((*log, 0)..=(*log, row.head.height))
                .next_back();
            let Some((_, entry)) = newest else { continue };
            let public = disk
                .origin(log)
                .and_then(|(_, origin)| Public::new(&origin.0).ok())
                .map(|public| public.with_scheme(world.setup.fidelity.scheme()));
            let verifies =
                public.is_some_and(|public| entry.entry().clone().check(&public).is_ok());
            if !verifies {
                violations.push(format!(
                    "node {index} stores an entry of {log} with an invalid signature (S3)"
                ));
            }
        }
    }

    violations
}
