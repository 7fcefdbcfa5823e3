//! The choice of an imported item's audience: the requested one, or a narrower one that the item already has
//! (docs/design/trust.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_api_types::{ImportItem, ItemContent, ServiceError};
use vatra_formats::identity;
use vatra_protocol::{Audience, RecordId};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, AlertStatus, Tlp};
use vatra_schema::view::AlertView;

use super::{Import, is_alarm, is_warning};
use crate::read::KeptEdits;
use crate::records::{ItemAudiences, ItemKey, Keep};

/// The audiences for each list of names in a request. Most requests have only one.
pub(super) type AudiencesByNames = BTreeMap<Option<Vec<String>>, Arc<ItemAudiences>>;

impl Import<'_> {
    /// Validates the draft of `item`, and returns the audiences that it can have.
    pub(super) fn prepare(
        &self,
        item: &mut ImportItem,
        by_names: &mut AudiencesByNames,
    ) -> Result<Arc<ItemAudiences>, ServiceError> {
        let ItemContent::Alert(draft) = &mut item.content else {
            return Ok(Arc::default());
        };

        draft.normalize()?;
        draft.check()?;
        draft.bind_translations();
        if let Some(known) = by_names.get(&draft.audience) {
            return Ok(known.clone());
        }

        let records = &self.imports.records;
        let audiences =
            records.item_audiences(self.caller, draft.audience.as_deref(), self.keep)?;
        let audiences = Arc::new(audiences);
        by_names.insert(draft.audience.clone(), audiences.clone());
        Ok(audiences)
    }

    /// Gives the draft of `item` the one of `audiences` that it keeps, and returns it. `holders` have its related items.
    pub(super) async fn select_audience(
        &self,
        item: &mut ImportItem,
        audiences: &ItemAudiences,
        holders: &[Arc<AlertView>],
        origins: &BTreeMap<RecordId, Option<Audience>>,
    ) -> Result<Option<Audience>, ServiceError> {
        // A message continues the alert of its warning, and a loose indicator may be part of another item.
        let id = item.external_id.as_str();
        let belongs_to_any = is_warning(item) || identity::is_loose(id);
        let is_held_by = |alert: &AlertView, audience: Option<&Audience>| {
            let is_its_alert = belongs_to_any || identity::item_of(alert) == Some(id);
            let is_origin = origins.get(&alert.id).map(Option::as_ref) == Some(audience);
            is_its_alert
                && alert.kind != AlertKind::Note
                && (alert.audience.as_ref() == audience || is_origin)
        };
        let is_held =
            |audience: Option<&Audience>| holders.iter().any(|it| is_held_by(it, audience));

        let key = match &item.content {
            // Each occurrence of an alarm has its own ID, and goes to the readers at its start.
            ItemContent::Alert(draft) if !is_alarm(item) => {
                ItemKey::of_alert(self.imports.context.member, draft)
            }
            _ => None,
        };
        let records = &self.imports.records;
        let audience = match key {
            // The record of an earlier generation says nothing about the readers that the item has now.
            Some(_) if self.keep == Keep::Any => {
                let is_active = |audience: &Option<&Audience>| {
                    let mut active = holders.iter().filter(|it| !it.status.is_terminal());
                    active.any(|alert| is_held_by(alert, *audience))
                };

                let is_replaced =
                    |audience| is_whole_list(item) && self.replaces_list(audiences, audience);

                let mut kept = Vec::from_iter(audiences.candidates());
                kept.retain(|it| is_held(*it) && !is_replaced(*it));
                let kept = kept
                    .iter()
                    .copied()
                    .find(is_active)
                    .or(kept.first().copied());
                kept.unwrap_or(audiences.requested.as_ref()).cloned()
            }
            Some(key) => records.audience_of_item(audiences, &key, is_held).await?,
            None => audiences.requested.clone(),
        };

        if let ItemContent::Alert(draft) = &mut item.content {
            draft.audience = audience.as_ref().map(Audience::codes);
        }
        Ok(audience)
    }

    /// Returns the status with which `item` has ended before a member left its group, unless it has an alert for `audience`.
    pub(super) async fn ended_among_more(
        &self,
        item: &ImportItem,
        audiences: &ItemAudiences,
        audience: Option<&Audience>,
    ) -> Result<Option<AlertStatus>, ServiceError> {
        let key = match &item.content {
            ItemContent::Alert(draft) if !is_alarm(item) && !audiences.wider.is_empty() => {
                ItemKey::of_alert(self.imports.context.member, draft)
            }
            _ => None,
        };
        let Some(key) = key else {
            return Ok(None);
        };

        let records = &self.imports.records;
        let ended = records.ended_among_more(audiences, &key, audience).await?;
        Ok(ended.map(|(_, status)| status))
    }

    /// Applies the decisions about an erased warning to a later `message`. A person has chosen the readers anew if it
    /// `has_copy`.
    pub(super) fn succeed_warning(
        &self,
        message: &mut AlertDraft,
        kept: &KeptEdits,
        has_copy: bool,
    ) {
        kept.apply(message);
        if self.moves_alerts() && !has_copy {
            kept.narrow(message);
        }

        let label_max = message.audience.as_ref().map_or(Tlp::Green, |_| Tlp::Red);
        let label = kept.label.unwrap_or(Tlp::Clear);
        message.tlp = message
            .tlp
            .max(label.min(label_max).min(self.caller.clearance()));
    }

    /// Returns whether a list's alert for `audience` gets a successor because it lacks one of the requested readers.
    ///
    /// A list gets no new items, so that reader would otherwise never have anything.
    pub(in crate::import) fn replaces_list(
        &self,
        audiences: &ItemAudiences,
        audience: Option<&Audience>,
    ) -> bool {
        let trust = self.imports.context.trust();
        let mut left_out = audiences.left_out_by(audience).into_iter();
        self.moves_alerts() && left_out.any(|code| trust.charter().current().member(code).is_some())
    }
}

fn is_whole_list(item: &ImportItem) -> bool {
    identity::is_list(&item.external_id)
        && matches!(&item.content, ItemContent::Alert(draft) if !draft.source_partial)
}
