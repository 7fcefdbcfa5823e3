//! Handlers for the contact and roster routes.

use serde_json::json;
use vatra_api_types::routes::{
    CreateContact, ExtractContacts, ImportRota, ListContacts, OutlineTable, ReadContact,
    ReadRoster, RemoveContact, UpdateContact,
};
use vatra_api_types::{
    ExtractedContacts, ListParameters, PageResponse, Problem, RosterPage, Rota, Stored,
    TableOutline, WriteResult,
};
use vatra_node::desk::{extract_contacts, outline_table};
use vatra_node::read::ListQuery;
use vatra_node::records::{NewContact, idempotent_nonce};
use vatra_schema::RecordKind;
use vatra_schema::view::ContactView;

use crate::blocking::blocking;
use crate::context::Call;
use crate::response::{Handled, Reply, filter_problem};
use crate::routes::pages::{
    RecordList, list_query, more_records, page_reply, record_page, to_chunk,
};
use crate::routes::records::{located, update_reply, view_reply};

pub(crate) async fn list(
    call: Call,
    ListContacts { query }: ListContacts,
) -> Handled<PageResponse<Stored<ContactView>>> {
    record_page(&call, RecordList::Contacts, contact_query(&call, query)?).await
}

pub(crate) async fn create(
    call: Call,
    CreateContact { key, body: draft }: CreateContact,
) -> Handled<WriteResult> {
    let nonce = key.map(|key| idempotent_nonce(&call.caller, &key.0, 0));
    let written = call
        .node()
        .desk()
        .create_contact(&call.caller, NewContact { draft, nonce })
        .await?;
    Ok(located(Reply::json(&written), "/api/v1/contacts", &written))
}

pub(crate) async fn extract(
    call: Call,
    ExtractContacts { body }: ExtractContacts,
) -> Handled<ExtractedContacts> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let roster = call.node().desk().read_contacts(&call.caller, None).await?;
    let contacts = blocking(move || Ok(extract_contacts(body, &roster)?)).await?;
    Ok(Reply::json(&contacts))
}

pub(crate) async fn outline(
    call: Call,
    OutlineTable { body }: OutlineTable,
) -> Handled<TableOutline> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let outline = blocking(move || Ok(outline_table(body)?)).await?;
    Ok(Reply::json(&outline))
}

pub(crate) async fn read(
    call: Call,
    ReadContact { id }: ReadContact,
) -> Handled<Stored<ContactView>> {
    let view = call.reader().contact(id).await?;
    let view =
        view.ok_or_else(|| Problem::not_found(format!("contact {id} not found on this node")))?;
    Ok(view_reply(&view))
}

pub(crate) async fn update(
    call: Call,
    UpdateContact { id, if_match, body }: UpdateContact,
) -> Handled<WriteResult> {
    let outcome = call
        .node()
        .desk()
        .update_contact(&call.caller, id, body, if_match.clone())
        .await;
    update_reply(call.reader(), id, RecordKind::Contact, &if_match, outcome).await
}

pub(crate) async fn remove(
    call: Call,
    RemoveContact { id, if_match }: RemoveContact,
) -> Handled<WriteResult> {
    let outcome = call
        .node()
        .records()
        .remove_contact(&call.caller, id, if_match.clone())
        .await;
    update_reply(call.reader(), id, RecordKind::Contact, &if_match, outcome).await
}

pub(crate) async fn roster(
    call: Call,
    ReadRoster { member, mut query }: ReadRoster,
) -> Handled<RosterPage> {
    query.filters = query.filters.with("owner", member);
    let query = contact_query(&call, query)?;
    let roster = call
        .node()
        .desk()
        .roster(&call.caller, member, query.clone())
        .await?;
    let start = format!(
        "{{\"member\":\"{member}\",\"last_seen_at\":{},",
        json!(roster.last_seen_at)
    );

    let first = to_chunk(roster.page);
    let limit = query.limit;
    let more = more_records(&call.api, &call.caller, RecordList::Contacts, query);
    page_reply(&call.api, &call.caller, &start, limit, first, more)
}

/// Validates the parameters of a list of contacts. Those with the status `left` are excluded unless the client filters by status.
fn contact_query(call: &Call, parameters: ListParameters) -> Result<ListQuery, Problem> {
    let mut query = list_query(call, parameters)?;
    if !query.filter.has("status") {
        query
            .filter
            .add("status", "active,expired")
            .map_err(filter_problem)?;
    }
    Ok(query)
}

pub(crate) async fn import_rota(call: Call, ImportRota { id, body }: ImportRota) -> Handled<Rota> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let rota = call
        .node()
        .desk()
        .import_rota(&call.caller, id, body)
        .await?;
    Ok(Reply::json(&rota))
}
