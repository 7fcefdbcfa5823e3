//! Lookup of the warnings that a CAP message continues through messages which their imported alerts do not have.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::ServiceError;
use vatra_formats::identity::fingerprint;
use vatra_formats::import::cap::{CopiedMessages, Lineage};

use super::Import;
use crate::import::plan::is_note_of_replaced_warning;
use crate::import::versions::Generations;
use crate::read::ImportScope;

/// Maximum number of consecutive empty or skipped CAP updates through which a warning is found.
const LINKS_MAX: usize = 64;

impl Import<'_> {
    /// Adds to `messages` the CAP messages to which stored updates connect them, if those were empty or skipped.
    pub(super) async fn follow_links(
        &self,
        messages: &mut BTreeSet<String>,
    ) -> Result<(), ServiceError> {
        let mut added = BTreeSet::from_iter(messages.iter().map(|id| fingerprint(id)));
        for _ in 0..LINKS_MAX {
            let wanted = std::mem::take(&mut added);
            let holders = self
                .reader
                .holders(wanted.clone(), ImportScope::Warnings)
                .await?;

            for alert in holders.of(wanted) {
                let update = Lineage::of_alert(&alert)
                    .filter(|it| it.is_empty_update() || is_note_of_replaced_warning(&alert));
                for id in update.iter().flat_map(Lineage::ids) {
                    if messages.insert(id.clone()) {
                        added.insert(fingerprint(&id));
                    }
                }
            }
            if added.is_empty() {
                break;
            }
        }

        Ok(())
    }

    /// Adds the erased originals of the copies that have one of the `related` messages, and their `generations`.
    pub(super) async fn follow_orphans(
        &self,
        message: &Lineage<'_>,
        related: &mut BTreeSet<String>,
        generations: &mut BTreeMap<String, Generations>,
    ) -> Result<(), ServiceError> {
        let ids = related
            .iter()
            .filter_map(|id| CopiedMessages::without_sender(id));
        let wanted = BTreeSet::from_iter(ids.map(|id| fingerprint(&id)));
        let holders = self
            .reader
            .holders(wanted.clone(), ImportScope::Warnings)
            .await?;

        let copies = holders.of(wanted);
        let originals = copies
            .iter()
            .filter_map(|copy| CopiedMessages::of(copy).original_id(message));
        let member = self.imports.context.member;
        let source = self.provenance.source.clone();
        let originals = self
            .reader
            .generations(member, originals.collect(), source)
            .await?;

        for (id, found) in originals {
            // Another sender may have used the same identifiers.
            let mut orphans = found.orphans.iter();
            if orphans.any(|(orphan, _)| copies.iter().any(|copy| copy.id == orphan.id)) {
                related.insert(id.clone());
                generations.insert(id, found);
            }
        }

        Ok(())
    }
}
