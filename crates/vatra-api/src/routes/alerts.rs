//! Handlers for the alert routes. Bulk publishing is in the `bulk` module.

use futures::FutureExt as _;
use vatra_api_types::limits::PAGE_CHUNK_BYTES;
use vatra_api_types::routes::{
    CancelAlert, CreateAlert, ListAlerts, PutAlert, ReadAlert, ReadAlertHistory,
    ReadAlertIndicators, ReadAlertReach, ReaddressAlert, ResolveAlert, RespondToAlert, UpdateAlert,
};
use vatra_api_types::{
    AlertDetail, AlertListItem, ClosingBody, CreateOutcome, HistoryItem, IfMatch, IndicatorPage,
    PageResponse, Problem, Reach, ReaddressResult, Receipt, check_reason,
};
use vatra_model::RecordId;
use vatra_model::view::with_field;

use crate::context::{Api, Call};
use crate::response::{Handled, Reply};
use crate::routes::pages::{
    Chunk, ReadChunk, RecordList, list_query, page_position, page_reply, record_page,
};
use crate::routes::records::{located, update_reply, view_reply};
use crate::service::{
    CloseAction, HistoryQuery, IndicatorsQuery, NewAlert, OnExisting, Service, ViewJson,
    idempotent_nonce,
};

pub(crate) async fn create<S: Service>(
    call: Call<S>,
    CreateAlert {
        key,
        preview,
        republish,
        body: draft,
    }: CreateAlert,
) -> Handled<CreateOutcome> {
    if preview {
        return Ok(Reply::json(&CreateOutcome::Preview(
            call.service().preview_alert(&call.caller, draft).await?,
        )));
    }
    let nonce = key.map(|key| idempotent_nonce(&call.caller, &key.0, 0));
    let on_existing = if republish {
        OnExisting::Republish
    } else {
        OnExisting::Keep
    };
    let receipt = call
        .service()
        .create_alert(
            &call.caller,
            NewAlert {
                draft,
                nonce,
                on_existing,
            },
            IfMatch::default(),
        )
        .await?;
    Ok(located(
        Reply::json(&CreateOutcome::Published(receipt.clone())),
        "/api/v1/alerts",
        &receipt,
    ))
}

/// Creates or updates (upserts) the alert with the external id given in the path.
pub(crate) async fn put<S: Service>(
    call: Call<S>,
    PutAlert {
        id,
        if_match,
        body: mut draft,
    }: PutAlert,
) -> Handled<Receipt> {
    if draft
        .external_id
        .as_ref()
        .is_some_and(|body_id| *body_id != id.0)
    {
        return Err(Problem::field(
            "external_id",
            "external_id in the body does not match the id in the path",
        ));
    }
    draft.external_id = Some(id.0);
    draft.check()?;
    let alert = NewAlert {
        draft,
        nonce: None,
        on_existing: OnExisting::Update,
    };
    let receipt = call
        .service()
        .create_alert(&call.caller, alert, if_match)
        .await?;
    Ok(located(Reply::json(&receipt), "/api/v1/alerts", &receipt))
}

pub(crate) async fn list<S: Service>(
    call: Call<S>,
    ListAlerts { query }: ListAlerts,
) -> Handled<PageResponse<AlertListItem>> {
    record_page(&call, RecordList::Alerts, list_query(&call, query)?).await
}

pub(crate) async fn read<S: Service>(
    call: Call<S>,
    ReadAlert { id }: ReadAlert,
) -> Handled<AlertDetail> {
    let mut view = readable_alert(&call, id).await?;
    if view.summary.has_conflicts {
        let writers = call
            .service()
            .conflict_writers(id, call.caller.clearance())
            .await?;
        view.json = with_field(view.json.to_vec(), "conflict_writers", &writers).into();
    }
    if let Some(claim) = call.service().claim_of(id) {
        view.json = with_field(view.json.to_vec(), "claim", &claim).into();
    }
    Ok(view_reply(&view))
}

pub(crate) async fn update<S: Service>(
    call: Call<S>,
    UpdateAlert { id, if_match, body }: UpdateAlert,
) -> Handled<Receipt> {
    let outcome = call
        .service()
        .update_alert(&call.caller, id, body, if_match.clone())
        .await;
    update_reply(&if_match, outcome, || call.api.shared.service.alert(id)).await
}

pub(crate) async fn respond<S: Service>(
    call: Call<S>,
    RespondToAlert { id, if_match, body }: RespondToAlert,
) -> Handled<Receipt> {
    let outcome = call
        .service()
        .respond(&call.caller, id, body, if_match.clone())
        .await;
    update_reply(&if_match, outcome, || call.api.shared.service.alert(id)).await
}

pub(crate) async fn cancel<S: Service>(
    call: Call<S>,
    CancelAlert { id, if_match, body }: CancelAlert,
) -> Handled<Receipt> {
    close(call, id, CloseAction::Cancel, body, if_match).await
}

pub(crate) async fn resolve<S: Service>(
    call: Call<S>,
    ResolveAlert { id, if_match, body }: ResolveAlert,
) -> Handled<Receipt> {
    close(call, id, CloseAction::Resolve, body, if_match).await
}

async fn close<S: Service>(
    call: Call<S>,
    id: RecordId,
    action: CloseAction,
    body: ClosingBody,
    if_match: IfMatch,
) -> Handled<Receipt> {
    body.reason.as_deref().map_or(Ok(()), check_reason)?;
    let outcome = call
        .service()
        .close_alert(&call.caller, id, action, body.reason, if_match.clone())
        .await;
    update_reply(&if_match, outcome, || call.api.shared.service.alert(id)).await
}

pub(crate) async fn readdress<S: Service>(
    call: Call<S>,
    ReaddressAlert { id, if_match, body }: ReaddressAlert,
) -> Handled<ReaddressResult> {
    body.reason.as_deref().map_or(Ok(()), check_reason)?;
    let result = call
        .service()
        .readdress_alert(&call.caller, id, body, if_match)
        .await?;
    Ok(Reply::json(&result)
        .created(result.receipt.created)
        .with_audit_detail(format!("replaced by {}", result.receipt.id)))
}

pub(crate) async fn indicators<S: Service>(
    call: Call<S>,
    ReadAlertIndicators { id, limit, cursor }: ReadAlertIndicators,
) -> Handled<IndicatorPage> {
    let query = IndicatorsQuery {
        after: cursor,
        limit: limit.unwrap_or_default().0,
        clearance: call.caller.clearance(),
    };
    Ok(Reply::json(
        &call
            .service()
            .indicators(id, query)
            .await?
            .ok_or_else(|| not_found(id))?,
    ))
}

pub(crate) async fn history<S: Service>(
    call: Call<S>,
    ReadAlertHistory { id, limit, cursor }: ReadAlertHistory,
) -> Handled<PageResponse<HistoryItem>> {
    let query = HistoryQuery {
        limit: limit.unwrap_or_default().0,
        after: page_position(&call, cursor)?,
        bytes_max: PAGE_CHUNK_BYTES,
        clearance: call.caller.clearance(),
    };
    readable_alert(&call, id).await?;
    let first = read_history(&call.api, id, query).await?;
    let api = call.api.clone();
    let read: ReadChunk = Box::new(move |after, limit| {
        let (api, query) = (
            api.clone(),
            HistoryQuery {
                after: Some(after),
                limit,
                ..query
            },
        );
        async move { read_history(&api, id, query).await }.boxed()
    });
    page_reply(&call.api, &call.caller, "{", query.limit, first, read)
}

async fn read_history<S: Service>(
    api: &Api<S>,
    id: RecordId,
    query: HistoryQuery,
) -> Result<Chunk, Problem> {
    let page = api.shared.service.history(id, query).await?;
    Ok(page.map(|item| {
        serde_json::to_vec(&item)
            .expect("history items have string keys, so serialisation cannot fail")
            .into()
    }))
}

pub(crate) async fn reach<S: Service>(
    call: Call<S>,
    ReadAlertReach { id }: ReadAlertReach,
) -> Handled<Reach> {
    readable_alert(&call, id).await?;
    Ok(Reply::json(&call.service().reach(id).await?))
}

/// Returns the view of an alert. An alert that exceeds the client's clearance is indistinguishable from a missing one.
pub(super) fn readable_alert<S: Service>(
    call: &Call<S>,
    id: RecordId,
) -> impl Future<Output = Result<ViewJson, Problem>> {
    let (service, clearance) = (call.service(), call.caller.clearance());
    async move {
        service
            .alert(id)
            .await?
            .filter(|view| view.summary.tlp <= clearance)
            .ok_or_else(|| not_found(id))
    }
}

fn not_found(id: RecordId) -> Problem {
    Problem::not_found(format!("alert {id} not found on this node"))
}
