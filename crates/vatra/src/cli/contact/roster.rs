//! How the contacts of a file relate to those that this member already has.

use vatra_api_types::routes::{ReadMe, ReadRoster};
use vatra_api_types::{Filters, ListParameters, PageLimit};
use vatra_formats::import::roster::{ROW_PREFIX, contact_for_row, name_words};
use vatra_protocol::FieldError;
use vatra_schema::draft::ContactDraft;
use vatra_schema::enums::ContactStatus;
use vatra_schema::view::ContactView;

use super::{LIST_ITEMS_MAX, PAGE_ITEMS_MAX};
use crate::cli::api::{Api, join_pages};

/// The contacts of this member, including those that have left.
pub(super) struct Roster(Vec<ContactView>);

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

        Ok(Roster(page.items.into_iter().map(|it| it.view).collect()))
    }

    /// Returns the contacts that earlier imports of `draft` have added.
    fn imported(&self, draft: &ContactDraft) -> impl Iterator<Item = &ContactView> {
        self.0
            .iter()
            .filter(|it| it.external_id == draft.external_id)
    }

    /// Returns the contact that an import of `draft` updates, or the node's refusal.
    fn earlier(&self, draft: &ContactDraft) -> Result<Option<&ContactView>, FieldError> {
        // A sealed contact and an open one are different records.
        let imported = self
            .imported(draft)
            .filter(|it| it.audience.is_some() == draft.audience.is_some());
        let imported = imported.max_by_key(|it| it.status == ContactStatus::Active);
        Ok(contact_for_row(draft, self.0.iter())?.or(imported))
    }

    /// Returns whether the row `draft` is for all members: its contact is, or it has none and says so itself.
    pub(super) fn is_open(&self, draft: &ContactDraft) -> bool {
        let is_open = match self.earlier(draft) {
            Ok(Some(contact)) => contact.audience.is_none(),
            _ => draft.tlp.is_some() && self.imported(draft).next().is_none(),
        };
        is_open && is_row(draft)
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

    /// Says why the row `draft`, whose import had this `result`, leaves the roster in another state than the table.
    pub(super) fn warning(&self, draft: &ContactDraft, result: &str) -> Option<String> {
        let name = &draft.name;
        if !is_row(draft) {
            return None;
        }
        if result == "exists" {
            let has_left = self.earlier(draft).ok()??.status == ContactStatus::Left;
            return has_left
                .then(|| format!("{name} was removed from the roster, and stays removed"));
        }
        if !matches!(result, "added" | "not added") {
            return None;
        }

        let words = name_words(name);
        let mut active = self
            .0
            .iter()
            .filter(|it| it.status == ContactStatus::Active);
        let other = active
            .find(|it| it.external_id != draft.external_id && name_words(&it.name) == words)?;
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
