//! How the contacts of a file relate to those that this member already has.

use std::collections::BTreeMap;

use vatra_api_types::routes::{ReadMe, ReadRoster};
use vatra_api_types::{Filters, ListParameters, PageLimit};
use vatra_formats::import::roster::{ROW_PREFIX, contact_for_row, name_words};
use vatra_protocol::FieldError;
use vatra_schema::draft::ContactDraft;
use vatra_schema::enums::ContactStatus;
use vatra_schema::view::ContactView;

use super::{LIST_ITEMS_MAX, PAGE_ITEMS_MAX};
use crate::cli::api::{Api, join_pages};

/// The contacts of this member, including those that have left, by the words of their names.
pub(super) struct Roster(BTreeMap<Vec<String>, Vec<ContactView>>);

impl Roster {
    pub(super) fn read(api: &Api) -> anyhow::Result<Roster> {
        let member = api.call(ReadMe {})?.identity.member;
        let page = join_pages(None, LIST_ITEMS_MAX, |cursor, _| {
            let query = ListParameters {
                limit: Some(PageLimit(PAGE_ITEMS_MAX)),
                cursor,
                filters: Filters(vec![(
                    "status".to_owned(),
                    "active,expired,left".to_owned(),
                )]),
                ..ListParameters::default()
            };
            api.call(ReadRoster { member, query })
                .map(|roster| roster.page)
        })?;

        let mut contacts = BTreeMap::<_, Vec<ContactView>>::new();
        for contact in page.items {
            contacts
                .entry(name_words(&contact.name))
                .or_default()
                .push(contact.view);
        }
        Ok(Roster(contacts))
    }

    fn namesakes(&self, draft: &ContactDraft) -> impl Iterator<Item = &ContactView> {
        self.0.get(&name_words(&draft.name)).into_iter().flatten()
    }

    /// Returns the contact that an import of `draft` updates, or the node's refusal.
    fn earlier(&self, draft: &ContactDraft) -> Result<Option<&ContactView>, FieldError> {
        // A sealed contact and an open one are different records.
        let imported = self.namesakes(draft).find(|it| {
            it.external_id == draft.external_id && it.audience.is_some() == draft.audience.is_some()
        });
        Ok(contact_for_row(draft, self.namesakes(draft))?.or(imported))
    }

    /// Returns whether the row `draft` updates a contact that all members can read.
    pub(super) fn has_open_contact(&self, draft: &ContactDraft) -> bool {
        is_row(draft)
            && matches!(self.earlier(draft), Ok(Some(contact)) if contact.audience.is_none())
    }

    /// Returns the result of a dry run, and adds the reason for a refusal to `warnings`.
    pub(super) fn forecast(
        &self,
        draft: &ContactDraft,
        warnings: &mut Vec<String>,
    ) -> &'static str {
        match self.earlier(draft) {
            Ok(Some(_)) => "exists",
            Ok(None) => "not added",
            Err(error) => {
                warnings.push(format!("{} is refused: {error}", draft.name));
                "refused"
            }
        }
    }

    /// Says why importing the row `draft` leaves the roster in another state than the table, if it does.
    pub(super) fn warning(&self, draft: &ContactDraft) -> Option<String> {
        let name = &draft.name;
        if !is_row(draft) {
            return None;
        }

        if let Some(earlier) = self.earlier(draft).ok()? {
            let has_left = earlier.status == ContactStatus::Left;
            return has_left
                .then(|| format!("{name} was removed from the roster, and stays removed"));
        }

        let other = self
            .namesakes(draft)
            .find(|it| it.status == ContactStatus::Active)?;
        Some(format!(
            "{name} is added beside the contact {code}, which has that name but another organisation, team or ID; if they \
             are one person, run `vatra contact remove {code}`",
            code = other.id.code()
        ))
    }
}

fn is_row(draft: &ContactDraft) -> bool {
    let id = draft.external_id.as_deref();
    id.is_some_and(|id| id.starts_with(ROW_PREFIX))
}
