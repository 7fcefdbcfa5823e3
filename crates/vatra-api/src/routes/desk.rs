//! Handlers for the duty desk: client identity, charter, audiences, alert board, mesh topology and shift report.

use vatra_api_types::limits::PAGE_BYTES_MAX;
use vatra_api_types::routes::{ListAudiences, ReadBoard, ReadCharter, ReadDuty, ReadMe, ReadMesh};
use vatra_api_types::{
    Audiences, BoardAlert, CharterStatus, DutyReport, Me, MeshStatus, PageResponse,
};

use crate::context::Call;
use crate::middleware::audit::audit_reads_by_id;
use crate::response::{Handled, Reply, filter_problem};
use crate::routes::pages::{RecordList, list_query, record_page};
use crate::service::Service;

pub(crate) async fn me<S: Service>(call: Call<S>, _: ReadMe) -> Handled<Me> {
    let caller = &call.caller;
    let identity = call.service().identity();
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

pub(crate) async fn charter<S: Service>(call: Call<S>, _: ReadCharter) -> Handled<CharterStatus> {
    Ok(Reply::json(&call.service().charter().await?))
}

pub(crate) async fn mesh<S: Service>(call: Call<S>, _: ReadMesh) -> Handled<MeshStatus> {
    Ok(Reply::json(&call.service().mesh().await?))
}

pub(crate) async fn audiences<S: Service>(call: Call<S>, _: ListAudiences) -> Handled<Audiences> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    Ok(Reply::json(&Audiences {
        items: call.service().audiences(call.caller.clearance()).await?,
    }))
}

pub(crate) async fn board<S: Service>(
    call: Call<S>,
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
    (query.is_by_urgency, query.bytes_max) = (!newest_first, PAGE_BYTES_MAX);
    record_page(&call, RecordList::Board, query).await
}

pub(crate) async fn duty<S: Service>(
    call: Call<S>,
    ReadDuty { since }: ReadDuty,
) -> Handled<DutyReport> {
    // The report reads as many alerts as a search, so it takes a search slot.
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let mut report = call.service().duty(&call.caller, since).await?;
    report.attention.inbox = crate::inbox::waiting(&call.api.shared.inbox, &call.caller).await;
    let alerts = [
        &report.new,
        &report.not_reached,
        &report.unanswered,
        &report.changed_since_answer,
    ];
    let contacts = report.on_call.iter().filter_map(|on_call| on_call.contact);
    let records = alerts
        .into_iter()
        .flatten()
        .map(|alert| alert.id)
        .chain(contacts);
    let records = records.chain(report.attention.items.iter().map(|item| item.alert));
    audit_reads_by_id(call.service(), &call.caller, "readDuty", records);
    Ok(Reply::json(&report))
}
