//! Blocking client for a node's HTTP API, with bounded responses and typed errors.

mod files;
mod records;
mod tls;

use std::io::Read;
use std::time::Duration;

use serde_json::{Map, Value};
use thiserror::Error;
use ureq::http::{Method, Request, StatusCode, Uri};
use ureq::{Agent, Body};

pub(crate) use self::tls::TlsArgs;
use super::exit::usage;
use super::hints;

/// Maximum size of a non-streaming response body in bytes.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Default timeout for each read or write on a connection.
pub(crate) const IO_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of characters shown from an error body that is not a problem document.
const BODY_CHARS_SHOWN_MAX: usize = 300;

/// Failure of an API request.
#[derive(Debug, Error)]
pub(crate) enum ApiError {
    /// The node did not respond. A write may or may not have been committed, so retry with the same idempotency key.
    #[error("cannot reach the node at {url}: {reason}")]
    Unreachable {
        /// Base URL of the API.
        url: String,
        /// Description of the network error.
        reason: String,
    },
    /// The TLS handshake failed, so the request was not sent.
    #[error("TLS handshake with the node at {url} failed: {reason}")]
    Tls {
        /// Base URL of the API.
        url: String,
        /// TLS error, which may concern the server's or the client's certificate.
        reason: rustls::Error,
    },
    /// The node rejected the request with a problem document (RFC 9457) and changed nothing.
    #[error("{0}")]
    Problem(Problem),
    /// The response does not conform to the API. The server may be another service or an incompatible version.
    #[error("unexpected response from the node at {url}: {reason}")]
    Unexpected {
        /// Base URL of the API.
        url: String,
        /// Description of the mismatch.
        reason: String,
    },
}

impl ApiError {
    /// Returns a hint for the operator, taken from the problem document or derived from the kind of error.
    pub(crate) fn remedy(&self) -> Option<String> {
        match self {
            ApiError::Unreachable { .. } => {
                Some("check that the node is running and that this is its [api] listen address".to_owned())
            }
            ApiError::Tls { reason: rustls::Error::AlertReceived(_), .. } => {
                Some("the node may require a client certificate; pass it with --cert FILE".to_owned())
            }
            ApiError::Tls { reason: rustls::Error::InvalidMessage(_), .. } => {
                Some("this port does not use TLS; connect with http://".to_owned())
            }
            ApiError::Tls { .. } => {
                Some("pass the CA certificate that signed the node's certificate with --ca FILE".to_owned())
            }
            ApiError::Problem(problem) => problem.remedy.clone(),
            ApiError::Unexpected { .. } => None,
        }
    }
}

/// Fields of a problem document (RFC 9457) that the CLI prints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Problem {
    /// HTTP status code, or 0 for a line of a streamed response that has none.
    pub(crate) status: u16,
    /// Short summary of the problem type.
    pub(crate) title: String,
    /// Explanation of this occurrence.
    pub(crate) detail: Option<String>,
    /// Name of the invalid request field.
    pub(crate) field: Option<String>,
    /// Suggested fix.
    pub(crate) remedy: Option<String>,
}

impl Problem {
    /// Parses a problem from a JSON object or a bare string, with `status` as the default status code.
    ///
    /// Unknown members are ignored, as RFC 9457 requires.
    pub(crate) fn from_json(value: &Value, status: u16) -> Problem {
        let text = |name: &str| value.get(name).and_then(Value::as_str).map(str::to_owned);
        if let Some(detail) = value.as_str() {
            return Problem { status, detail: Some(detail.to_owned()), ..Problem::default() };
        }
        Problem {
            status: value.get("status").and_then(Value::as_u64).and_then(|s| s.try_into().ok()).unwrap_or(status),
            title: text("title").unwrap_or_default(),
            detail: text("detail"),
            field: text("field"),
            remedy: text("remedy").map(|remedy| hints::cli_remedy(&remedy)),
        }
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = match &self.detail {
            Some(detail) => detail,
            None if self.title.is_empty() => "request rejected, no reason given",
            None => &self.title,
        };
        match &self.field {
            // Avoid repeating the field name if the detail already starts with it.
            Some(field) if !text.starts_with(field.as_str()) => write!(f, "{field}: {text}")?,
            _ => f.write_str(text)?,
        }
        if self.status != 0 { write!(f, " (HTTP {})", self.status) } else { Ok(()) }
    }
}

/// Successful API response.
#[derive(Debug)]
pub(crate) struct ApiResponse {
    /// HTTP status code, from 200 to 299.
    pub(crate) status: u16,
    /// JSON body, or null if the body is empty.
    pub(crate) body: Value,
}

/// Client for one node's HTTP API.
#[derive(Debug)]
pub(crate) struct Api {
    agent: Agent,
    base: String,
    authorization: Option<String>,
}

impl Api {
    /// Creates a client for the API at `url`, without connecting. `io_timeout` applies to each read and write.
    ///
    /// # Errors
    ///
    /// Fails if the URL or the token is malformed, or if a TLS file cannot be loaded.
    pub(crate) fn new(url: &str, token: Option<&str>, io_timeout: Duration, tls: &TlsArgs) -> anyhow::Result<Api> {
        let base = url.trim().trim_end_matches('/').to_owned();
        let parsed: Uri = base.parse().map_err(|_| usage(format!("invalid --api {url:?}: not a URL")))?;
        let is_encrypted = parsed.scheme_str() == Some("https");
        if !(is_encrypted || parsed.scheme_str() == Some("http")) || parsed.host().is_none() {
            return Err(usage(format!("invalid --api {url:?}: expected http://HOST:PORT or https://HOST:PORT")));
        }
        let authorization = match token {
            Some(token) if token.is_empty() || !token.bytes().all(|b| b.is_ascii_graphic()) => {
                return Err(usage("invalid API token: expected printable ASCII characters without spaces"));
            }
            Some(token) => Some(format!("Bearer {token}")),
            None => None,
        };
        // Ignore proxy environment variables, because a proxy would expose the token to a third party.
        let mut config = Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .max_redirects(0)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_await_100(Some(io_timeout))
            .timeout_per_read(Some(io_timeout))
            .timeout_per_write(Some(io_timeout))
            .user_agent(concat!("vatra/", env!("CARGO_PKG_VERSION")));
        if is_encrypted {
            config = config.tls_config(tls.config()?);
        }
        Ok(Api { agent: config.build().new_agent(), base, authorization })
    }

    /// Returns the base URL of the API, without a trailing slash.
    pub(crate) fn base(&self) -> &str {
        &self.base
    }

    /// Sends a GET request and returns the JSON body.
    pub(crate) fn get(&self, path: &str) -> Result<Value, ApiError> {
        Ok(self.send(Method::GET, path, None, &[])?.body)
    }

    /// Sends a request with an optional JSON body and additional headers.
    pub(crate) fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        headers: &[(&str, &str)],
    ) -> Result<ApiResponse, ApiError> {
        let bytes = body.map(|body| body.to_string().into_bytes());
        let response = self.exchange(method, path, "application/json", bytes, headers)?;
        let status = response.status().as_u16();
        let bytes = self.read_body(response.into_body())?;
        if bytes.is_empty() {
            return Ok(ApiResponse { status, body: Value::Null });
        }
        let body = serde_json::from_slice(&bytes).map_err(|error| self.unexpected(format!("invalid JSON: {error}")))?;
        Ok(ApiResponse { status, body })
    }

    /// Posts NDJSON and returns a reader for the response body.
    pub(crate) fn post_lines(&self, path: &str, lines: Vec<u8>) -> Result<impl Read + use<>, ApiError> {
        let response = self.exchange(Method::POST, path, "application/x-ndjson", Some(lines), &[])?;
        Ok(response.into_body().into_with_config().limit(RESPONSE_BYTES_MAX).reader())
    }

    /// Opens a streaming response of unlimited length and returns a reader for its body.
    pub(crate) fn open_stream(&self, path: &str) -> Result<impl Read + use<>, ApiError> {
        let response = self.exchange(Method::GET, path, "", None, &[])?;
        Ok(response.into_body().into_with_config().limit(u64::MAX).reader())
    }

    /// Sends a request and waits for the response headers. A non-2xx status becomes `ApiError::Problem`.
    fn exchange(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Option<Vec<u8>>,
        headers: &[(&str, &str)],
    ) -> Result<ureq::http::Response<Body>, ApiError> {
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.base));
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = match body {
            Some(bytes) => {
                let request = request.header("content-type", content_type).body(bytes);
                self.agent.run(request.map_err(|error| self.unexpected(error.to_string()))?)
            }
            None => {
                let request = request.body(());
                self.agent.run(request.map_err(|error| self.unexpected(error.to_string()))?)
            }
        };
        let response = response.map_err(|error| self.transport_error(error))?;
        if response.status().is_success() { Ok(response) } else { Err(self.error_from_response(response)) }
    }

    fn error_from_response(&self, response: ureq::http::Response<Body>) -> ApiError {
        let status = response.status();
        let bytes = match self.read_body(response.into_body()) {
            Ok(bytes) => bytes,
            Err(error) => return error,
        };
        match serde_json::from_slice::<Map<String, Value>>(&bytes) {
            Ok(problem) => ApiError::Problem(Problem::from_json(&Value::Object(problem), status.as_u16())),
            Err(_) => ApiError::Problem(plain_problem(status, &bytes)),
        }
    }

    fn read_body(&self, body: Body) -> Result<Vec<u8>, ApiError> {
        let reader = body.into_with_config().limit(RESPONSE_BYTES_MAX);
        reader.read_to_vec().map_err(|error| self.transport_error(error))
    }

    fn transport_error(&self, error: ureq::Error) -> ApiError {
        let error = match error {
            ureq::Error::Rustls(reason) => return ApiError::Tls { url: self.base.clone(), reason },
            ureq::Error::Io(error) => match error.downcast::<rustls::Error>() {
                Ok(reason) => return ApiError::Tls { url: self.base.clone(), reason },
                Err(error) => ureq::Error::Io(error),
            },
            other => other,
        };
        match error {
            ureq::Error::Io(_)
            | ureq::Error::Timeout(_)
            | ureq::Error::HostNotFound
            | ureq::Error::ConnectionFailed => {
                ApiError::Unreachable { url: self.base.clone(), reason: error.to_string() }
            }
            other => self.unexpected(other.to_string()),
        }
    }

    /// Returns the error for a response whose body was interrupted.
    pub(crate) fn interrupted(&self, error: &std::io::Error) -> ApiError {
        ApiError::Unreachable { url: self.base.clone(), reason: format!("response was interrupted: {error}") }
    }

    /// Returns the error for a response that does not conform to the API.
    pub(crate) fn unexpected(&self, reason: String) -> ApiError {
        ApiError::Unexpected { url: self.base.clone(), reason }
    }
}

/// Builds a `Problem` from an error response that is not a problem document, as another server might send.
fn plain_problem(status: StatusCode, body: &[u8]) -> Problem {
    let text: String = String::from_utf8_lossy(body).chars().take(BODY_CHARS_SHOWN_MAX).collect();
    Problem {
        status: status.as_u16(),
        title: status.canonical_reason().unwrap_or("request rejected").to_owned(),
        detail: (!text.trim().is_empty()).then(|| text.trim().to_owned()),
        ..Problem::default()
    }
}

/// Returns the cursor of the next page, which the API gives as a string or a stream position.
pub(crate) fn next_page(page: &Value) -> Option<String> {
    match page.get("next") {
        Some(Value::String(cursor)) => Some(cursor.clone()),
        Some(Value::Number(position)) => Some(position.to_string()),
        _ => None,
    }
}

/// Builds a query string, including the `?`, from the parameters that are set. Returns an empty string if none is set.
pub(crate) fn query(parameters: &[(&str, Option<String>)]) -> String {
    let mut text = String::new();
    for (name, value) in parameters {
        if let Some(value) = value {
            text.push(if text.is_empty() { '?' } else { '&' });
            text.push_str(name);
            text.push('=');
            text.push_str(&percent_encode(value));
        }
    }
    text
}

/// Percent-encodes every byte except the unreserved characters of RFC 3986.
pub(crate) fn percent_encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn problem_displays_detail_and_status() {
        let body = json!({"type": "about:blank", "title": "Bad request", "status": 422,
            "detail": "title is 300 characters, at most 256", "field": "title", "remedy": "shorten it"});
        let problem = Problem::from_json(&body, 400);
        assert_eq!(problem.to_string(), "title is 300 characters, at most 256 (HTTP 422)");
        assert_eq!(problem.remedy.as_deref(), Some("shorten it"));
    }

    #[test]
    fn problem_accepts_string_or_empty_object() {
        assert_eq!(Problem::from_json(&json!("no such field"), 0).to_string(), "no such field");
        assert_eq!(Problem::from_json(&json!({}), 503).to_string(), "request rejected, no reason given (HTTP 503)");
    }

    #[test]
    fn query_values_are_percent_encoded() {
        let text = query(&[("text", Some("a b&c/ї".to_owned())), ("owner", None), ("limit", Some("5".to_owned()))]);
        assert_eq!(text, "?text=a%20b%26c%2F%D1%97&limit=5");
    }

    #[test]
    fn invalid_urls_and_tokens_are_rejected() {
        let new = |url, token| Api::new(url, token, IO_TIMEOUT, &TlsArgs::default());
        for bad in ["127.0.0.1:4101", "", "http://", "ftp://x"] {
            assert!(new(bad, None).is_err(), "{bad:?} was accepted");
        }
        assert!(new("http://127.0.0.1:4101/", Some("t0ken")).is_ok());
        assert!(new("http://127.0.0.1:4101", Some("two words")).is_err());
    }
}
