//! Response headers of feeds, and conditional requests.

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName};
use vatra_api_types::without_coding;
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
pub(crate) fn has_etag(headers: &HeaderMap, etag: &str) -> bool {
    let lists = headers.get_all(IF_NONE_MATCH).iter();
    let lists = lists.filter_map(|list| list.to_str().ok());

    let mut tags = lists.flat_map(|list| list.split(','));
    tags.any(|tag| without_coding(opaque_part(tag)) == opaque_part(etag))
}

fn opaque_part(etag: &str) -> &str {
    etag.trim().trim_start_matches("W/").trim_matches('"')
}

pub(super) fn headers(etag: &str, media_type: &str, tlp: Tlp) -> [(HeaderName, String); 4] {
    [
        (ETAG, etag.to_owned()),
        (CACHE_CONTROL, "private, no-cache".to_owned()),
        (CONTENT_TYPE, media_type.to_owned()),
        (TLP_HEADER, tlp_label(tlp)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Apache 2.4.72 appends `-gzip` to the tag of a compressed response, and does not remove it from `If-None-Match`.
    #[test]
    fn tag_matches_after_a_proxy_has_appended_its_coding() {
        for (listed, is_match) in [
            (r#""0a""#, true),
            (r#""ff", W/"0a-gzip""#, true),
            (r#""0a0a-gzip""#, false),
        ] {
            let headers = HeaderMap::from_iter([(IF_NONE_MATCH, listed.parse().unwrap())]);
            assert_eq!(has_etag(&headers, r#"W/"0a""#), is_match, "{listed}");
        }
    }
}
