//! The comments on an alert, and the alerts that are related to it.

use std::collections::BTreeMap;

use vatra_api_types::{
    AlertRelation, Comments, RelatedAlert, RelatedAlerts, ServiceError, ThreadComment,
};
use vatra_core::local::LocalError;
use vatra_protocol::{MemberCode, RecordId};
use vatra_runtime::caller::Caller;
use vatra_runtime::errors::service_error;
use vatra_schema::response_elements::Comment;
use vatra_schema::view::AlertView;

use super::Desk;
use crate::read::{Disclosed, VisibleRecords};

/// Maximum number of one member's alerts that are listed because they link to an alert.
const INCOMING_LINKS_MAX: usize = 50;

impl Desk {
    /// Returns the comment thread of an alert.
    pub async fn comments(&self, caller: &Caller, id: RecordId) -> Result<Comments, ServiceError> {
        let reader = self.catalog.reader(caller);

        reader
            .read_alert("listComments", id, |_, alert| {
                let mut items = Vec::new();
                for (member, comment) in alert.comments() {
                    let Comment {
                        id,
                        at,
                        by,
                        credential,
                        to,
                        text,
                        ..
                    } = comment.clone();
                    items.push(ThreadComment {
                        member,
                        id,
                        at,
                        by,
                        credential,
                        to,
                        text,
                    });
                }

                Ok(Comments {
                    tlp: alert.tlp,
                    items,
                })
            })
            .await
    }

    /// Returns the alerts that an alert links to, and those that link to it.
    pub async fn related(
        &self,
        caller: &Caller,
        id: RecordId,
    ) -> Result<RelatedAlerts, ServiceError> {
        let reader = self.catalog.reader(caller);

        reader
            .read("listRelatedAlerts", move |records| {
                let alert = records
                    .alert(id)?
                    .ok_or_else(|| service_error(LocalError::NotFound(id)))?;
                let related = related(records, &alert)?;

                let records = related
                    .items
                    .iter()
                    .map(|item| (item.id, item.tlp))
                    .collect();
                Ok(Disclosed {
                    value: related,
                    records,
                })
            })
            .await
    }
}

fn related(records: &VisibleRecords<'_>, alert: &AlertView) -> anyhow::Result<RelatedAlerts> {
    let mut candidates = Vec::from_iter(alert.supersedes.iter().chain(&alert.related).copied());
    let mut incoming = BTreeMap::<MemberCode, usize>::new();
    let index_behind = records.scan_links_to(alert.id, |row| {
        let count = incoming.entry(row.summary.owner).or_default();
        *count += 1;

        if *count <= INCOMING_LINKS_MAX {
            candidates.push(row.record);
        }
    })?;

    let mut items: Vec<RelatedAlert> = Vec::new();
    for id in candidates {
        if id == alert.id || items.iter().any(|item| item.id == id) {
            continue;
        }

        let Some(other) = records.alert(id)? else {
            continue;
        };
        let Some(relation) = relation(alert, &other) else {
            continue;
        };

        let AlertView {
            code,
            owner,
            status,
            severity,
            tlp,
            handling,
            title,
            ..
        } = *other;
        items.push(RelatedAlert {
            relation,
            id,
            code,
            owner,
            status,
            severity,
            tlp,
            handling,
            title,
        });
    }

    Ok(RelatedAlerts {
        items,
        index_behind,
    })
}

fn relation(alert: &AlertView, other: &AlertView) -> Option<AlertRelation> {
    // Any member can claim to supersede an alert, so trust that only from its writers.
    let replaces = |new: &AlertView, old: &AlertView| {
        new.supersedes.contains(&old.id) && old.writers.contains(&new.owner)
    };
    let links = |from: &AlertView, to: &AlertView| {
        from.related.contains(&to.id) || from.supersedes.contains(&to.id)
    };

    if replaces(alert, other) {
        Some(AlertRelation::Supersedes)
    } else if replaces(other, alert) {
        Some(AlertRelation::SupersededBy)
    } else if links(alert, other) {
        Some(AlertRelation::LinksTo)
    } else if links(other, alert) && other.exercise == alert.exercise {
        Some(AlertRelation::LinkedFrom)
    } else {
        None
    }
}
