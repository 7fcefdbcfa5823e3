//! Streaming export and import of bundles (files of log entries for offline transfer).
//!
//! This module treats bundles as opaque bytes. The node encodes and verifies them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderName;
use bytes::Bytes;
use futures::stream;
use http_body_util::BodyExt as _;
use tokio::sync::{mpsc, oneshot, watch};
use vatra_api_types::limits::BUNDLE_CHUNKS_BUFFERED;
use vatra_api_types::routes::{ExportBundle, ImportBundle, ReadFrontier};
use vatra_api_types::{
    BUNDLE_TYPE, BundleImportProgress, BundleLine, ENTRIES_HEADER, Lines, NDJSON, Problem,
    RECEIPT_TYPE, Raw, ServiceError, ServiceErrorKind, check_content_type,
};
use vatra_runtime::bundles::{
    BundleChunk, BundleRequest, BundleUpload, LIMIT_FIELD, LIMIT_REMEDY, bundle_too_large,
};
use vatra_runtime::caller::Caller;

use crate::context::{Api, Call};
use crate::middleware::body::{check_content_encoding, check_content_length};
use crate::response::{Handled, Reply};

/// Interval between progress lines, which also act as a keep-alive.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn export(
    call: Call,
    ExportBundle {
        r#for: receiver,
        since,
    }: ExportBundle,
) -> Handled<Raw> {
    if since.is_some() && receiver.is_some() {
        return Err(Problem::parameter(
            "for",
            "the for parameter cannot be combined with a receipt in the request body",
        ));
    }

    let slot = call.api.shared.pools.bundles.acquire(&call.caller, 1)?;
    let export_request = BundleRequest {
        since: since.map(|file| file.0),
        receiver,
    };
    let download = call
        .node()
        .admin()
        .export_bundle(&call.caller, export_request)
        .await?;
    tracing::info!(
        caller = call.caller.name(),
        entries_max = download.entries_max,
        "exporting bundle"
    );

    let chunks = stream::unfold((download.chunks, slot), async |(mut chunks, slot)| {
        let chunk: BundleChunk = chunks.recv().await?;
        Some((chunk, (chunks, slot)))
    });
    let reply = Reply::encoded(BUNDLE_TYPE, Body::from_stream(chunks));
    let reply = reply.with_header(
        HeaderName::from_static(ENTRIES_HEADER),
        download.entries_max,
    );

    match receiver {
        Some(member) => Ok(reply.with_audit_detail(format!("for {member}"))),
        None => Ok(reply),
    }
}

pub(crate) async fn import(mut call: Call, _: ImportBundle) -> Handled<Lines<BundleLine>> {
    let bytes_max = call.api.shared.bundle_bytes_max.load(Ordering::Relaxed);
    let headers = call.request.headers();
    check_content_type(headers, &[BUNDLE_TYPE])?;
    check_content_encoding(headers)?;
    check_content_length(&call.request, bytes_max)
        .map_err(|problem| problem.with_field(LIMIT_FIELD).with_remedy(LIMIT_REMEDY))?;

    let slot = call.api.shared.pools.bundles.acquire(&call.caller, 1)?;
    let body = std::mem::take(call.request.body_mut());
    let api = call.api;
    let caller = call.caller;
    let (sender, chunks) = mpsc::channel(BUNDLE_CHUNKS_BUFFERED);
    let (started_tx, started_rx) = oneshot::channel();
    tokio::spawn(receive(
        body,
        sender,
        started_tx,
        bytes_max,
        api.shared.config.body_timeout,
    ));

    // Wait for the first body frame before responding. A client that sent `Expect: 100-continue` treats an earlier
    // response as a rejection and never sends the body.
    let _ = started_rx.await;
    let (sender, lines) = mpsc::channel(BUNDLE_CHUNKS_BUFFERED);

    // Import on a separate task, so that it completes even if the client disconnects.
    tokio::spawn(async move {
        run_import(&api, &caller, BundleUpload { chunks }, &sender).await;
        drop(slot);
    });

    let lines = stream::unfold(lines, async |mut lines| {
        let line: Bytes = lines.recv().await?;
        Some((Ok::<_, !>(line), lines))
    });
    Ok(Reply::encoded(NDJSON, Body::from_stream(lines)))
}

pub(crate) async fn frontier(call: Call, _: ReadFrontier) -> Handled<Raw> {
    Ok(Reply::encoded(
        RECEIPT_TYPE,
        call.node().admin().frontier_file().await?,
    ))
}

/// Forwards the request body to the node in chunks, and signals `started` after the first read.
///
/// If the node stops reading, the rest of the body is discarded, so that a client that is still sending can finish and
/// read the error.
async fn receive(
    mut body: Body,
    chunks: mpsc::Sender<BundleChunk>,
    started: oneshot::Sender<()>,
    bytes_max: u64,
    timeout: Duration,
) {
    let mut bytes = 0;
    let mut started = Some(started);
    let error = loop {
        let frame = tokio::time::timeout(timeout, body.frame()).await;

        // The receiver is gone if the client has disconnected.
        if let Some(started) = started.take() {
            let _ = started.send(());
        }

        match frame {
            Ok(None) => return,
            Ok(Some(Ok(frame))) => {
                let Ok(data) = frame.into_data() else {
                    continue;
                };
                bytes += data.len() as u64;
                if bytes > bytes_max {
                    break bundle_too_large(bytes_max);
                }
                // Sending fails if the node has already rejected the bundle. Keep draining the body.
                let _ = chunks.send(Ok(data)).await;
            }
            Ok(Some(Err(_broken))) => {
                break ServiceError::new(ServiceErrorKind::Invalid, "request body was truncated");
            }
            Err(_elapsed) => {
                let detail = format!("no data received for {} s", timeout.as_secs());
                break ServiceError::new(ServiceErrorKind::Invalid, detail);
            }
        }
    };
    let _ = chunks.send(Err(error)).await;
}

/// Runs the import and sends progress lines, followed by the result or the problem.
async fn run_import(api: &Api, caller: &Caller, upload: BundleUpload, lines: &mpsc::Sender<Bytes>) {
    let (progress, latest) = watch::channel(None);
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    ticks.reset();

    let import = api.shared.node.admin().import_bundle(upload, progress);
    let mut import = std::pin::pin!(import);
    let outcome = loop {
        tokio::select! {
            outcome = &mut import => break outcome,
            _ = ticks.tick() => {
                let step: Option<BundleImportProgress> = *latest.borrow();
                if let Some(step) = step {
                    // Drop the progress line if the client is not reading.
                    let _ = lines.try_send(encode_line(&BundleLine { progress: Some(step), ..BundleLine::default() }));
                }
            }
        }
    };

    let last = match outcome {
        Ok(imported) => {
            let new = imported.new;
            let duplicate = imported.duplicate;
            let rejected = imported.rejected;
            tracing::info!(
                caller = caller.name(),
                bundle = imported.bundle,
                new,
                duplicate,
                rejected,
                "imported bundle"
            );

            encode_line(&BundleLine {
                result: Some(imported),
                ..BundleLine::default()
            })
        }
        Err(error) => {
            tracing::warn!(caller = caller.name(), %error, "rejected bundle");
            encode_line(&BundleLine {
                problem: Some(error.into()),
                ..BundleLine::default()
            })
        }
    };

    // Sending fails only if the client has disconnected.
    let _ = lines.send(last).await;
}

fn encode_line(line: &BundleLine) -> Bytes {
    let mut text = serde_json::to_vec(line)
        .expect("import lines have string keys, so serialisation cannot fail");
    text.push(b'\n');
    text.into()
}
