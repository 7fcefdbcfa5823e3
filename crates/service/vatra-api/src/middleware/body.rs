//! Limits on the size and encoding of request bodies.

use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, HeaderMap};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use vatra_api_types::Problem;

use crate::middleware::pool::Reservation;

/// Reads `body` to the end, reserving memory for the bytes actually received rather than for the declared length.
pub(crate) async fn collect_body(
    body: &mut Body,
    bytes_max: usize,
    mut memory: Reservation,
) -> Result<(Bytes, Reservation), Problem> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_broken| Problem::bad_request("request body was truncated"))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        if bytes.len() + data.len() > bytes_max {
            return Err(Problem::too_large("request body", bytes_max as u64));
        }
        memory.grow(data.len())?;
        bytes.extend_from_slice(&data);
    }

    Ok((bytes.freeze(), memory))
}

/// Rejects a request whose `Content-Length` exceeds `bytes_max`, before any of the body is read.
pub(crate) fn check_content_length(request: &Request, bytes_max: u64) -> Result<(), Problem> {
    let declared = request
        .headers()
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok());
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
