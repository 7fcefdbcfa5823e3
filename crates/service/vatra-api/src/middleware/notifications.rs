//! Observation of the requests to the webhook of Alertmanager, so that the node learns of a refusal at any layer.
//!
//! The node must know which group of alarms was refused, also if the body is too large to be buffered. The body is
//! therefore searched for its `groupKey` while it passes.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde::Deserialize as _;
use tokio::time::timeout;
use vatra_api_types::Problem;
use vatra_api_types::limits::BULK_BODY_BYTES_MAX;
use vatra_node::NodeHandle;
use vatra_protocol::Sha256;

use crate::middleware::auth::bearer;

/// Number of bytes that are collected before they are searched.
const WINDOW_BYTES: usize = 64 * 1024;
/// Number of bytes that successive windows share. A longer `groupKey` may be missed.
const OVERLAP_BYTES: usize = 8 * 1024;
/// Time without data after which the rest of an oversized body is not awaited.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to the webhook that has a bearer token, which need not be valid.
pub(crate) struct ObservedNotification {
    sha256: [u8; 32],
    scanner: Arc<Mutex<GroupScanner>>,
}

/// A search for the last `groupKey` of a JSON text, in constant memory.
#[derive(Default)]
struct GroupScanner {
    window: Vec<u8>,
    /// The hash of the last key that was found.
    group: Option<u64>,
    /// Whether the connection has failed before the end of the body.
    is_truncated: bool,
}

impl ObservedNotification {
    /// Starts to observe the body of `request`. Returns `None` if the request has no token.
    pub(crate) fn begin(request: &mut Request) -> Option<ObservedNotification> {
        let sha256 = Sha256::digest(bearer(request.headers()).ok()?);
        let scanner = Arc::<Mutex<GroupScanner>>::default();

        let on_frame = scanner.clone();
        let on_error = scanner.clone();
        let body = std::mem::take(request.body_mut())
            .map_frame(move |frame| {
                if let Some(data) = frame.data_ref() {
                    on_frame.lock().push(data);
                }
                frame
            })
            .map_err(move |error| {
                on_error.lock().is_truncated = true;
                error
            });
        *request.body_mut() = Body::new(body);

        Some(ObservedNotification { sha256, scanner })
    }

    /// Tells `node` that the notification was accepted, or else refused with `problem`.
    pub(crate) async fn end(self, node: &NodeHandle, mut problem: Option<Problem>) {
        let mut scanner = std::mem::take(&mut *self.scanner.lock());
        scanner.search();

        // Alertmanager retries after a broken connection, like after a temporary error.
        let is_malformed = problem.as_ref().is_some_and(|it| it.kind == "bad-request");
        if scanner.is_truncated && is_malformed {
            problem = Some(Problem::busy("request body was truncated"));
        }

        node.imports()
            .record_notification(self.sha256, scanner.group, problem)
            .await;
    }
}

/// Reads and discards the rest of an oversized notification, whose `groupKey` follows its alarms.
///
/// Gives up after `within`, after [`BULK_BODY_BYTES_MAX`] bytes, or if the client pauses.
pub(crate) async fn skip_body(body: &mut Body, within: Duration) {
    let skip = async {
        let mut skipped_bytes = 0;
        while skipped_bytes < BULK_BODY_BYTES_MAX
            && let Ok(Some(Ok(frame))) = timeout(IDLE_TIMEOUT, body.frame()).await
        {
            skipped_bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
        }
    };
    let _group_stays_unknown = timeout(within, skip).await;
}

impl GroupScanner {
    fn push(&mut self, data: &[u8]) {
        for part in data.chunks(WINDOW_BYTES) {
            self.window.extend_from_slice(part);
            if self.window.len() >= WINDOW_BYTES {
                self.search();
                self.window.drain(..self.window.len() - OVERLAP_BYTES);
            }
        }
    }

    fn search(&mut self) {
        self.group = last_group(&self.window).or(self.group);
    }
}

/// Returns the hash of the last `groupKey` in `json`, unless its value is incomplete.
fn last_group(json: &[u8]) -> Option<u64> {
    // Quotes are escaped within a string, so no text of an alarm matches.
    let text = String::from_utf8_lossy(json);
    let (_, rest) = text.rsplit_once("\"groupKey\"")?;
    let value = rest.trim_start().strip_prefix(':')?;

    let key = String::deserialize(&mut serde_json::Deserializer::from_str(value)).ok()?;
    Some(u64::from_be_bytes(*Sha256::digest(key).first_chunk()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_is_found_across_windows_in_constant_memory() {
        let key = r#""groupKey": "{}:{alertname=\"Disk\"}""#;
        let expected = last_group(key.as_bytes());
        assert!(expected.is_some());
        assert_ne!(last_group(br#""groupKey":"{}:{}""#), expected);

        for before in [0, WINDOW_BYTES - 5, WINDOW_BYTES - 20, 3 * WINDOW_BYTES] {
            let mut scanner = GroupScanner::default();
            scanner.push(format!("{}{key}", " ".repeat(before)).as_bytes());
            scanner.push(&b" ".repeat(2 * WINDOW_BYTES));
            scanner.push(br#""message": "\"groupKey\": \"other\"""#);
            assert!(scanner.window.len() < WINDOW_BYTES);

            scanner.search();
            assert_eq!(scanner.group, expected, "{before}");
        }
    }
}
