//! Response headers of feeds, and conditional requests.

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName};
use vatra_formats::export::tlp_label;
use vatra_protocol::Sha256;
use vatra_schema::enums::Tlp;

/// Response header with the strictest TLP label of the records in a file. Index files have no other place for it.
const TLP_HEADER: HeaderName = HeaderName::from_static("vatra-tlp");

/// Returns a strong entity tag that changes with `version`.
pub(super) fn etag_of(version: &str) -> String {
    format!("\"{}\"", hex::encode(&Sha256::digest(version)[..8]))
}

/// Returns whether the request's `If-None-Match` lists `etag`, by weak comparison (RFC 9110, section 13.1.2).
pub(super) fn has_etag(headers: &HeaderMap, etag: &str) -> bool {
    let mut tags = headers
        .get_all(IF_NONE_MATCH)
        .iter()
        .filter_map(|tags| tags.to_str().ok());
    tags.any(|tags| tags.contains(etag.trim_start_matches("W/")))
}

pub(super) fn headers(etag: &str, media_type: &str, tlp: Tlp) -> [(HeaderName, String); 4] {
    [
        (ETAG, etag.to_owned()),
        (CACHE_CONTROL, "private, no-cache".to_owned()),
        (CONTENT_TYPE, media_type.to_owned()),
        (TLP_HEADER, tlp_label(tlp)),
    ]
}
