//! Handlers for the state and maintenance of the node, its metrics and probes, and the OpenAPI document.

mod metrics;

use std::sync::LazyLock;

use axum::http::StatusCode;
use vatra_api_types::routes::{
    Diagnose, EndRecovery, ListContactChanges, ListLogs, Live, ReadMetrics, ReadOpenapi,
    ReadStatus, Ready, Reload, UpdateCharter, WriteSnapshot,
};
use vatra_api_types::{
    CharterUpdate, ContactChanges, Diagnosis, Logs, Problem, Raw, RecoveryEnded, ReloadResult,
    StatusResponse, StreamsStatus,
};
use vatra_node::admin::LogsQuery;
use vatra_protocol::Seq;

use self::metrics::{Format, delivery_metrics, sink_metrics, source_metrics, status_metrics};
use crate::context::Call;
use crate::response::{Handled, JSON, Reply};

pub(crate) async fn status(call: Call, _: ReadStatus) -> Handled<StatusResponse> {
    let status = call.node().admin().status(&call.caller).await?;
    let hub = call.node().stream_stats();
    let streams = StreamsStatus {
        subscribers: hub.subscribers,
        lagged: hub.lagged_count,
        rejected: hub.rejected_count,
    };
    Ok(Reply::json(&StatusResponse { status, streams }))
}

pub(crate) async fn diagnose(call: Call, _: Diagnose) -> Handled<Diagnosis> {
    Ok(Reply::json(
        &call.node().admin().diagnose(&call.caller).await?,
    ))
}

pub(crate) async fn logs(
    call: Call,
    ListLogs {
        node,
        log,
        seq,
        from,
        to,
        hash,
    }: ListLogs,
) -> Handled<Logs> {
    match (log, seq.or(from)) {
        (Some(_), None) => {
            return Err(Problem::parameter(
                "seq",
                "seq or from is required when log is given",
            ));
        }
        (None, Some(_)) => {
            return Err(Problem::parameter(
                "log",
                "log is required when seq or from is given",
            ));
        }
        _ => {}
    }

    let query = LogsQuery {
        node,
        entry: log.zip(seq.map(Seq)),
        count_from: log.zip(from.map(Seq)),
        count_to: to.map(Seq),
        count_hash: hash,
    };
    let admin = call.node().admin();

    // Ask for the confirmations first, so that the logs include everything that they cover.
    let unconfirmed = match node {
        Some(node) => Some(admin.unconfirmed(node).await?),
        None => None,
    };
    let logs = admin.logs(query).await?;
    Ok(Reply::json(&Logs { logs, unconfirmed }))
}

pub(crate) async fn end_recovery(call: Call, _: EndRecovery) -> Handled<RecoveryEnded> {
    let was_recovering = call.node().admin().end_recovery().await?;
    Ok(Reply::json(&RecoveryEnded { was_recovering }))
}

pub(crate) async fn contact_changes(
    call: Call,
    ListContactChanges { member }: ListContactChanges,
) -> Handled<ContactChanges> {
    let contacts = call.reader().erasable_contacts(member).await?;
    Ok(Reply::json(&ContactChanges { contacts }))
}

pub(crate) async fn reload(call: Call, _: Reload) -> Handled<ReloadResult> {
    Ok(Reply::json(&call.node().admin().reload().await?))
}

pub(crate) async fn update_charter(call: Call, request: UpdateCharter) -> Handled<CharterUpdate> {
    let update = call.node().admin().update_charter(request.body.0).await?;
    Ok(Reply::json(&update))
}

pub(crate) async fn snapshot(call: Call, _: WriteSnapshot) -> Handled<Raw> {
    call.node().admin().write_snapshot(&call.caller).await?;
    call.node().inbox().prepare_backup().await;
    Ok(Reply::encoded(JSON, "{}"))
}

pub(crate) async fn openapi(_: Call, _: ReadOpenapi) -> Handled<Raw> {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| crate::openapi::document().to_string());
    Ok(Reply::encoded(JSON, DOCUMENT.as_str()))
}

pub(crate) async fn metrics(call: Call, _: ReadMetrics) -> Handled<Raw> {
    let shared = &call.api.shared;
    shared
        .metrics
        .update_stream_stats(shared.node.stream_stats());

    // A scrape without the findings would look healthy, so it fails instead.
    let status = status_metrics(&call.node().admin().status(&call.caller).await?);
    let format = Format::negotiate(call.request.headers());
    let sinks = sink_metrics(call.node().subscriptions().list());
    let delays = delivery_metrics(&call.node().subscriptions().delays());
    let sources = source_metrics(call.node().sources().list());
    let text = format.encode(&[&shared.registry, &status, &sinks, &delays, &sources]);
    Ok(Reply::encoded(
        format.media_type(),
        text.map_err(|_| Problem::fault("failed to encode metrics"))?,
    ))
}

pub(crate) async fn live(_: Call, _: Live) -> Handled<Raw> {
    Ok(Reply::encoded("text/plain", "live\n"))
}

pub(crate) async fn ready(call: Call, Ready { connected }: Ready) -> Handled<Raw> {
    // Anybody can call this, so the response has only the code of a finding.
    let readiness = call.node().admin().readiness();
    if let Some(code) = readiness.failure {
        return Err(not_ready(format!("the node cannot store alerts: {code}")));
    }
    if connected && let Some(code) = readiness.limitation {
        return Err(not_ready(format!(
            "the node cannot show every alert: {code}"
        )));
    }

    // Isolation comes last, because `haproxy.cfg` recognises by this text the nodes that lack nothing else.
    if connected && readiness.is_isolated {
        return Err(not_ready(
            "the node is isolated from all other members".to_owned(),
        ));
    }

    Ok(Reply::encoded("text/plain", "ready\n"))
}

fn not_ready(detail: String) -> Problem {
    Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "not-ready",
        "Not ready",
        detail,
    )
    .with_retry_after(1)
}
