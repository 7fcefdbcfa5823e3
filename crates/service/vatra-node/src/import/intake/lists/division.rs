//! What a new shard takes over from the alert whose values it receives (docs/design/imports.md).
//!
//! The readers, the label and the other decisions about that alert are [kept](crate::read::KeptEdits) for the new item, like
//! those of an erased alert for its successor.

use std::collections::BTreeMap;

use vatra_api_types::ServiceError;
use vatra_formats::identity::{list_id, shard_id};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;

use crate::import::intake::Intake;
use crate::import::versions::Generations;
use crate::read::division_key;

impl Intake<'_> {
    /// Gives `drafts` the readers that people have chosen, and the new shards among them the label of their values.
    ///
    /// Returns the strictest label that a shard has inherited.
    pub(super) async fn address_shards(
        &self,
        drafts: &mut BTreeMap<String, &mut AlertDraft>,
    ) -> Result<Option<Tlp>, ServiceError> {
        let reader = self.sources.catalog.fully_cleared_reader();
        let member = self.sources.context.member;
        let items = drafts.keys().cloned().collect();
        let mut generations = reader.generations(member, items, None).await?;
        self.keep_edits_for_new_shards(&mut generations).await?;

        let mut strictest = None;
        for (item, draft) in drafts {
            let found = &generations[item];
            found.narrow(draft);

            let label = found.kept_edits.label;
            strictest = strictest.max(label);
            if let Some(label) = label.filter(|_| found.is_new()) {
                let label_max = draft.audience.as_ref().map_or(Tlp::Green, |_| Tlp::Red);
                draft.tlp = draft.tlp.max(label.min(label_max));
            }
        }

        Ok(strictest)
    }

    async fn keep_edits_for_new_shards(
        &self,
        generations: &mut BTreeMap<String, Generations>,
    ) -> Result<(), ServiceError> {
        let reader = self.sources.catalog.fully_cleared_reader();
        let member = self.sources.context.member;
        let list = list_id(self.name());

        for index in 1..generations.len() {
            // A value stays in its shard or moves to the one whose index has one more bit. A new parent has been handled.
            let item = shard_id(&list, index);
            let parent = shard_id(&list, index - (1 << index.ilog2()));
            let is_new = generations.get(&item).is_some_and(Generations::is_new);
            let Some(parent) = generations.get(&parent).filter(|_| is_new) else {
                continue;
            };

            let mut edits = parent.kept_edits.clone();
            if let Some(root) = parent.current_root(member)
                && let Some(chain) = reader.unchecked_chain(member, root).await?
            {
                edits.merge(chain.edits());
            }

            let edits = edits.into_fields();
            let (records, caller) = (&self.sources.records, self.cleared_caller());
            records
                .keep_edits(&caller, division_key(&item), edits.clone())
                .await?;
            if let Some(new) = generations.get_mut(&item) {
                new.kept_edits.merge(edits);
            }
        }

        Ok(())
    }
}
