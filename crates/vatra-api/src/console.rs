//! Static files of the web console, embedded from `console/`.
//!
//! The files contain no node data and are served without authentication. The page fetches its data with the signed-in
//! user's token.

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderMap, HeaderValue, IF_NONE_MATCH, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

/// Content Security Policy: allows only same-origin resources and requests, and forbids building markup from strings.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

macro_rules! files {
    ($($name:literal),+ $(,)?) => { &[$(($name, include_bytes!(concat!("../console/", $name)))),+] };
}

/// Path (relative to `/`) and content of each file. `index.html` is served at `/`.
const FILES: &[(&str, &[u8])] = files![
    "index.html",
    "mark.svg",
    "style.css",
    "js/alarm.js",
    "js/alert-dialogs.js",
    "js/alert-header.js",
    "js/alert-sidebar.js",
    "js/alert.js",
    "js/api.js",
    "js/app.js",
    "js/board-row.js",
    "js/board.js",
    "js/conflicts.js",
    "js/dialog.js",
    "js/dom.js",
    "js/draft.js",
    "js/drill.js",
    "js/enums.js",
    "js/fields.js",
    "js/filters.js",
    "js/form.js",
    "js/help.js",
    "js/i18n.js",
    "js/icons.js",
    "js/language.js",
    "js/live-updates.js",
    "js/marking.js",
    "js/mesh.js",
    "js/messages.js",
    "js/peers.js",
    "js/preferences.js",
    "js/radar.js",
    "js/recipients.js",
    "js/response-form.js",
    "js/response-table.js",
    "js/roster.js",
    "js/session-storage.js",
    "js/session.js",
    "js/state.js",
    "js/status-bar.js",
    "js/time.js",
    "js/toast.js",
    "js/virtual-table.js",
];

/// Hash of all files, used as the `ETag` of each.
const VERSION: u64 = version();

const fn version() -> u64 {
    // FNV-1a, which is simple enough to evaluate at compile time.
    let (mut hash, mut file) = (0xcbf2_9ce4_8422_2325_u64, 0);
    while file < FILES.len() {
        let (bytes, mut offset) = (FILES[file].1, 0);
        while offset < bytes.len() {
            hash = (hash ^ bytes[offset] as u64).wrapping_mul(0x0100_0000_01b3);
            offset += 1;
        }
        file += 1;
    }
    hash
}

/// Returns a router that serves every console file.
pub(crate) fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.iter().fold(Router::new(), |router, (name, bytes)| {
        let path = if *name == "index.html" { "/".to_owned() } else { format!("/{name}") };
        router.route(&path, get(move |headers: HeaderMap| async move { file(name, bytes, &headers) }))
    })
}

fn file(name: &str, bytes: &'static [u8], request_headers: &HeaderMap) -> Response {
    let version = format!("\"{VERSION:016x}\"");
    let is_cached = request_headers.get(IF_NONE_MATCH).is_some_and(|tag| tag.as_bytes() == version.as_bytes());
    let mut response = if is_cached { StatusCode::NOT_MODIFIED.into_response() } else { bytes.into_response() };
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
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        // Revalidate on every load, so that a page never uses stale modules after an upgrade.
        (CACHE_CONTROL, "no-cache"),
    ];
    for (name, value) in fixed {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.extend(HeaderValue::from_str(&version).ok().map(|version| (ETAG, version)));
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn page_has_security_policy_content_type_and_etag() {
        let page = file("index.html", b"<p>", &HeaderMap::new());
        let types: Vec<_> = page.headers().get_all(CONTENT_TYPE).iter().collect();
        assert_eq!(types, ["text/html; charset=utf-8"]);
        let policy = page.headers()[CONTENT_SECURITY_POLICY].to_str().expect("header should be ASCII");
        for rule in
            ["default-src 'none'", "script-src 'self'", "frame-ancestors 'none'", "require-trusted-types-for 'script'"]
        {
            assert!(policy.contains(rule), "{policy}");
        }
        let conditional = HeaderMap::from_iter([(IF_NONE_MATCH, page.headers()[ETAG].clone())]);
        assert_eq!(file("index.html", b"<p>", &conditional).status(), StatusCode::NOT_MODIFIED);
    }

    #[test]
    fn every_console_file_is_embedded() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
        let names = |dir: &str| {
            let files = fs::read_dir(root.join(dir))
                .expect("console directory should exist")
                .map(|item| item.expect("directory entry should be readable"));
            let files = files.filter(|item| item.path().is_file()).map(|item| item.file_name().into_string().unwrap());
            files.map(|name| if dir.is_empty() { name } else { format!("{dir}/{name}") }).collect::<Vec<_>>()
        };
        let on_disk: BTreeSet<String> = names("").into_iter().chain(names("js")).collect();
        assert_eq!(on_disk, FILES.iter().map(|(name, _)| (*name).to_owned()).collect());
    }
}
