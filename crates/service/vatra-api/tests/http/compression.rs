//! Tests of compressed responses, their validators, and the responses that are never compressed.

use std::io::Read as _;

use flate2::read::GzDecoder;

use crate::client::{Client, Response};
use crate::harness::{Server, TestConfig};

const GZIP: (&str, &str) = ("Accept-Encoding", "gzip");

fn get(client: &Client, path: &str, headers: &[(&str, &str)]) -> Response {
    let headers = [headers, &[("Accept", "*/*")]].concat();
    client.open("GET", path, &headers, b"").into_response()
}

#[test]
fn compressed_response_has_the_same_content_and_can_be_revalidated() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    for title in ["First", "Second", "Third"] {
        client.publish_large(title);
    }

    for path in [
        "/",
        "/api/v1/alerts",
        "/api/ops/collections/alerts/objects/",
        "/feeds/misp/manifest.json",
    ] {
        let plain = get(&client, path, &[]);
        let compressed = get(&client, path, &[GZIP]);
        assert_eq!(plain.header("content-encoding"), None, "{path}");
        assert_eq!(compressed.header("content-encoding"), Some("gzip"));
        assert!(compressed.body.len() < plain.body.len(), "{path}");

        let mut content = Vec::new();
        let mut decoder = GzDecoder::new(&compressed.body[..]);
        decoder.read_to_end(&mut content).unwrap();
        assert!(content == plain.body, "{path}");
        for response in [&plain, &compressed] {
            assert_eq!(response.header("vary"), Some("accept-encoding"), "{path}");
        }

        let Some(strong) = plain.header("etag") else {
            continue;
        };
        let weak = format!("W/{strong}");
        assert_eq!(compressed.header("etag"), Some(&*weak), "{path}");
        for tag in [strong, &weak] {
            let unchanged = get(&client, path, &[GZIP, ("If-None-Match", tag)]);
            assert_eq!(unchanged.status, 304, "{path}");
            assert_eq!(unchanged.header("etag"), Some(&*weak), "{path}");
        }

        let (status, headers) = client.open("HEAD", path, &[GZIP], b"").head();
        assert_eq!(status, 200, "{path}");
        for name in ["content-encoding", "content-length", "etag"] {
            let found = headers.iter().find(|(key, _)| key == name);
            assert_eq!(found.map(|it| &*it.1), compressed.header(name), "{path}");
        }
    }
}

#[test]
fn streams_records_and_settings_are_not_compressed() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let created = client.publish_large("Large");
    let record = format!("/api/v1/alerts/{}", created["id"].as_str().unwrap());

    for path in ["/api/v1/stream", "/api/v1/me", "/api/v1/site", &record] {
        let (status, headers) = client.open("GET", path, &[GZIP], b"").head();
        assert_eq!(status, 200, "{path}");

        let is_about_coding = |name: &str| name == "content-encoding" || name == "vary";
        assert!(!headers.iter().any(|it| is_about_coding(&it.0)), "{path}");
    }
}
