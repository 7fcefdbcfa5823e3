//! Resolution of a CAP update to the alert that it continues.
//!
//! An update may reference only the message before it, whereas the alert's external ID names the first message. The
//! alerts record every message in their timelines, so any node of the member can resolve the chain.

use std::collections::BTreeMap;

use vatra_api_types::ServiceError;
use vatra_formats::import::cap::message_ids;
use vatra_model::MemberCode;
use vatra_model::change::record_id;
use vatra_model::draft::AlertDraft;
use vatra_model::schema::enums::AlertKind;

use super::Records;
use crate::caller::Caller;
use crate::read::VisibleRecords;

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

impl Records {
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
                let member = self.context.member;
                let reader = self.catalog.reader(caller);
                let stored = reader
                    .read_unaudited(move |records| stored_messages(records, member))
                    .await?;

                chains.alerts.extend(stored);
                chains.has_stored = true;
            }

            if let Some(external_id) = ids.iter().find_map(|id| chains.alerts.get(id)) {
                draft.external_id = Some(external_id.clone());
            }
        }

        if let Some(external_id) = &draft.external_id {
            for id in ids {
                chains.alerts.insert(id, external_id.clone());
            }
        }

        Ok(())
    }

    fn is_stored(&self, draft: &AlertDraft) -> Result<bool, ServiceError> {
        let member = self.context.member;
        let create = draft.clone().into_creates(member, [0; 16])?.alert;
        Ok(self
            .catalog
            .unchecked_summary(record_id(member, &create))
            .is_some())
    }
}

/// Returns the external ID of the alert for each CAP message that `member` has imported.
fn stored_messages(
    records: &VisibleRecords<'_>,
    member: MemberCode,
) -> anyhow::Result<BTreeMap<String, String>> {
    let candidates = records.newest(ALERTS_READ_MAX, |row| {
        let may_be_cap = matches!(
            row.summary.alert_kind,
            Some(AlertKind::Incident | AlertKind::Outage)
        );
        may_be_cap && row.summary.item.is_some() && row.summary.owner == member
    });

    let mut messages = BTreeMap::new();
    for record in candidates {
        let alert = match records.alert(record) {
            Ok(Some(alert)) => alert,
            Err(error) if error.is_io() => return Err(error.into()),
            // One corrupt record must not stop the import of warnings.
            _ => continue,
        };

        let Some(external_id) = &alert.external_id else {
            continue;
        };
        for id in message_ids(Some(external_id), &alert.timeline) {
            messages.insert(id, external_id.clone());
        }
    }

    Ok(messages)
}
