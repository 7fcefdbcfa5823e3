//! Handlers for the duty desk: client identity, charter, audiences, alert board, mesh topology and shift report.

use vatra_api_types::limits::PAGE_BYTES_MAX;
use vatra_api_types::routes::{
    AddNote, ListAudiences, ReadBoard, ReadCharter, ReadDuty, ReadMe, ReadMesh, ReadOnCall,
};
use vatra_api_types::{
    Audiences, BoardAlert, CharterStatus, DutyReport, IdempotencyKey, Me, MeshStatus, OnCallList,
    PageResponse, Problem, Role, WriteResult,
};
use vatra_node::records::idempotent_nonce;

use crate::context::Call;
use crate::response::{Handled, Reply, filter_problem};
use crate::routes::pages::{RecordList, list_query, record_page};

pub(crate) async fn me(call: Call, _: ReadMe) -> Handled<Me> {
    let caller = &call.caller;
    let identity = call.node().identity();
    let me = Me {
        name: caller.name().to_owned(),
        role: caller.role().as_str().into(),
        clearance: caller.clearance(),
        exercises: caller.is_for_exercises(),
        may_address: caller.may_address().map(<[_]>::to_vec),
        identity,
    };
    Ok(Reply::json(&me))
}

pub(crate) async fn charter(call: Call, request: ReadCharter) -> Handled<CharterStatus> {
    // The cutoffs describe logs, which are listed only for operators.
    if request.signed && !call.caller.role().includes(Role::Operator) {
        let problem = Problem::forbidden("the signed charter requires the operator role");
        return Err(problem.with_field("signed"));
    }

    let desk = call.node().desk();
    let mut status = desk.charter();
    if request.signed {
        status.signed = Some(desk.signed_charter());
    }

    Ok(Reply::json(&status))
}

pub(crate) async fn mesh(call: Call, _: ReadMesh) -> Handled<MeshStatus> {
    Ok(Reply::json(&call.node().desk().topology().await?))
}

pub(crate) async fn audiences(call: Call, _: ListAudiences) -> Handled<Audiences> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let audiences = call.node().desk().audiences(&call.caller).await?;
    Ok(Reply::json(&audiences))
}

pub(crate) async fn board(
    call: Call,
    ReadBoard {
        newest_first,
        query,
    }: ReadBoard,
) -> Handled<PageResponse<BoardAlert>> {
    let mut query = list_query(&call, query)?;
    if !query.filter.has("status") {
        query
            .filter
            .add("status", "active")
            .map_err(filter_problem)?;
    }

    // Each chunk sorts all matches, so read the page in one.
    query.is_by_urgency = !newest_first;
    query.bytes_max = PAGE_BYTES_MAX;
    record_page(&call, RecordList::Board, query).await
}

pub(crate) async fn duty(call: Call, ReadDuty { since }: ReadDuty) -> Handled<DutyReport> {
    // The report reads as many alerts as a search, so it takes a search slot.
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let mut report = call.node().desk().duty_report(&call.caller, since).await?;
    report.attention.inbox = call.node().inbox().waiting(&call.caller).await;
    Ok(Reply::json(&report))
}

pub(crate) async fn on_call(call: Call, _: ReadOnCall) -> Handled<OnCallList> {
    let items = call.node().desk().on_call(&call.caller).await?;
    Ok(Reply::json(&OnCallList { items }))
}

pub(crate) async fn add_note(call: Call, AddNote { body }: AddNote) -> Handled<WriteResult> {
    let key = IdempotencyKey::from_headers(call.request.headers())?;
    let nonce = key.map(|key| idempotent_nonce(&call.caller, &key.0, 0));

    let desk = call.node().desk();
    let written = desk.add_note(&call.caller, body, nonce).await?;
    Ok(Reply::json(&written))
}
