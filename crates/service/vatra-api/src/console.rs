//! The routes for the static files of the web console.
//!
//! The files contain no node data and are served without authentication.

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderMap, HeaderValue,
    REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use vatra_console::POLICY;

use crate::feeds::has_etag;
use crate::middleware::compression::Coding;
use crate::response::problem_response;

/// Returns a router that serves every console file. `index.html` is served at `/`.
pub(crate) fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    vatra_console::names().fold(Router::new(), |router, name| {
        let path = if name == "index.html" {
            "/".to_owned()
        } else {
            format!("/{name}")
        };
        router.route(
            &path,
            get(move |headers: HeaderMap| async move { serve(&name, &headers).await }),
        )
    })
}

async fn serve(name: &str, request_headers: &HeaderMap) -> Response {
    let coding = Coding::accepted_by(request_headers);
    let response = coding.encode(file(name, request_headers)).await;
    response.unwrap_or_else(|problem| problem_response(&problem))
}

fn file(name: &str, request_headers: &HeaderMap) -> Response {
    let Some(file) = vatra_console::file(name) else {
        return StatusCode::NOT_FOUND.into_response();
    };

    let version = format!("\"{}\"", file.version);
    let mut response = if has_etag(request_headers, &version) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        file.bytes.into_response()
    };

    let headers = response.headers_mut();
    let fixed: [(HeaderName, &'static str); 6] = [
        (CONTENT_TYPE, file.media_type),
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
    use axum::http::header::IF_NONE_MATCH;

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
}
