//! Client and operator actions on one node: calls, source imports, erasure, restarts and the passage of long periods.

use serde_json::{Value, json};
use vatra_core::local::{CallOptions, LocalOp, LocalResult};
use vatra_core::{CoreInput, NodeCore};
use vatra_protocol::{RecordId, WallMs};
use vatra_replica::{Input, Replica};
use vatra_schema::draft::{AlertCreates, AlertDraft};
use vatra_schema::enums::Tlp;
use vatra_schema::view::View;

use crate::disk::Keep;
use crate::node::WALL_START_MS;
use crate::world::World;

/// Maximum time that [`World::call`] waits for a response, in milliseconds.
const CALL_MS_MAX: u64 = 60_000;

impl World {
    /// Returns the core of `node`.
    ///
    /// # Panics
    ///
    /// Panics if the node is down.
    #[must_use]
    pub fn core(&self, node: usize) -> &NodeCore {
        self.nodes[node]
            .core
            .as_ref()
            .unwrap_or_else(|| panic!("node {node} is down"))
    }

    /// Returns the replica of `node`.
    ///
    /// # Panics
    ///
    /// Panics if the node is down.
    #[must_use]
    pub fn replica(&self, node: usize) -> &Replica {
        self.core(node).replica()
    }

    /// Returns the view of `record` that `node` serves from its store, if the record is visible.
    ///
    /// # Panics
    ///
    /// Panics if the node is down or the record is unreadable.
    #[must_use]
    pub fn view(&self, node: usize, record: RecordId) -> Option<View> {
        let views = self.core(node).views();
        let snapshot = views
            .reader
            .snapshot()
            .expect("an in-memory store is readable");
        views
            .view(&snapshot, record)
            .unwrap_or_else(|error| panic!("node {node} cannot read {record}: {error:#}"))
    }

    /// Submits `ops` to a node as one call and returns its token, or `None` if the node is down or paused.
    pub fn submit(&mut self, index: usize, ops: Vec<LocalOp>) -> Option<u64> {
        self.submit_with(index, ops, CallOptions::with_clearance(Tlp::Red))
    }

    fn submit_with(
        &mut self,
        index: usize,
        ops: Vec<LocalOp>,
        options: CallOptions,
    ) -> Option<u64> {
        let node = &mut self.nodes[index];
        if !node.is_running() {
            return None;
        }

        let call = node.next_token;
        node.next_token += 1;
        node.pending.insert(call);
        self.monitor
            .intents
            .on_call(index, call, node.site.member, &ops);

        let author = &self.monitor.subscribers[index];
        self.monitor.labels.on_call(index, call, &ops, author);

        let ops = self.misdirect_erasures(index, ops);
        let node = &mut self.nodes[index];
        node.inputs.push(CoreInput::Call { call, ops, options });

        self.monitor.on_write_started(index, call, self.now_us);
        self.inbox.push_back((index, Input::Tick));
        self.drain();
        Some(call)
    }

    /// Submits `ops` to `node` as one call, runs until the node responds, and returns the result of each operation.
    ///
    /// # Panics
    ///
    /// Panics if the node is not running or does not respond within a virtual minute.
    pub fn call(&mut self, node: usize, ops: Vec<LocalOp>) -> Vec<LocalResult> {
        self.call_with(node, ops, CallOptions::with_clearance(Tlp::Red))
    }

    /// Like [`World::call`], for a single operation.
    pub fn call_one(&mut self, node: usize, op: LocalOp) -> LocalResult {
        self.call(node, vec![op]).remove(0)
    }

    /// Like [`World::call`], with the permissions and the precondition in `options`.
    pub fn call_with(
        &mut self,
        node: usize,
        ops: Vec<LocalOp>,
        options: CallOptions,
    ) -> Vec<LocalResult> {
        let call = self
            .submit_with(node, ops, options)
            .unwrap_or_else(|| panic!("node {node} is not running"));
        for _ in 0..CALL_MS_MAX {
            if let Some((_, results)) = self.nodes[node]
                .last_response
                .take_if(|(token, _)| *token == call)
            {
                return results;
            }
            self.run_for(1);
        }

        panic!(
            "seed {}: node {node} did not respond within {CALL_MS_MAX} ms",
            self.setup.seed
        )
    }

    /// Builds the operation that publishes the JSON alert `draft` at `node`.
    ///
    /// # Panics
    ///
    /// Panics if the draft is invalid.
    pub fn create_op(&mut self, node: usize, draft: &Value) -> LocalOp {
        let draft =
            AlertDraft::from_json(draft.to_string().as_bytes()).expect("the draft is valid");
        let class = draft.class();
        let member = self.nodes[node].site.member;
        let AlertCreates { alert, parts } = draft
            .into_creates(member, self.work_rng.nonce())
            .expect("the draft is valid");
        LocalOp::Create {
            create: Box::new(alert),
            parts,
            class,
        }
    }

    /// Builds the operation that imports a `revision` of the source item numbered `item` at `node`, as a feed does.
    ///
    /// The same item maps to the same alert at all nodes of a member, and a higher revision is newer.
    ///
    /// # Panics
    ///
    /// Never in practice: the draft is valid.
    pub fn import_op(&mut self, node: usize, item: u64, revision: u64) -> LocalOp {
        let draft = json!({"kind": "vulnerability", "title": format!("Item {item}, revision {revision}"),
            "severity": "moderate", "sectors": ["energy"], "tlp": "green", "external_id": format!("feed:{item}"),
            "source_modified": WallMs(WALL_START_MS + revision * 1_000)});
        match self.create_op(node, &draft) {
            LocalOp::Create {
                create,
                parts,
                class,
            } => LocalOp::Upsert {
                create,
                parts,
                class,
                options: Default::default(),
            },
            other => unreachable!("expected a create operation, got {other:?}"),
        }
    }

    /// Asks `node` to erase `record`, without waiting for the response.
    pub fn erase(&mut self, node: usize, record: RecordId) {
        self.publish_op(
            node,
            LocalOp::Erase {
                record,
                reason: "personal data".to_owned(),
            },
        );
    }

    /// Stops `node` gracefully and starts it again.
    pub fn restart(&mut self, node: usize) {
        self.crash(node, Keep::Unsynced);
        self.start(node);
    }

    /// Stops `node` permanently. Later attempts to start it have no effect.
    pub fn retire(&mut self, node: usize) {
        self.crash(node, Keep::Unsynced);
        self.nodes[node].is_retired = true;
        self.drop_unrecoverable();
    }

    /// Advances all monotonic and wall clocks by `ms` without running any node, as if all hosts were suspended.
    ///
    /// Connections stay up, and overdue events happen in their original order when the simulation continues.
    pub fn skip(&mut self, ms: u64) {
        self.now_us += ms * 1_000;
        for node in 0..self.nodes.len() {
            self.monitor.restart_write_timers(node, self.now_us);
        }
    }
}
