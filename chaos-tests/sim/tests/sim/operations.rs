//! Operations on a world that several tests perform.

use std::sync::Arc;

use serde_json::Value;
use vatra_core::local::LocalOp;
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{CheckedEntry, LogId, RecordId};
use vatra_replica::Input;
use vatra_schema::draft::AlertPatch;
use vatra_schema::enums::AlertStatus;
use vatra_sim::World;

/// Performs an operation that must succeed, and returns its record.
pub(crate) fn call(world: &mut World, node: usize, op: LocalOp) -> RecordId {
    let written = world.call_one(node, op).expect("the operation succeeds");
    written.record
}

/// Returns the operation that edits `fields` of an alert.
pub(crate) fn patch_op(record: RecordId, fields: &Value) -> LocalOp {
    let patch = AlertPatch::from_json(fields.to_string().as_bytes());
    let patch = Box::new(patch.expect("the patch is valid"));
    LocalOp::PatchAlert { record, patch }
}

/// Returns the operation that sets the status of an alert.
pub(crate) fn status_op(record: RecordId, status: AlertStatus) -> LocalOp {
    let patch = Box::new(AlertPatch::status(status));
    LocalOp::PatchAlert { record, patch }
}

/// Returns whether an entry is durable at `node`.
pub(crate) fn stores(world: &World, node: usize, log: LogId, seq: u64) -> bool {
    world.nodes[node].disk.durable().hash(log, seq).is_some()
}

/// Returns the descriptors of the logs that `node` stores.
pub(crate) fn descriptors(world: &World, node: usize) -> Vec<LogDescriptor> {
    let rows = world.nodes[node].disk.durable().logs.values();
    rows.map(|row| row.descriptor.clone()).collect()
}

/// Gives `node` one entry of one of `logs`, as a bundle would.
pub(crate) fn deliver(
    world: &mut World,
    node: usize,
    logs: &[LogDescriptor],
    entry: &Arc<CheckedEntry>,
) {
    let trust = world.replica(node).trust();
    let check = |log| trust.check_log(log).expect("the logs belong to members");
    let input = Input::Entries {
        peer: None,
        request: None,
        logs: logs.iter().cloned().map(check).collect(),
        entries: vec![entry.clone()],
    };
    world.feed(node, input);
}
