//! Handlers for the contact and roster routes.

use axum::response::Response;
use serde_json::json;
use vatra_model::RecordKind;
use vatra_model::draft::{ContactDraft, ContactPatch};

use crate::alerts::{create_response, if_match, update_response, view_response};
use crate::api::Call;
use crate::audiences::patch_problem;
use crate::pages;
use crate::problem::Problem;
use crate::service::{ListQuery, NewContact, Service};

pub(crate) async fn list<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let query = call.contact_query()?;
    pages::records((&call.api, &call.caller), RecordKind::Contact, query).await
}

pub(crate) async fn create<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let nonce = call.nonce()?;
    let draft = ContactDraft::from_json(&call.json_body().await?)?;
    let receipt = call.service().create_contact(&call.caller, NewContact { draft, nonce }).await?;
    Ok(create_response(&receipt, "/api/v1/contacts"))
}

pub(crate) async fn read<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record_id()?;
    let view = call.service().contact(id).await?;
    let view = view.filter(|view| view.summary.tlp <= call.caller.clearance());
    let view = view.ok_or_else(|| Problem::not_found(format!("contact {id} not found on this node")))?;
    Ok(view_response(&view))
}

pub(crate) async fn update<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record_id()?;
    let patch = ContactPatch::from_json(&call.json_body().await?).map_err(patch_problem)?;
    let if_match = if_match(call.request.headers())?;
    let service = call.service();
    let outcome = service.update_contact(&call.caller, id, patch, if_match.clone()).await;
    update_response(&if_match, outcome, || service.contact(id)).await
}

pub(crate) async fn remove<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record_id()?;
    let if_match = if_match(call.request.headers())?;
    let service = call.service();
    let outcome = service.remove_contact(&call.caller, id, if_match.clone()).await;
    update_response(&if_match, outcome, || service.contact(id)).await
}

pub(crate) async fn roster<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let member = call.member_code()?;
    let mut query = call.contact_query()?;
    query.filter.add("owner", member.as_str())?;
    let roster = call.service().roster(member, query.clone()).await?;
    let heard_at = json!(roster.heard_at);
    let start = format!("{{\"member\":\"{member}\",\"heard_at\":{heard_at},");
    let more = pages::more_records((&call.api, &call.caller), RecordKind::Contact, query.clone());
    let first = pages::to_chunk(call.service(), &call.caller, "readRoster", roster.page);
    pages::page_response((&call.api, &call.caller), &start, query.limit, first, more)
}

impl<S: Service> Call<S> {
    /// Parses a list query for contacts. Contacts with the status `left` are excluded unless the client filters by
    /// status.
    fn contact_query(&self) -> Result<ListQuery, Problem> {
        let mut query = self.list_query()?;
        if !query.filter.has("status") {
            query.filter.add("status", "active,expired")?;
        }
        Ok(query)
    }
}
