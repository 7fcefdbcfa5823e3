//! Simulated steps that import, cancel and erase alerts.

use vatra_core::local::LocalOp;
use vatra_protocol::RecordId;
use vatra_schema::draft::AlertPatch;
use vatra_schema::enums::AlertStatus;

use crate::scenario::format::verbs::Action;
use crate::scenario::simulated::simulation::Simulation;

/// Number of items that `import_source` imports by default.
const SOURCE_ITEMS: u64 = 3;

impl Simulation {
    /// Performs an `import_source`, `cancel` or `erase` step on `node`, if it can write.
    pub(super) fn change_records(&mut self, node: usize, action: &Action) {
        if !self.can_write(node) {
            return;
        }

        let cancel = |record| LocalOp::PatchAlert {
            record,
            patch: Box::new(AlertPatch::status(AlertStatus::Cancelled)),
        };

        let erase = |record| LocalOp::Erase {
            record,
            reason: "personal data".to_owned(),
        };
        let (counter, ops): (_, Vec<LocalOp>) = match action {
            Action::ImportSource { items, .. } => {
                let items = items.map_or(SOURCE_ITEMS, |items| items.0);
                let revision = self.world.now_ms();
                (
                    "source_items",
                    (0..items)
                        .map(|item| self.world.import_op(node, item, revision))
                        .collect(),
                )
            }
            Action::Cancel { alerts, .. } => {
                let count = alerts.map_or(1, |count| count.0);
                (
                    "cancellations",
                    self.own_alerts(node, action, count)
                        .into_iter()
                        .map(cancel)
                        .collect(),
                )
            }
            Action::Erase { alerts, .. } => {
                let count = alerts.map_or(1, |count| count.0);
                (
                    "erasures",
                    self.own_alerts(node, action, count)
                        .into_iter()
                        .map(erase)
                        .collect(),
                )
            }
            _ => unreachable!("the caller passes only these verbs"),
        };
        self.count(counter, ops.len() as u64);

        if !ops.is_empty() {
            self.world.submit(node, ops);
        }
    }

    /// Selects up to `count` random alerts that the node's member owns. About half are imported, if there are any.
    fn own_alerts(&self, node: usize, action: &Action, count: u64) -> Vec<RecordId> {
        let mut rng = self.step_rng(action);
        let own = self
            .world
            .monitor
            .intents
            .alerts_of(self.world.nodes[node].site.member);
        let (imported, written): (Vec<_>, Vec<_>) = own.partition(|(_, is_import)| *is_import);
        let mut chosen: Vec<RecordId> = (0..count)
            .filter_map(|_| {
                let is_import = written.is_empty() || (!imported.is_empty() && rng.permille(500));
                rng.pick(if is_import { &imported } else { &written })
                    .map(|(record, _)| *record)
            })
            .collect();
        chosen.sort();
        chosen.dedup();
        chosen
    }
}
