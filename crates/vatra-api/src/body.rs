//! Request body handling, with limits on size, read time and JSON nesting depth.

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use schemars::JsonSchema;
use serde::Deserialize;
use vatra_model::draft::json;

use crate::api::Call;
use crate::limits::{BODY_BYTES_MAX, JSON_DEPTH_MAX};
use crate::pool::Reservation;
use crate::problem::Problem;
use crate::service::Service;

impl<S: Service> Call<S> {
    /// Returns the request body, which must have the content type `application/json`.
    pub(crate) async fn json_body(&mut self) -> Result<Bytes, Problem> {
        check_content_type(self.request.headers(), &["application/json"])?;
        self.bounded_body().await
    }

    /// Returns the request body, which may be empty. A non-empty body must have the content type `application/json`.
    pub(crate) async fn optional_json_body(&mut self) -> Result<Bytes, Problem> {
        let body = self.bounded_body().await?;
        if !body.is_empty() {
            check_content_type(self.request.headers(), &["application/json"])?;
        }
        Ok(body)
    }

    /// Rejects any body other than an empty one or `{}`.
    pub(crate) async fn require_empty_body(&mut self) -> Result<(), Problem> {
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        struct NoFields {}

        let body = self.optional_json_body().await?;
        if !body.is_empty() {
            let NoFields {} = json::parse(&body, &[])?;
        }
        Ok(())
    }

    async fn bounded_body(&mut self) -> Result<Bytes, Problem> {
        let bytes = self.raw_body().await?;
        if exceeds_depth(&bytes, JSON_DEPTH_MAX) {
            let detail = format!("request body exceeds the maximum JSON nesting depth of {JSON_DEPTH_MAX}");
            return Err(Problem::bad_request(detail).with_limit(JSON_DEPTH_MAX as u64));
        }
        Ok(bytes)
    }

    /// Returns the request body without checking its content type.
    pub(crate) async fn raw_body(&mut self) -> Result<Bytes, Problem> {
        self.receive_body().await?;
        Ok(self.body.as_ref().map(|(bytes, _memory)| bytes.clone()).unwrap_or_default())
    }

    /// Buffers the whole request body. Does nothing if it is already buffered.
    pub(crate) async fn receive_body(&mut self) -> Result<(), Problem> {
        if self.body.is_some() || self.request.body().is_end_stream() {
            return Ok(());
        }
        check_content_encoding(self.request.headers())?;
        check_content_length(&self.request, BODY_BYTES_MAX as u64)?;
        let body = std::mem::take(self.request.body_mut());
        let memory = self.api.shared.pools.memory.acquire(&self.caller, 0)?;
        let timeout = self.api.shared.config.body_timeout;
        let Ok(collected) = tokio::time::timeout(timeout, collect(body, memory)).await else {
            let detail = format!("request body was not received within {} s", timeout.as_secs());
            return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "timeout", "Request timeout", detail));
        };
        self.body = Some(collected?);
        Ok(())
    }
}

/// Reads `body` to the end, reserving memory for the bytes actually received rather than for the declared length.
async fn collect(mut body: Body, mut memory: Reservation) -> Result<(Bytes, Reservation), Problem> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_broken| Problem::bad_request("request body was truncated"))?;
        let Ok(data) = frame.into_data() else { continue };
        if bytes.len() + data.len() > BODY_BYTES_MAX {
            return Err(Problem::too_large("request body", BODY_BYTES_MAX as u64));
        }
        memory.grow(data.len())?;
        bytes.extend_from_slice(&data);
    }
    Ok((bytes.freeze(), memory))
}

/// Rejects a request whose `Content-Length` exceeds `bytes_max`, before any of the body is read.
pub(crate) fn check_content_length(request: &Request, bytes_max: u64) -> Result<(), Problem> {
    let declared = request.headers().get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
    match declared.and_then(|text| text.parse::<u64>().ok()) {
        Some(bytes) if bytes > bytes_max => Err(Problem::too_large("request body", bytes_max)),
        _ => Ok(()),
    }
}

/// Rejects compressed bodies, to prevent decompression bombs.
pub(crate) fn check_content_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    match headers.get(CONTENT_ENCODING) {
        Some(encoding) if encoding != "identity" => Err(Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "unsupported",
            "Unsupported media type",
            "compressed request bodies are not supported",
        )
        .with_field("Content-Encoding")),
        _ => Ok(()),
    }
}

/// Rejects a request whose `Content-Type` is not in `allowed`. Media type parameters are ignored.
pub(crate) fn check_content_type(headers: &HeaderMap, allowed: &[&str]) -> Result<(), Problem> {
    let actual = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let essence = actual.split(';').next().unwrap_or_default().trim();
    if allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(essence)) {
        return Ok(());
    }
    let actual: String = actual.chars().take(80).collect();
    let detail = format!("Content-Type must be {}, not {actual:?}", allowed.join(" or "));
    Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported", "Unsupported media type", detail)
        .with_field("Content-Type"))
}

/// Returns whether `json` nests deeper than `depth_max`. The result is unspecified for invalid JSON.
pub(crate) fn exceeds_depth(json: &[u8], depth_max: usize) -> bool {
    // Fast path: most bodies have too few brackets to reach the limit, and counting them vectorises well.
    if json.iter().filter(|byte| matches!(byte, b'{' | b'[')).count() <= depth_max {
        return false;
    }
    let (mut depth, mut in_string, mut is_escaped) = (0_usize, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if in_string => is_escaped = true,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'{' | b'[' => {
                depth += 1;
                if depth > depth_max {
                    return true;
                }
            }
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depth_ignores_brackets_in_strings() {
        assert!(!exceeds_depth(br#"{"a":["[[[[",{"b":"\"{{{"}]}"#, 3));
        assert!(exceeds_depth(br#"{"a":["[[[[",{"b":1}]}"#, 2));
        assert!(exceeds_depth(&[b'['; 100], 99));
        assert!(!exceeds_depth(b"[][][][]", 1));
    }

    #[test]
    fn content_type_check_ignores_parameters() {
        let check = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, value.parse().unwrap());
            check_content_type(&headers, &["application/json"]).is_ok()
        };
        assert!(check("application/json") && check("Application/JSON; charset=utf-8"));
        assert!(!check("text/plain") && !check("application/json-patch+json") && !check(""));
        assert!(check_content_type(&HeaderMap::new(), &["application/json"]).is_err());
    }
}
