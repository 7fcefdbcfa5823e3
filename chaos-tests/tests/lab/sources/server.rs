//! A file server with entity tags, which also acts as a proxy.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest, Sha256};
use vatra_testing::http::{self, Response};

pub(crate) struct Request {
    /// The path, or the absolute URL of a request to a proxy. For a MISP search, it is followed by `#` and the UUID.
    pub(crate) target: String,
    pub(crate) authorization: Option<String>,
    pub(crate) body: Value,
    pub(crate) status: u16,
}

#[derive(Default)]
struct State {
    files: BTreeMap<String, (u16, String)>,
    requests: Vec<Request>,
}

pub(crate) struct Server {
    pub(crate) url: String,
    state: Arc<Mutex<State>>,
}

impl Server {
    /// Starts a server that keeps listening until the process exits.
    pub(crate) fn start() -> anyhow::Result<Server> {
        let state = Arc::new(Mutex::new(State::default()));
        let shared = state.clone();
        let address = http::serve(Ipv4Addr::LOCALHOST, move |request| {
            Some(serve(&mut shared.lock(), &request))
        })?;

        let url = format!("http://{address}");
        Ok(Server { url, state })
    }

    pub(crate) fn put(&self, target: &str, body: impl ToString) {
        self.respond(target, 200, &body.to_string());
    }

    /// Sets the response for `target`. The body of a redirect is its location.
    pub(crate) fn respond(&self, target: &str, status: u16, body: &str) {
        self.state
            .lock()
            .files
            .insert(target.to_owned(), (status, body.to_owned()));
    }

    pub(crate) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.state.lock().requests)
    }

    /// Removes the requests so far, and returns the status and target of each.
    pub(crate) fn take_log(&self) -> Vec<String> {
        self.take_requests()
            .iter()
            .map(|request| format!("{} {}", request.status, request.target))
            .collect()
    }
}

fn serve(state: &mut State, request: &http::Request) -> Response {
    let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
    let target = match body["uuid"].as_str() {
        Some(uuid) => format!("{}#{uuid}", request.path),
        None => request.path.clone(),
    };

    let file = state.files.get(&target).cloned();
    let (status, content) = file.unwrap_or((404, String::new()));
    let etag = format!("\"{}\"", hex::encode(&Sha256::digest(&content)[..8]));
    let is_cached = request.header("if-none-match") == Some(&etag);
    let response = match status {
        200 if is_cached => Response::new(304, "").with_header("ETag", &etag),
        302 => Response::new(302, "").with_header("Location", &content),
        429 => Response::new(429, "").with_header("Retry-After", "3600"),
        _ => Response::new(status, &content).with_header("ETag", &etag),
    };

    state.requests.push(Request {
        target,
        authorization: request.header("authorization").map(str::to_owned),
        body,
        status: response.status,
    });
    response
}
