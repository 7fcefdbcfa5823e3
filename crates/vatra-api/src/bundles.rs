//! Routes of bundles: entries as a file, out and in, both streamed. Here they are bytes; what they say, the node
//! knows.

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
use crate::auth::Caller;
use crate::body::{check_content_encoding, check_content_length, check_content_type};
use crate::error::{ServiceError, ServiceErrorKind};
use crate::limits::BUNDLE_CHUNKS_BUFFERED;
use crate::problem::Problem;
use crate::service::Service;

/// Media type of a bundle.
pub(crate) const BUNDLE_TYPE: &str = "application/vnd.vatra.bundle";
/// Media type of a receipt or frontier file.
pub(crate) const RECEIPT_TYPE: &str = "application/vnd.vatra.receipt";
/// Header of an export that says how many entries it has at most.
pub(crate) const ENTRIES_HEADER: &str = "vatra-bundle-entries";
/// What bounds a bundle, and what to do about it.
const LIMIT_FIELD: &str = "limits.bundle_mib";
const LIMIT_REMEDY: &str = "raise limits.bundle_mib in the importing node's node.toml and restart it, or export a smaller bundle with \
     --since or --for";
/// Time between two lines of progress; also tells the caller that the node is alive.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A piece of a file on its way, or why there is no more.
pub type BundleChunk = Result<Bytes, ServiceError>;

/// What to write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BundleRequest {
    /// Leave out what this receipt or frontier file covers.
    pub since: Option<Bytes>,
    /// Leave out what every node of this member is known to hold.
    pub receiver: Option<MemberCode>,
}

/// A bundle being written. It is whole only if its pieces end without a refusal.
#[derive(Debug)]
pub struct BundleDownload {
    /// Entries in it at most.
    pub entries_max: u64,
    /// Its bytes.
    pub chunks: mpsc::Receiver<BundleChunk>,
}

/// A bundle being sent. The pieces end when all came, or with a refusal.
#[derive(Debug)]
pub struct BundleUpload {
    /// Its bytes.
    pub chunks: mpsc::Receiver<BundleChunk>,
}

/// Where the node tells how far it is with an import; the caller sees the latest.
pub type BundleProgressSender = watch::Sender<Option<BundleImportProgress>>;

/// How far an import is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct BundleImportProgress {
    /// What is being done.
    pub stage: BundleStage,
    /// How much of it is done, in bytes.
    pub done: u64,
    /// How much there is, in bytes; 0 while it is not known.
    pub total: u64,
}

/// A part of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum BundleStage {
    /// The file comes in.
    Receive,
    /// All of it is checked; nothing is applied yet.
    Check,
    /// It is applied.
    Apply,
}

/// What became of a bundle.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct BundleImportResult {
    /// The bundle's name, hexadecimal.
    pub bundle: String,
    /// Who made it.
    pub maker: BundleCreator,
    /// When it was made, by its maker's clock.
    pub created: WallMs,
    /// Epoch of the charter in force after the import.
    pub charter_epoch: u64,
    /// Whether the bundle brought a newer charter.
    pub charter_advanced: bool,
    /// Entries in it.
    pub entries: u64,
    /// Those that were new.
    pub new: u64,
    /// Those that were held already.
    pub held: u64,
    /// Those that were refused.
    pub refused: u64,
    /// Why.
    pub reasons: Vec<BundleRejection>,
    /// The receipt to carry back: a file.
    #[serde(serialize_with = "base64")]
    #[schemars(with = "String", extend("contentEncoding" = "base64"))]
    pub receipt: Vec<u8>,
}

/// The node that made a bundle.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct BundleCreator {
    /// Its member.
    pub member: MemberCode,
    /// Its name.
    pub name: String,
    /// Its key.
    pub node: NodeKey,
}

/// Why entries were refused.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct BundleRejection {
    /// Short name of the reason, as in the metric `vatra_rejects`.
    pub reason: String,
    /// How many.
    pub entries: u64,
    /// One of them, in words.
    pub example: String,
}

/// A line of the answer to an import: one of its fields.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct BundleLine {
    /// How far the import is.
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<BundleImportProgress>,
    /// What became of the bundle; the last line.
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<BundleImportResult>,
    /// Why nothing of it was taken; the last line.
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
    Ok(response)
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
    // A caller that waits to be told to go on takes an answer before that for a refusal, and sends nothing.
    let _ = started_rx.await;
    let (sender, lines) = mpsc::channel(BUNDLE_CHUNKS_BUFFERED);
    // On a task of its own: an import that has begun is finished also when its caller goes away.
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

/// The bundle is larger than the node takes in; it says which bound that is.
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

/// Hands the body on piece by piece. When the node wants no more of it, the rest is read and dropped, so that a
/// caller that only sends comes to its end and reads why.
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
        // Nobody waits for it if the caller has gone.
        started.take().map(|started| started.send(()));
        match frame {
            Ok(None) => return,
            Ok(Some(Ok(frame))) => {
                let Ok(data) = frame.into_data() else { continue };
                bytes += data.len() as u64;
                if bytes > bytes_max {
                    break too_large(bytes_max);
                }
                // An error says that the node has refused it already.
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

/// Has the node take the bundle in, and tells how far it is and what came of it.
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
                    // A caller that does not read misses some of them.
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
    // A caller that went away needs no answer.
    let _ = lines.send(last).await;
}

fn encode_line(line: &BundleLine) -> Bytes {
    let mut text = serde_json::to_vec(line).expect("import lines have string keys, so serialisation cannot fail");
    text.push(b'\n');
    text.into()
}
