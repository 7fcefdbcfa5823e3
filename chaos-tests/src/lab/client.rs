//! A blocking wrapper of `vatra-client` for black-box tests, which send any request and inspect the response as JSON.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use vatra_client::Config;
use vatra_client::blocking::wait;
use vatra_client::reqwest::Method;
use vatra_client::reqwest::header::{HeaderMap, HeaderName};

use super::stream::{Format, Start, StreamSubscriber};
use super::wire::metric_sum;

/// Default request timeout, in seconds.
const REQUEST_SECONDS_MAX: u64 = 60;
/// Maximum size of a response body, in bytes.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// An API client for one node, with a bearer token.
#[derive(Clone, Debug)]
pub struct Client {
    /// Client without a token.
    anonymous: vatra_client::Client,
    timeout: Duration,
    token: String,
}

/// An HTTP response with any status.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// HTTP status code.
    pub status: u16,
    /// Value of the `ETag` header; empty if absent.
    pub etag: String,
    /// Value of the `X-TAXII-Date-Added-Last` header; empty if absent.
    pub added_last: String,
    /// Value of the `Vatra-TLP` header; empty if absent.
    pub tlp: String,
    /// Response body.
    pub text: String,
}

impl HttpResponse {
    /// Parses the body as JSON. Returns `Value::Null` if it is not valid JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or(Value::Null)
    }

    /// Parses the body as JSON if the response has `status`, and otherwise returns an error that includes the body.
    pub fn expect_status(&self, status: u16) -> anyhow::Result<Value> {
        ensure!(
            self.status == status,
            "HTTP {}, expected {status}: {}",
            self.status,
            self.text
        );
        serde_json::from_str(&self.text).with_context(|| format!("invalid JSON: {:?}", self.text))
    }
}

/// A node's acknowledgement of a published alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// ID of the alert.
    pub id: String,
    /// Position in the node's store.
    pub position: u64,
    /// ID of the log that contains the entry.
    pub log: String,
    /// Sequence number of the entry in that log.
    pub seq: u64,
}

/// A link that is up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkUp {
    /// Key of the peer node.
    pub node: String,
    /// Member code of the peer.
    pub member: String,
}

impl Client {
    /// Creates a client for the server at `address`.
    #[must_use]
    pub fn new(address: SocketAddr, token: &str) -> Client {
        Client::with_timeout(address, token, REQUEST_SECONDS_MAX)
    }

    /// Creates a client whose requests time out after `seconds_max` seconds.
    pub(crate) fn with_timeout(address: SocketAddr, token: &str, seconds_max: u64) -> Client {
        let timeout = Duration::from_secs(seconds_max);
        let config = Config {
            read_timeout: timeout,
            ..Config::default()
        };
        let anonymous = vatra_client::Client::with_config(&[&format!("http://{address}")], config);
        Client {
            anonymous: anonymous.expect("a socket address forms a valid URL"),
            timeout,
            token: token.to_owned(),
        }
    }

    /// Returns the typed client with the same node and token. Run its calls with [`wait`].
    pub fn typed(&self) -> anyhow::Result<vatra_client::Client> {
        Ok(if self.token.is_empty() {
            self.anonymous.clone()
        } else {
            self.anonymous.with_token(&self.token)?
        })
    }

    /// Returns the base URL of the node's API.
    pub fn url(&self) -> String {
        self.anonymous.url().to_owned()
    }

    /// Returns the bearer token.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns a client for the same node that uses `token`.
    pub fn with_token(&self, token: &str) -> Client {
        Client {
            token: token.to_owned(),
            ..self.clone()
        }
    }

    /// Sends a request with a body of the given content type.
    pub fn send(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
    ) -> anyhow::Result<HttpResponse> {
        self.send_with(method, path, &[("content-type", content_type)], body)
    }

    /// Sends a request with custom headers.
    pub fn send_with(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> anyhow::Result<HttpResponse> {
        let headers: HeaderMap = headers
            .iter()
            .map(|(name, value)| Ok((name.parse::<HeaderName>()?, value.parse()?)))
            .collect::<anyhow::Result<_>>()?;
        let exchange = async {
            let mut response = self
                .typed()?
                .request(method, path, headers, body.into())
                .await?;
            let text = String::from_utf8(response.bytes(RESPONSE_BYTES_MAX).await?.into())?;
            let header = |name: &str| {
                response
                    .headers()
                    .get(name)
                    .and_then(|value| value.to_str().ok())
                    .unwrap_or_default()
                    .to_owned()
            };

            anyhow::Ok(HttpResponse {
                status: response.status().as_u16(),
                etag: header("etag"),
                added_last: header("x-taxii-date-added-last"),
                tlp: header("vatra-tlp"),
                text,
            })
        };
        wait(async { tokio::time::timeout(self.timeout, exchange).await? })
            .with_context(|| format!("{}{path}", self.url()))
    }

    /// Sends a `GET` request.
    pub fn get(&self, path: &str) -> anyhow::Result<HttpResponse> {
        self.send_with(Method::GET, path, &[], Vec::new())
    }

    /// Sends a `GET` request and parses the body as JSON. Fails unless the status is 200.
    pub fn read(&self, path: &str) -> anyhow::Result<Value> {
        self.get(path)?.expect_status(200)
    }

    /// Sends a request with a JSON body.
    pub fn json(&self, method: Method, path: &str, body: &Value) -> anyhow::Result<HttpResponse> {
        self.send(method, path, "application/json", serde_json::to_vec(body)?)
    }

    /// Sends a `POST` request with a JSON body.
    pub fn post(&self, path: &str, body: &Value) -> anyhow::Result<HttpResponse> {
        self.json(Method::POST, path, body)
    }

    /// Returns the node's status document.
    pub fn status(&self) -> anyhow::Result<Value> {
        self.read("/api/v1/status")
    }

    /// Returns the text of the node's diagnosis.
    pub fn doctor(&self) -> anyhow::Result<String> {
        Ok(self.get("/api/v1/doctor")?.text)
    }

    /// Returns the findings of the node's diagnosis that have `code`.
    pub fn findings(&self, code: &str) -> anyhow::Result<Vec<Value>> {
        let mut doctor = self.read("/api/v1/doctor")?;
        let mut findings: Vec<Value> = serde_json::from_value(doctor["findings"].take())?;
        findings.retain(|finding| finding["code"] == code);
        Ok(findings)
    }

    /// Returns the first of the [`Client::findings`] that have `code`.
    pub fn finding(&self, code: &str) -> anyhow::Result<Option<Value>> {
        Ok(self.findings(code)?.into_iter().next())
    }

    /// Returns the node's metrics in the text format of Prometheus.
    pub fn metrics(&self) -> anyhow::Result<String> {
        Ok(self.get("/metrics")?.text)
    }

    /// Returns the sum of all series of the metric `name`. Fails if there are none.
    pub fn metric(&self, name: &str) -> anyhow::Result<u64> {
        metric_sum(&self.metrics()?, name).with_context(|| format!("no metric {name}"))
    }

    /// Returns the digest of all record views on the node.
    pub fn digest(&self) -> anyhow::Result<String> {
        let status = self.status()?;
        Ok(status["digest"]
            .as_str()
            .context("the status has no digest")?
            .to_owned())
    }

    /// Returns the number of alerts on the node.
    pub fn alert_count(&self) -> anyhow::Result<u64> {
        self.status()?["alerts"]
            .as_u64()
            .context("the status has no alert count")
    }

    /// Returns the links that are up.
    pub fn links_up(&self) -> anyhow::Result<Vec<LinkUp>> {
        Ok(links_up_in(&self.status()?))
    }

    /// Publishes an alert. Fails unless the node responds with status 201.
    pub fn publish(&self, draft: &Value) -> anyhow::Result<Published> {
        let response = self.post("/api/v1/alerts", draft)?.expect_status(201)?;
        let number = |name: &str| {
            response[name]
                .as_u64()
                .with_context(|| format!("no {name} in {response}"))
        };

        let text = |name: &str| {
            response[name]
                .as_str()
                .map(str::to_owned)
                .with_context(|| format!("no {name} in {response}"))
        };

        Ok(Published {
            id: text("id")?,
            position: number("position")?,
            log: text("log")?,
            seq: number("seq")?,
        })
    }

    /// Sends NDJSON alerts to the bulk endpoint and returns the parsed lines of the response.
    pub fn bulk(&self, lines: Vec<u8>) -> anyhow::Result<Vec<Value>> {
        let response = self.send(
            Method::POST,
            "/api/v1/alerts/bulk",
            "application/x-ndjson",
            lines,
        )?;
        ensure!(
            response.status == 200,
            "bulk publish failed: HTTP {}: {}",
            response.status,
            response.text
        );

        response
            .text
            .lines()
            .map(|line| {
                serde_json::from_str(line)
                    .with_context(|| format!("invalid bulk response line {line:?}"))
            })
            .collect()
    }

    /// Returns the view of an alert.
    pub fn alert(&self, id: &str) -> anyhow::Result<Value> {
        self.read(&format!("/api/v1/alerts/{id}"))
    }

    /// Returns all alerts that match the query string `filter`, which may be empty.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub fn alerts(&self, filter: &str) -> anyhow::Result<Vec<Value>> {
        let mut alerts = Vec::new();
        let mut cursor = String::new();
        loop {
            let path = format!("/api/v1/alerts?limit=1000{cursor}&{filter}");
            let mut page = self.read(path.trim_end_matches('&'))?;
            alerts.append(
                page["items"]
                    .as_array_mut()
                    .context("the page has no items")?,
            );

            let Some(next) = page["next"].as_str() else {
                return Ok(alerts);
            };
            cursor = format!("&cursor={next}");
        }
    }

    /// Returns whether the node serves the alert.
    pub fn has_alert(&self, id: &str) -> anyhow::Result<bool> {
        let response = self.get(&format!("/api/v1/alerts/{id}"))?;
        match response.status {
            200 => Ok(true),
            404 => Ok(false),
            status => anyhow::bail!("HTTP {status}: {}", response.text),
        }
    }

    /// Updates fields of an alert.
    pub fn update(&self, id: &str, patch: &Value) -> anyhow::Result<Value> {
        let response = self.json(Method::PATCH, &format!("/api/v1/alerts/{id}"), patch)?;
        response.expect_status(200)
    }

    /// Sets this member's response to an alert.
    pub fn respond(&self, id: &str, response: &Value) -> anyhow::Result<Value> {
        let reply = self.json(
            Method::PUT,
            &format!("/api/v1/alerts/{id}/response"),
            response,
        )?;
        reply.expect_status(200)
    }

    /// Cuts the node's links to `members` (`"all"` or an array of member codes) for `seconds` seconds.
    pub fn cut(&self, members: Value, seconds: u64, reason: &str) -> anyhow::Result<()> {
        let body = json!({"members": members, "seconds": seconds, "reason": reason});
        let response = self.post("/api/v1/links/cut", &body)?;
        ensure!(
            (200..300).contains(&response.status),
            "failed to cut links: HTTP {}: {}",
            response.status,
            response.text
        );
        Ok(())
    }

    /// Ends all link cuts that were started on this node.
    pub fn heal(&self) -> anyhow::Result<()> {
        let response = self.send_with(Method::POST, "/api/v1/links/heal", &[], Vec::new())?;
        ensure!(
            (200..300).contains(&response.status),
            "failed to heal links: HTTP {}: {}",
            response.status,
            response.text
        );
        Ok(())
    }

    /// Subscribes to the node's event stream as server-sent events.
    pub fn follow(&self, start: Start) -> anyhow::Result<StreamSubscriber> {
        StreamSubscriber::open(&self.url(), &self.token, Format::Sse, &start)
    }

    /// Subscribes to the node's event stream as NDJSON.
    pub fn follow_lines(&self, start: Start) -> anyhow::Result<StreamSubscriber> {
        StreamSubscriber::open(&self.url(), &self.token, Format::Ndjson, &start)
    }
}

/// Returns the links that a status document reports as up.
pub fn links_up_in(status: &Value) -> Vec<LinkUp> {
    let field = |link: &Value, name: &str| link[name].as_str().unwrap_or_default().to_owned();
    let links = status["links"].as_array().map_or(&[][..], Vec::as_slice);
    let up = links.iter().filter(|link| link["state"] == "up");
    up.map(|link| LinkUp {
        node: field(link, "node"),
        member: field(link, "member"),
    })
    .collect()
}
