//! The effect of a member's removal or demotion on the views of its records (docs/design/trust.md).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::charter::Charter;

use crate::enums::{AlertStatus, ContactStatus};
use crate::view::View;

/// Status of a record's owner that is no longer a full member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OwnerStatus {
    /// The owner was removed from the federation.
    Removed,
    /// The owner is an observer, and cannot change the record.
    Observer,
}

/// Reason why a record ended although none of its writers ended it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EndReason {
    /// The owner was removed from the federation, and no other writer remained.
    MemberRemoved,
    /// The alert was imported again after its owner had ended or erased it.
    Tombstone,
}

impl View {
    /// Ends an active record that has lost all its writers, or marks it if its owner is no longer a full member.
    ///
    /// `term` is the owner's term in which the record was created. The result depends on the charter instead of on the
    /// record's changes, so it does not affect the digest.
    pub fn apply_charter(&mut self, charter: &Charter, term: u16) {
        let owner = self.owner();
        let current = charter.current();
        let status = if current.member(owner).is_some() {
            OwnerStatus::Observer
        } else {
            OwnerStatus::Removed
        };
        let status = (!current.is_full_member(owner)).then_some(status);
        match self {
            View::Alert(alert) if alert.status == AlertStatus::Active => {
                if charter.is_orphaned(owner, term, &alert.writers) {
                    alert.status = AlertStatus::Cancelled;
                    alert.end_reason = Some(EndReason::MemberRemoved);
                    alert.was_disputed = std::mem::take(&mut alert.cancel_disputed);
                } else {
                    alert.owner_status = status;
                }
            }
            View::Contact(contact) if contact.status == ContactStatus::Active => {
                if charter.is_orphaned(owner, term, &contact.writers) {
                    contact.status = ContactStatus::Left;
                    contact.end_reason = Some(EndReason::MemberRemoved);
                } else {
                    contact.owner_status = status;
                }
            }
            _ => {}
        }
    }

    /// Returns the view as it was before [`View::apply_charter`], or `None` if that changed nothing.
    pub(super) fn without_charter(&self) -> Option<View> {
        match self {
            View::Alert(alert) if alert.end_reason.is_some() || alert.owner_status.is_some() => {
                let mut alert = alert.clone();
                alert.status = AlertStatus::Active;
                alert.end_reason = None;
                alert.owner_status = None;
                alert.cancel_disputed |= std::mem::take(&mut alert.was_disputed);
                Some(View::Alert(alert))
            }
            View::Contact(contact)
                if contact.end_reason.is_some() || contact.owner_status.is_some() =>
            {
                let mut contact = contact.clone();
                contact.status = ContactStatus::Active;
                contact.end_reason = None;
                contact.owner_status = None;
                Some(View::Contact(contact))
            }
            _ => None,
        }
    }
}
