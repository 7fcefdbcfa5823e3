//! Routes of contacts and rosters.

use axum::response::Response;
use serde_json::json;
use vatra_model::RecordKind;
use vatra_model::draft::{ContactDraft, ContactPatch};

use crate::alerts::{answer_change, created, if_match, one_view};
use crate::api::Call;
use crate::audiences::refuse_patch;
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
    Ok(created(&receipt, "/api/v1/contacts"))
}

pub(crate) async fn read<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record()?;
    let view = call.service().contact(id).await?;
    let view = view.filter(|view| view.summary.tlp <= call.caller.clearance());
    let view = view.ok_or_else(|| Problem::not_found(format!("no contact {id} is held here")))?;
    Ok(one_view(&view))
}

pub(crate) async fn update<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record()?;
    let patch = ContactPatch::from_json(&call.json_body().await?).map_err(refuse_patch)?;
    let if_match = if_match(call.request.headers())?;
    let service = call.service();
    let outcome = service.update_contact(&call.caller, id, patch, if_match.clone()).await;
    answer_change(&if_match, outcome, || service.contact(id)).await
}

pub(crate) async fn remove<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record()?;
    let if_match = if_match(call.request.headers())?;
    let service = call.service();
    let outcome = service.remove_contact(&call.caller, id, if_match.clone()).await;
    answer_change(&if_match, outcome, || service.contact(id)).await
}

pub(crate) async fn roster<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let member = call.member()?;
    let mut query = call.contact_query()?;
    query.filter.add("owner", member.as_str())?;
    let roster = call.service().roster(member, query.clone()).await?;
    let heard_at = json!(roster.heard_at);
    let start = format!("{{\"member\":\"{member}\",\"heard_at\":{heard_at},");
    let more = pages::more_records((&call.api, &call.caller), RecordKind::Contact, query.clone());
    pages::answer((&call.api, &call.caller), &start, query.limit, pages::to_piece(roster.page), more)
}

impl<S: Service> Call<S> {
    /// As for any list; contacts that have left are shown only when a status is asked for.
    fn contact_query(&self) -> Result<ListQuery, Problem> {
        let mut query = self.list_query()?;
        if !query.filter.has("status") {
            query.filter.add("status", "active,expired")?;
        }
        Ok(query)
    }
}
