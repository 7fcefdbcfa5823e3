//! How the contacts of a file relate to those that this member already has.

use std::collections::BTreeMap;

use vatra_api_types::routes::{ReadMe, ReadRoster};
use vatra_api_types::{Filters, ListParameters, PageLimit};
use vatra_formats::export::tlp_label;
use vatra_formats::import::roster::{ROW_PREFIX, name_words};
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

    /// Returns the contact that an import of `draft` updates. A sealed contact and an open one are different records.
    fn earlier(&self, draft: &ContactDraft) -> Option<&ContactView> {
        let mut imported = self
            .namesakes(draft)
            .filter(|it| it.external_id == draft.external_id);
        imported.find(|it| it.audience.is_some() == draft.audience.is_some())
    }

    /// Returns the result of a dry run.
    pub(super) fn forecast(&self, draft: &ContactDraft) -> &'static str {
        match self.earlier(draft) {
            Some(_) => "exists",
            None => "not added",
        }
    }

    /// Says why importing the row `draft` leaves the roster in another state than the table, if it does.
    pub(super) fn warning(&self, draft: &ContactDraft) -> Option<String> {
        let name = &draft.name;
        draft
            .external_id
            .as_ref()
            .filter(|id| id.starts_with(ROW_PREFIX))?;

        if let Some(earlier) = self.earlier(draft) {
            let has_left = earlier.status == ContactStatus::Left;
            return has_left
                .then(|| format!("{name} was removed from the roster, and stays removed"));
        }

        // Shifts and pagers refer to the other contact, so an import must not remove it.
        let other = self
            .namesakes(draft)
            .find(|it| it.status == ContactStatus::Active)?;
        Some(format!(
            "{name} is added beside the {} contact {code} of that name, which keeps its details and shifts; if they are \
             one person, run `vatra contact remove {code}`",
            tlp_label(other.tlp),
            code = other.id.code()
        ))
    }
}
