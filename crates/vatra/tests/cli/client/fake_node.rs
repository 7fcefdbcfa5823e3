//! A fake node that serves scripted responses.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};

use vatra_testing::http::{self, Request, Response};

/// Fake node API that records requests. Its thread runs until the test process exits.
pub(crate) struct FakeNode {
    url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl FakeNode {
    /// Starts serving on a free loopback port, calling `respond` for each request.
    pub(crate) fn start(
        respond: impl Fn(&Request) -> Response + Send + Sync + 'static,
    ) -> FakeNode {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&requests);
        let address = http::serve(Ipv4Addr::LOCALHOST, move |request| {
            let response = respond(&request);
            seen.lock().expect("mutex poisoned").push(request);
            Some(response)
        });

        let url = format!("http://{}", address.expect("a loopback port is free"));
        FakeNode { url, requests }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Returns the requests received so far.
    pub(crate) fn requests(&self) -> Vec<Request> {
        self.requests.lock().expect("mutex poisoned").clone()
    }
}
