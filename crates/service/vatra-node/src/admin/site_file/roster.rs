//! The recipients of stored pagers, compared with today's contacts.
//!
//! A recipient is resolved once, when its pager is written. Since then, the officer may have left or changed their name.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Map, Value};
use vatra_api_types::ServiceError;
use vatra_protocol::RecordId;
use vatra_runtime::caller::Caller;
use vatra_schema::enums::ContactStatus;
use vatra_schema::view::ContactView;

use crate::delivery::Fields;
use crate::desk::{Desk, find_contacts};

/// The member of the exported settings that names the recipients who were left out.
const DEPARTED: &str = "departed_recipients";

/// This member's contacts, as one caller may know them.
pub(super) struct Roster {
    visible: Vec<Arc<ContactView>>,
    /// The contacts who have not left, including those that the caller does not see.
    active: BTreeSet<RecordId>,
}

impl Roster {
    pub(super) async fn read(desk: &Desk, caller: &Caller) -> Result<Roster, ServiceError> {
        let visible = desk.read_contacts(caller, None).await?;

        // Only this tells an erased contact from one above the caller's clearance.
        let node = Caller::unrestricted(caller.name());
        let mut all = desk.read_contacts(&node, None).await?;
        all.retain(|contact| contact.status == ContactStatus::Active);

        let active = all.iter().map(|contact| contact.id).collect();
        Ok(Roster { visible, active })
    }

    /// Returns `fields` without the names that the caller may not know.
    ///
    /// Fails if an active recipient is among those, because the caller could then not declare the pager.
    pub(super) fn disclose(&self, mut fields: Fields) -> Result<Fields, ServiceError> {
        let visible = BTreeSet::from_iter(self.visible.iter().map(|contact| contact.id));
        let is_hidden = |id: &RecordId| self.active.contains(id) && !visible.contains(id);
        if fields.contacts().keys().any(is_hidden) {
            let detail = "the contact of one of its recipients is above the token's clearance";
            return Err(ServiceError::forbidden(detail)
                .with_remedy("use a token that is cleared for all of its recipients"));
        }

        fields.hide_recipients(&visible);
        Ok(fields)
    }

    /// Returns the redacted `fields`, with only such recipients as a declaration can have.
    pub(super) fn export(&self, fields: &Fields) -> Map<String, Value> {
        let mut settings = fields.redacted();
        let attention = settings.get_mut("attention");
        let Some(Value::Object(recipients)) = attention.and_then(|it| it.get_mut("recipients"))
        else {
            return settings;
        };

        let mut departed = Vec::new();
        for (id, name) in fields.contacts() {
            if !self.active.contains(&id) {
                recipients.remove(&name);
                departed.push(name);
            } else if find_contacts(&self.visible, &name) != [id] {
                // The name has changed, or another contact has it too.
                recipients.remove(&name);
                recipients.insert(id.to_string(), Value::Null);
            }
        }

        if !departed.is_empty() {
            settings.insert(DEPARTED.to_owned(), departed.into());
        }
        settings
    }
}
