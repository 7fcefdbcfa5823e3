//! Streaming export and import of bundles (files of log entries for offline transfer).
//!
//! This module treats bundles as opaque bytes. The node encodes and verifies them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::stream;
use http_body_util::BodyExt;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use tokio::sync::{mpsc, oneshot, watch};
use vatra_model::{MemberCode, NodeKey, WallMs};

use crate::api::{Api, Call};
use crate::audit::with_audit_detail;
use crate::auth::Caller;
use crate::body::{check_content_encoding, check_content_length, check_content_type};
use crate::error::{ServiceError, ServiceErrorKind};
use crate::limits::BUNDLE_CHUNKS_BUFFERED;
use crate::problem::Problem;
use crate::service::Service;

/// Media type of a bundle file.
pub(crate) const BUNDLE_TYPE: &str = "application/vnd.vatra.bundle";
/// Media type of a receipt or frontier file.
pub(crate) const RECEIPT_TYPE: &str = "application/vnd.vatra.receipt";
/// Response header that gives an upper bound on the number of entries in an exported bundle.
pub(crate) const ENTRIES_HEADER: &str = "vatra-bundle-entries";
/// Configuration key that limits the size of imported bundles.
const LIMIT_FIELD: &str = "limits.bundle_mib";
const LIMIT_REMEDY: &str = "raise limits.bundle_mib in the importing node's node.toml and restart it, or export a smaller bundle with \
     --since or --for";
/// Interval between progress lines, which also act as a keep-alive.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A chunk of a bundle in transit, or the error that ended the transfer.
pub type BundleChunk = Result<Bytes, ServiceError>;

/// Selects the entries to export in a bundle.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BundleRequest {
    /// A receipt or frontier file. Entries that it covers are omitted.
    pub since: Option<Bytes>,
    /// The receiving member. Entries that all of its nodes are known to have are omitted.
    pub receiver: Option<MemberCode>,
}

/// A bundle export in progress. The bundle is complete only if the channel closes without yielding an error.
#[derive(Debug)]
pub struct BundleDownload {
    /// Upper bound on the number of entries in the bundle.
    pub entries_max: u64,
    /// The bundle's bytes.
    pub chunks: mpsc::Receiver<BundleChunk>,
}

/// A bundle upload in progress. The channel closes at the end of the bundle, or after yielding an error.
#[derive(Debug)]
pub struct BundleUpload {
    /// The bundle's bytes.
    pub chunks: mpsc::Receiver<BundleChunk>,
}

/// Channel on which the node reports import progress. The client receives only the latest value.
pub type BundleProgressSender = watch::Sender<Option<BundleImportProgress>>;

/// Progress of a bundle import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct BundleImportProgress {
    /// Current stage.
    pub stage: BundleStage,
    /// Bytes processed in this stage.
    pub done: u64,
    /// Total bytes, or 0 if not yet known.
    pub total: u64,
}

/// Stage of a bundle import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum BundleStage {
    /// The file is being uploaded.
    Receive,
    /// The whole file is being verified. Nothing has been applied yet.
    Check,
    /// The entries are being applied.
    Apply,
}

/// Result of a bundle import.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct BundleImportResult {
    /// Bundle id, in hexadecimal.
    pub bundle: String,
    /// The node that created the bundle.
    pub maker: BundleCreator,
    /// Creation time, by the clock of the node that created the bundle.
    pub created: WallMs,
    /// Epoch of the current charter after the import.
    pub charter_epoch: u64,
    /// Whether the bundle contained a newer charter.
    pub charter_advanced: bool,
    /// Number of entries in the bundle.
    pub entries: u64,
    /// Number of entries that were new to this node.
    pub new: u64,
    /// Number of entries that this node already had.
    pub held: u64,
    /// Number of entries that were rejected.
    pub refused: u64,
    /// Rejected entries, grouped by reason.
    pub reasons: Vec<BundleRejection>,
    /// Receipt file to return to the sender.
    #[serde(serialize_with = "base64")]
    #[schemars(with = "String", extend("contentEncoding" = "base64"))]
    pub receipt: Vec<u8>,
}

/// The node that created a bundle.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct BundleCreator {
    /// Member that runs the node.
    pub member: MemberCode,
    /// Node name.
    pub name: String,
    /// Node key.
    pub node: NodeKey,
}

/// Entries of a bundle that were rejected for the same reason.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct BundleRejection {
    /// Reason code, as used in the `vatra_rejects` metric.
    pub reason: String,
    /// Number of entries rejected for this reason.
    pub entries: u64,
    /// Human-readable description of one rejected entry.
    pub example: String,
}

/// One line of an import response. Exactly one field is present.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct BundleLine {
    /// Progress of the import.
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<BundleImportProgress>,
    /// Result of a successful import. This is the last line.
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<BundleImportResult>,
    /// The reason why the whole bundle was rejected. This is the last line.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<Problem>,
}

fn base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
}

pub(crate) async fn export<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    let mut parameters = call.parameters()?;
    let receiver = parameters.take("for")?;
    parameters.finish(&["for"])?;
    let invalid = |error: vatra_model::ids::ParseIdError| Problem::parameter("for", error.to_string());
    let receiver = receiver.map(|code| code.parse().map_err(invalid)).transpose()?;
    let body = call.raw_body().await?;
    if !body.is_empty() {
        check_content_type(call.request.headers(), &[RECEIPT_TYPE])?;
        if receiver.is_some() {
            return Err(Problem::parameter(
                "for",
                "the for parameter cannot be combined with a receipt in the request body",
            ));
        }
    }
    let slot = call.api.shared.pools.bundles.acquire(&call.caller, 1)?;
    let export_request = BundleRequest { since: (!body.is_empty()).then_some(body), receiver };
    let download = call.service().export_bundle(&call.caller, export_request).await?;
    tracing::info!(caller = call.caller.name(), entries_max = download.entries_max, "exporting bundle");
    let chunks = stream::unfold((download.chunks, slot), async |(mut chunks, slot)| {
        let chunk: BundleChunk = chunks.recv().await?;
        Some((chunk, (chunks, slot)))
    });
    let mut response = response_with_type(Body::from_stream(chunks), BUNDLE_TYPE);
    response.headers_mut().insert(HeaderName::from_static(ENTRIES_HEADER), download.entries_max.into());
    Ok(match receiver {
        Some(member) => with_audit_detail(response, format!("for {member}")),
        None => response,
    })
}

pub(crate) async fn import<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let bytes_max = call.api.shared.bundle_bytes_max.load(Ordering::Relaxed);
    let headers = call.request.headers();
    check_content_type(headers, &[BUNDLE_TYPE])?;
    check_content_encoding(headers)?;
    check_content_length(&call.request, bytes_max)
        .map_err(|problem| problem.with_field(LIMIT_FIELD).with_remedy(LIMIT_REMEDY))?;
    let slot = call.api.shared.pools.bundles.acquire(&call.caller, 1)?;
    let body = std::mem::take(call.request.body_mut());
    let (api, caller) = (call.api, call.caller);
    let (sender, chunks) = mpsc::channel(BUNDLE_CHUNKS_BUFFERED);
    let (started_tx, started_rx) = oneshot::channel();
    tokio::spawn(receive(body, sender, started_tx, bytes_max, api.shared.config.body_timeout));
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
        Some((Ok::<_, std::convert::Infallible>(line), lines))
    });
    Ok(response_with_type(Body::from_stream(lines), "application/x-ndjson"))
}

pub(crate) async fn frontier<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let bytes = call.service().frontier_file(&call.caller).await?;
    Ok(response_with_type(bytes.into(), RECEIPT_TYPE))
}

/// Returns the error for a bundle larger than `bytes_max`, naming the configuration key that sets the limit.
#[must_use]
pub fn too_large(bytes_max: u64) -> ServiceError {
    ServiceError::new(ServiceErrorKind::Invalid, format!("bundle is larger than {bytes_max} bytes"))
        .with_field(LIMIT_FIELD)
        .with_limit(bytes_max)
        .with_remedy(LIMIT_REMEDY)
}

fn response_with_type(body: Body, content_type: &'static str) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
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
    let (mut bytes, mut started) = (0, Some(started));
    let error = loop {
        let frame = tokio::time::timeout(timeout, body.frame()).await;
        // The receiver is gone if the client has disconnected.
        started.take().map(|started| started.send(()));
        match frame {
            Ok(None) => return,
            Ok(Some(Ok(frame))) => {
                let Ok(data) = frame.into_data() else { continue };
                bytes += data.len() as u64;
                if bytes > bytes_max {
                    break too_large(bytes_max);
                }
                // Sending fails if the node has already rejected the bundle. Keep draining the body.
                let _ = chunks.send(Ok(data)).await;
            }
            Ok(Some(Err(_broken))) => break ServiceError::new(ServiceErrorKind::Invalid, "request body was truncated"),
            Err(_elapsed) => {
                let detail = format!("no data received for {} s", timeout.as_secs());
                break ServiceError::new(ServiceErrorKind::Invalid, detail);
            }
        }
    };
    let _ = chunks.send(Err(error)).await;
}

/// Runs the import and sends progress lines, followed by the result or the problem.
async fn run_import<S: Service>(api: &Api<S>, caller: &Caller, upload: BundleUpload, lines: &mpsc::Sender<Bytes>) {
    let (progress, latest) = watch::channel(None);
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    ticks.reset();
    let import = api.shared.service.import_bundle(caller, upload, progress);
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
            let (new, held, refused) = (imported.new, imported.held, imported.refused);
            tracing::info!(caller = caller.name(), bundle = imported.bundle, new, held, refused, "imported bundle");
            encode_line(&BundleLine { result: Some(imported), ..BundleLine::default() })
        }
        Err(error) => {
            tracing::warn!(caller = caller.name(), %error, "rejected bundle");
            encode_line(&BundleLine { problem: Some(error.into()), ..BundleLine::default() })
        }
    };
    // Sending fails only if the client has disconnected.
    let _ = lines.send(last).await;
}

fn encode_line(line: &BundleLine) -> Bytes {
    let mut text = serde_json::to_vec(line).expect("import lines have string keys, so serialisation cannot fail");
    text.push(b'\n');
    text.into()
}
