//! Static files of the web console, embedded from `console/`.
//!
//! The files contain no node data and are served without authentication. The page fetches its data with the signed-in
//! user's token.

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderMap, HeaderValue,
    IF_NONE_MATCH, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use rust_embed::{Embed, EmbeddedFile};

/// Content Security Policy: allows only same-origin resources and requests, and forbids building markup from strings.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

#[derive(Embed)]
#[folder = "console/"]
struct Files;

/// Returns a router that serves every console file. `index.html` is served at `/`.
pub(crate) fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Files::iter().fold(Router::new(), |router, name| {
        let path = if name == "index.html" {
            "/".to_owned()
        } else {
            format!("/{name}")
        };
        router.route(
            &path,
            get(move |headers: HeaderMap| async move { file(&name, &headers) }),
        )
    })
}

fn file(name: &str, request_headers: &HeaderMap) -> Response {
    let Some(EmbeddedFile {
        data: bytes,
        metadata,
    }) = Files::get(name)
    else {
        return StatusCode::NOT_FOUND.into_response();
    };

    let version = format!("\"{}\"", hex::encode(&metadata.sha256_hash()[..8]));
    let is_cached = request_headers
        .get(IF_NONE_MATCH)
        .is_some_and(|tag| tag.as_bytes() == version.as_bytes());
    let mut response = if is_cached {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        bytes.into_response()
    };

    let media_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        _ => "image/svg+xml",
    };

    let headers = response.headers_mut();
    let fixed: [(HeaderName, &'static str); 6] = [
        (CONTENT_TYPE, media_type),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        (
            HeaderName::from_static("cross-origin-opener-policy"),
            "same-origin",
        ),
        // Revalidate on every load, so that a page never uses stale modules after an upgrade.
        (CACHE_CONTROL, "no-cache"),
    ];
    for (name, value) in fixed {
        headers.insert(name, HeaderValue::from_static(value));
    }

    headers.extend(
        HeaderValue::from_str(&version)
            .ok()
            .map(|version| (ETAG, version)),
    );
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_has_security_policy_content_type_and_etag() {
        let page = file("index.html", &HeaderMap::new());
        let types: Vec<_> = page.headers().get_all(CONTENT_TYPE).iter().collect();
        assert_eq!(types, ["text/html; charset=utf-8"]);

        let policy = page.headers()[CONTENT_SECURITY_POLICY]
            .to_str()
            .expect("header should be ASCII");
        for rule in [
            "default-src 'none'",
            "script-src 'self'",
            "frame-ancestors 'none'",
            "require-trusted-types-for 'script'",
        ] {
            assert!(policy.contains(rule), "{policy}");
        }

        let conditional = HeaderMap::from_iter([(IF_NONE_MATCH, page.headers()[ETAG].clone())]);
        assert_eq!(
            file("index.html", &conditional).status(),
            StatusCode::NOT_MODIFIED
        );
    }

    #[test]
    fn only_files_of_known_types_are_embedded() {
        for name in Files::iter() {
            assert!(
                matches!(name.rsplit('.').next(), Some("html" | "css" | "js" | "svg")),
                "{name}"
            );
        }
    }
}
