//! Reconciliation of previously imported alerts with items that their source has withdrawn, restricted or dropped.

use std::collections::BTreeSet;

use vatra_api_types::routes::{CancelAlert, ListAlerts, ReadStatus};
use vatra_api_types::{ClosingBody, Filters, IfMatch, ListParameters, PageLimit};
use vatra_client::Error;
use vatra_formats::import::cap::{candidate_filter, is_alert_of};
use vatra_formats::{Catalogue, reconciliation};
use vatra_model::view::AlertView;
use vatra_model::{MemberCode, WallMs};

use super::batch::ItemRef;
use super::tally::Tally;
use crate::cli::api::{Api, join_pages};
use crate::cli::hints;

/// Maximum number of alerts per list request.
const PAGE_ITEMS_MAX: usize = 1000;

/// Access to the alerts that this node's member imported earlier.
pub(super) struct ImportedAlerts<'a> {
    api: &'a Api,
    member: MemberCode,
}

impl<'a> ImportedAlerts<'a> {
    pub(super) fn new(api: &'a Api) -> anyhow::Result<ImportedAlerts<'a>> {
        Ok(ImportedAlerts {
            api,
            member: api.call(ReadStatus {})?.status.member,
        })
    }

    /// Cancels the active alerts of an item that its source withdrew at time `at`.
    ///
    /// Skips alerts that the source has modified since then. The item counts as unchanged if no alert was cancelled.
    pub(super) fn withdraw(
        &self,
        item: &ItemRef,
        at: Option<WallMs>,
        reason: Option<&str>,
        tally: &mut Tally,
    ) -> anyhow::Result<()> {
        let body = ClosingBody {
            reason: Some(reconciliation::withdrawal_reason(reason)),
        };
        let mut cancelled = 0;
        for alert in self.active_alerts_of(item)? {
            if !reconciliation::is_withdrawn(&alert, at) {
                continue;
            }

            match self.api.call(CancelAlert {
                id: alert.id,
                if_match: IfMatch::default(),
                body: body.clone(),
            }) {
                Ok(_) => cancelled += 1,
                Err(error @ Error::Rejected(_)) => {
                    tally.reject(item, &error.to_string(), hints::for_error(&error));
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
        }

        if cancelled > 0 {
            tally.withdrawn += 1;
        } else {
            tally.unchanged += 1;
        }
        Ok(())
    }

    /// Warns about active alerts that were imported from the item before its TLP label became stricter.
    pub(super) fn warn_if_still_active(
        &self,
        item: &ItemRef,
        tally: &mut Tally,
    ) -> anyhow::Result<()> {
        for alert in self.active_alerts_of(item)? {
            let remedy = "to limit further distribution, withdraw it with `vatra alert cancel`; copies that others have \
                     already read cannot be recalled";
            tally.warn(item, &reconciliation::still_active(&alert), remedy);
        }
        Ok(())
    }

    /// Returns the external IDs of active alerts that are no longer listed in `catalogue`, sorted.
    ///
    /// Ignores alerts that were imported from a newer release of the catalogue.
    pub(super) fn delisted(
        &self,
        catalogue: &Catalogue,
        listed_ids: &BTreeSet<String>,
    ) -> anyhow::Result<Vec<String>> {
        Ok(reconciliation::delisted(
            catalogue,
            listed_ids,
            self.active_alerts(&format!("{}*", catalogue.prefix))?,
        ))
    }

    /// Returns this member's active alerts that were imported from `item`.
    fn active_alerts_of(&self, item: &ItemRef) -> anyhow::Result<Vec<AlertView>> {
        let mut alerts = self.active_alerts(&candidate_filter(&item.external_id))?;
        alerts.retain(|alert| is_alert_of(alert, &item.external_id));
        Ok(alerts)
    }

    /// Returns this member's active alerts with the given external ID. A trailing `*` matches by prefix.
    fn active_alerts(&self, external_id: &str) -> anyhow::Result<Vec<AlertView>> {
        let filters = Filters::default()
            .with("external_id", external_id)
            .with("owner", self.member)
            .with("status", "active");
        let query = ListParameters {
            limit: Some(PageLimit(PAGE_ITEMS_MAX)),
            filters,
            ..ListParameters::default()
        };
        let page = join_pages(None, usize::MAX, |cursor, _| {
            self.api.call(ListAlerts {
                query: ListParameters {
                    cursor,
                    ..query.clone()
                },
            })
        })?;
        Ok(page.items.into_iter().map(|item| item.alert.view).collect())
    }
}
