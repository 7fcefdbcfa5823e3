//! The board: alerts with the progress of each member, and the reach of one alert.

use std::collections::BTreeMap;

use vatra_api_types::{AlertProgress, MemberProgress, Reach, ServiceError};
use vatra_projection::views::ListItem;
use vatra_protocol::{MemberCode, RecordId};
use vatra_runtime::caller::Caller;
use vatra_schema::RecordKind;
use vatra_schema::view::with_field;

use super::Desk;
use crate::mesh::MemberFrontiers;
use crate::read::{Disclosed, ListQuery, Page, PageItem, ViewJson};

impl Desk {
    /// Lists the matching alerts, each with the progress of every member under `members`.
    pub async fn board(
        &self,
        caller: &Caller,
        query: ListQuery,
    ) -> Result<Page<ViewJson>, ServiceError> {
        let frontiers = self.mesh.member_frontiers().await?;
        let reader = self.catalog.reader(caller);

        reader
            .read("readBoard", move |records| {
                let page = records.list(RecordKind::Alert, &query)?;
                let page = page.map(
                    |PageItem {
                         mut view,
                         list_item,
                     }| {
                        let members = progress(&frontiers, &list_item);
                        view.json = with_field(view.json.to_vec(), "members", &members).into();
                        view
                    },
                );

                Ok(Disclosed::page(page))
            })
            .await
    }

    /// Returns which members have all the entries of an alert that this node has, excluding responses.
    pub async fn reach(&self, caller: &Caller, id: RecordId) -> Result<Reach, ServiceError> {
        let reader = self.catalog.reader(caller);
        let found = reader
            .read_alert("readAlertReach", id, |records, alert| {
                records.entries_of(alert)
            })
            .await?;

        // Every node would count as having all of no entries.
        if found.entries.is_empty() {
            let detail = format!("record {id} was not found on this node");
            return Err(ServiceError::not_found(detail));
        }

        self.mesh.reach(id, found.entries, found.keys).await
    }
}

/// Returns the progress of each member of an alert's audience.
fn progress(frontiers: &MemberFrontiers, alert: &ListItem) -> BTreeMap<MemberCode, MemberProgress> {
    let without_key = frontiers.without_key(alert);
    let lacking = frontiers.lacking(alert);

    let mut members = BTreeMap::new();
    for member in frontiers.readers(alert.audience.as_ref()) {
        let response = alert.responses.get(&member);
        let mark = match response {
            _ if without_key.contains(&member) => AlertProgress::Missing,
            Some(response) if response.is_acknowledged && !response.is_outdated => {
                AlertProgress::Acknowledged
            }
            _ if lacking.contains(&member) => AlertProgress::Missing,
            _ => AlertProgress::Received,
        };

        let assessment = response.and_then(|response| response.assessment);
        let at = response.map(|response| response.at);
        members.insert(
            member,
            MemberProgress {
                mark,
                assessment,
                at,
            },
        );
    }

    members
}
