//! An HTTP proxy in front of a node, which drops requests or rewrites responses.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use chaos_tests::lab::Client;
use serde_json::Value;
use vatra_testing::http::{self, Request, Response};

/// Changes the JSON body of the response for a path.
type Rewrite = fn(&str, &mut Value);

#[derive(Default)]
struct Faults {
    /// Each of these paths has its next request dropped.
    dropped: Vec<&'static str>,
    rewrite: Option<Rewrite>,
}

pub(super) struct Proxy {
    address: SocketAddr,
    faults: Arc<Mutex<Faults>>,
}

impl Proxy {
    /// Forwards requests to `node`, each with its own token, until the test ends.
    pub(super) fn start(node: &Client) -> anyhow::Result<Proxy> {
        let faults = Arc::new(Mutex::default());
        let shared = faults.clone();
        let node = node.clone();
        let address = http::serve(Ipv4Addr::LOCALHOST, move |request| {
            forward(&request, &node, &shared)
        })?;
        Ok(Proxy { address, faults })
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(super) fn drop_next(&self, paths: &[&'static str]) {
        self.faults.lock().expect("not poisoned").dropped = paths.to_vec();
    }

    pub(super) fn rewrite(&self, rewrite: Rewrite) {
        self.faults.lock().expect("not poisoned").rewrite = Some(rewrite);
    }
}

/// Returns the node's response. The client sees a dropped request or any error as a closed connection.
fn forward(request: &Request, node: &Client, faults: &Mutex<Faults>) -> Option<Response> {
    let target = request.path.as_str();
    let path = target.split_once('?').map_or(target, |(path, _)| path);

    let mut faults = faults.lock().expect("not poisoned");
    if let Some(index) = faults.dropped.iter().position(|it| *it == path) {
        faults.dropped.remove(index);
        return None;
    }

    let node = node.with_token(request.header("authorization")?.strip_prefix("Bearer ")?);
    let response = if request.body.is_empty() {
        node.get(target).ok()?
    } else {
        let body = serde_json::from_slice(&request.body).ok()?;
        node.post(target, &body).ok()?
    };

    let mut body = response.json();
    if let Some(rewrite) = faults.rewrite {
        rewrite(path, &mut body);
    }

    Some(Response::json(response.status, &body))
}
