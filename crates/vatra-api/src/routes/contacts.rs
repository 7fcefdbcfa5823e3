//! Handlers for the contact and roster routes.

use std::sync::Arc;

use serde_json::json;
use vatra_api_types::routes::{
    CreateContact, ExtractContacts, ListContacts, ReadContact, ReadRoster, RemoveContact,
    UpdateContact,
};
use vatra_api_types::{
    ExtractedContacts, ListParameters, PageResponse, Problem, Receipt, RosterPage, Stored,
};
use vatra_formats::import::vcard::{self, Cards};
use vatra_model::view::ContactView;

use crate::context::Call;
use crate::response::{Handled, Reply, filter_problem};
use crate::routes::pages::{
    RecordList, list_query, more_records, page_reply, record_page, to_chunk,
};
use crate::routes::records::{located, update_reply, view_reply};
use crate::service::{ListQuery, NewContact, Service, blocking, idempotent_nonce};

pub(crate) async fn list<S: Service>(
    call: Call<S>,
    ListContacts { query }: ListContacts,
) -> Handled<PageResponse<Stored<ContactView>>> {
    record_page(&call, RecordList::Contacts, contact_query(&call, query)?).await
}

pub(crate) async fn create<S: Service>(
    call: Call<S>,
    CreateContact { key, body: draft }: CreateContact,
) -> Handled<Receipt> {
    let nonce = key.map(|key| idempotent_nonce(&call.caller, &key.0, 0));
    let receipt = call
        .service()
        .create_contact(&call.caller, NewContact { draft, nonce })
        .await?;
    Ok(located(Reply::json(&receipt), "/api/v1/contacts", &receipt))
}

pub(crate) async fn extract<S: Service>(
    call: Call<S>,
    ExtractContacts { body }: ExtractContacts,
) -> Handled<ExtractedContacts> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let Cards { contacts, warnings } =
        blocking(Arc::new(body.text), |text| Ok(vcard::read(text)?)).await?;
    Ok(Reply::json(&ExtractedContacts { contacts, warnings }))
}

pub(crate) async fn read<S: Service>(
    call: Call<S>,
    ReadContact { id }: ReadContact,
) -> Handled<Stored<ContactView>> {
    let view = call.service().contact(id).await?;
    let view = view.filter(|view| view.summary.tlp <= call.caller.clearance());
    let view =
        view.ok_or_else(|| Problem::not_found(format!("contact {id} not found on this node")))?;
    Ok(view_reply(&view))
}

pub(crate) async fn update<S: Service>(
    call: Call<S>,
    UpdateContact { id, if_match, body }: UpdateContact,
) -> Handled<Receipt> {
    let outcome = call
        .service()
        .update_contact(&call.caller, id, body, if_match.clone())
        .await;
    update_reply(&if_match, outcome, || call.api.shared.service.contact(id)).await
}

pub(crate) async fn remove<S: Service>(
    call: Call<S>,
    RemoveContact { id, if_match }: RemoveContact,
) -> Handled<Receipt> {
    let outcome = call
        .service()
        .remove_contact(&call.caller, id, if_match.clone())
        .await;
    update_reply(&if_match, outcome, || call.api.shared.service.contact(id)).await
}

pub(crate) async fn roster<S: Service>(
    call: Call<S>,
    ReadRoster { member, mut query }: ReadRoster,
) -> Handled<RosterPage> {
    query.filters = query.filters.with("owner", member);
    let query = contact_query(&call, query)?;
    let roster = call.service().roster(member, query.clone()).await?;
    let start = format!(
        "{{\"member\":\"{member}\",\"heard_at\":{},",
        json!(roster.heard_at)
    );
    let first = to_chunk(call.service(), &call.caller, "readRoster", roster.page);
    let (limit, more) = (
        query.limit,
        more_records(&call.api, &call.caller, RecordList::Contacts, query),
    );
    page_reply(&call.api, &call.caller, &start, limit, first, more)
}

/// Validates the parameters of a list of contacts. Those with the status `left` are excluded unless the client filters by status.
fn contact_query<S: Service>(
    call: &Call<S>,
    parameters: ListParameters,
) -> Result<ListQuery, Problem> {
    let mut query = list_query(call, parameters)?;
    if !query.filter.has("status") {
        query
            .filter
            .add("status", "active,expired")
            .map_err(filter_problem)?;
    }
    Ok(query)
}
