//! Resolution of a CAP update to the alert that it continues.
//!
//! An update may reference only the message before it, whereas the alert's external ID names the first message. The
//! alerts record every message in their timelines, so any node of the member can resolve the chain.

use std::collections::BTreeMap;

use vatra_api::Caller;
use vatra_api_types::ServiceError;
use vatra_formats::import::cap::message_ids;
use vatra_model::RecordId;
use vatra_model::change::record_id;
use vatra_model::draft::AlertDraft;
use vatra_model::schema::enums::{AlertKind, Tlp};
use vatra_model::view::{Summary, View};

use super::{Inner, NodeService};

/// Maximum number of the member's most recent imported incidents and outages that are searched.
const ALERTS_READ_MAX: usize = 20_000;

/// The chains that the alerts of one call may continue.
#[derive(Default)]
pub(super) struct Chains {
    /// The external ID of the alert for each message.
    alerts: BTreeMap<String, String>,
    /// Whether `alerts` includes the stored alerts, and not only the earlier drafts of the call.
    has_stored: bool,
}

impl NodeService {
    /// Replaces the external ID of a CAP draft with that of the alert that records one of the draft's messages.
    pub(super) async fn continue_cap_chain(
        &self,
        caller: &Caller,
        draft: &mut AlertDraft,
        chains: &mut Chains,
    ) -> Result<(), ServiceError> {
        let ids = message_ids(draft.external_id.as_deref(), &draft.timeline);
        if ids.len() > 1 && !self.is_stored(draft)? {
            if !chains.has_stored {
                let clearance = caller.clearance();
                chains.alerts.extend(
                    self.read(move |inner| stored_messages(inner, clearance))
                        .await?,
                );
                chains.has_stored = true;
            }
            if let Some(external_id) = ids.iter().find_map(|id| chains.alerts.get(id)) {
                draft.external_id = Some(external_id.clone());
            }
        }
        if let Some(external_id) = &draft.external_id {
            chains
                .alerts
                .extend(ids.into_iter().map(|id| (id, external_id.clone())));
        }
        Ok(())
    }

    fn is_stored(&self, draft: &AlertDraft) -> Result<bool, ServiceError> {
        let create = draft
            .clone()
            .into_creates(self.inner.member, [0; 16])?
            .alert;
        Ok(self
            .inner
            .shared
            .listing
            .read()
            .get(record_id(self.inner.member, &create))
            .is_some())
    }
}

/// Returns the external ID of the alert for each CAP message that the member has imported.
fn stored_messages(inner: &Inner, clearance: Tlp) -> anyhow::Result<BTreeMap<String, String>> {
    let is_candidate = |summary: &Summary| {
        let may_be_cap = summary.item.is_some()
            && matches!(
                summary.alert_kind,
                Some(AlertKind::Incident | AlertKind::Outage)
            );
        may_be_cap && summary.owner == inner.member && summary.tlp <= clearance
    };
    let records: Vec<RecordId> = {
        let listing = inner.shared.listing.read();
        let rows = listing
            .newest_first(None)
            .filter(|row| is_candidate(&row.summary));
        rows.take(ALERTS_READ_MAX).map(|row| row.record).collect()
    };
    let (views, mut messages) = (&inner.shared.views, BTreeMap::new());
    let snapshot = views.reader.snapshot()?;
    for record in records {
        let alert = match views.view(&snapshot, record) {
            Ok(Some(View::Alert(alert))) => alert,
            Err(error) if error.is_io() => return Err(error.into()),
            // One corrupt record must not stop the import of warnings.
            _ => continue,
        };
        let Some(external_id) = &alert.external_id else {
            continue;
        };
        messages.extend(
            message_ids(Some(external_id), &alert.timeline)
                .into_iter()
                .map(|id| (id, external_id.clone())),
        );
    }
    Ok(messages)
}
