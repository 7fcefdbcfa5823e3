//! Error responses in the problem details format (RFC 9457).

use std::borrow::Cow;
use std::fmt;

use http::header::{ALLOW, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, StatusCode};
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use vatra_protocol::FieldError;
use vatra_schema::ErrorCode;
use vatra_schema::view::View;

use crate::{ServiceError, ServiceErrorKind};

/// Media type of a problem document.
pub const PROBLEM_TYPE: &str = "application/problem+json";

/// An error response (RFC 9457). Unless it states otherwise, the request had no effect.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Problem(Box<ProblemDetails>);

/// An error response (RFC 9457). Unless it states otherwise, the request had no effect.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Problem")]
#[expect(
    missing_docs,
    reason = "`describe_kinds` and `describe_codes` document two fields"
)]
pub struct ProblemDetails {
    #[serde(
        rename = "type",
        serialize_with = "write_type",
        deserialize_with = "read_type"
    )]
    #[schemars(transform = describe_kinds)]
    pub kind: Cow<'static, str>,
    /// Human-readable summary of the problem type.
    pub title: Cow<'static, str>,
    /// HTTP status code.
    #[serde(serialize_with = "write_status", deserialize_with = "read_status")]
    #[schemars(with = "u16")]
    pub status: StatusCode,
    /// Human-readable description of this occurrence.
    pub detail: String,
    /// Name of the field, parameter or header that caused the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(transform = describe_codes)]
    pub code: Option<Cow<'static, str>>,
    /// The limit that was exceeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// Suggested fix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// Current state of the record. Present only with status 412.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "View")]
    pub current: Option<Box<RawValue>>,
    /// Headers that the server sends with the problem.
    #[serde(skip)]
    pub headers: Vec<(HeaderName, HeaderValue)>,
}

impl Problem {
    /// Creates a problem. `slug` is the last segment of the machine-readable `type` URI, and `title` is its
    /// human-readable summary.
    #[must_use]
    pub fn new(
        status: StatusCode,
        slug: &'static str,
        title: &'static str,
        detail: impl Into<String>,
    ) -> Problem {
        Problem(Box::new(ProblemDetails {
            status,
            kind: slug.into(),
            title: title.into(),
            detail: detail.into(),
            field: None,
            code: None,
            limit: None,
            remedy: None,
            current: None,
            headers: Vec::new(),
        }))
    }

    /// Creates a 400 problem for a malformed request.
    #[must_use]
    pub fn bad_request(detail: impl Into<String>) -> Problem {
        ServiceError::new(ServiceErrorKind::Malformed, detail).into()
    }

    /// Creates a 400 problem for an invalid query parameter, path parameter or header.
    #[must_use]
    pub fn parameter(name: &str, detail: impl Into<String>) -> Problem {
        ServiceError::new(ServiceErrorKind::Malformed, detail)
            .with_field(name)
            .into()
    }

    /// Creates a 422 problem for an invalid field in the request body.
    #[must_use]
    pub fn field(name: &str, detail: impl Into<String>) -> Problem {
        ServiceError::invalid(name, detail).into()
    }

    /// Creates a 404 problem.
    #[must_use]
    pub fn not_found(detail: impl Into<String>) -> Problem {
        ServiceError::not_found(detail).into()
    }

    /// Creates a 413 problem stating that `subject` is larger than `limit` bytes.
    #[must_use]
    pub fn too_large(subject: &str, limit: u64) -> Problem {
        let detail = format!("{subject} is larger than {limit} bytes");
        Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "too-large",
            "Request too large",
            detail,
        )
        .with_limit(limit)
    }

    /// Creates a 401 problem with a `Bearer` challenge.
    #[must_use]
    pub fn unauthorized(detail: impl Into<String>) -> Problem {
        let challenge = HeaderValue::from_static("Bearer realm=\"vatra\"");
        Problem::new(
            StatusCode::UNAUTHORIZED,
            "unauthorized",
            "Authentication required",
            detail,
        )
        .with_header(WWW_AUTHENTICATE, challenge)
    }

    /// Creates a 403 problem.
    #[must_use]
    pub fn forbidden(detail: impl Into<String>) -> Problem {
        ServiceError::forbidden(detail).into()
    }

    /// Creates a 503 problem for temporary overload, with `Retry-After: 1`.
    #[must_use]
    pub fn busy(detail: impl Into<String>) -> Problem {
        ServiceError::new(ServiceErrorKind::Busy, detail).into()
    }

    /// Creates a 500 problem for an internal error. A write may or may not have been committed.
    #[must_use]
    pub fn fault(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "fault", "Internal error", detail)
            .with_remedy("retry with the same Idempotency-Key; if the error persists, contact the node's operator")
    }

    /// Creates a 405 problem. `allowed` is the comma-separated value of the `Allow` header.
    #[must_use]
    pub fn method_not_allowed(allowed: &str) -> Problem {
        let detail = format!("allowed methods: {allowed}");
        let problem = Problem::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "method-not-allowed",
            "Method not allowed",
            detail,
        );
        match HeaderValue::from_str(allowed) {
            Ok(value) => problem.with_header(ALLOW, value),
            Err(_) => problem,
        }
    }

    /// Sets the field, parameter or header that caused the error.
    #[must_use]
    pub fn with_field(mut self, field: &str) -> Problem {
        self.0.field = Some(field.to_owned());
        self
    }

    /// Sets the limit that was exceeded.
    #[must_use]
    pub fn with_limit(mut self, limit: u64) -> Problem {
        self.0.limit = Some(limit);
        self
    }

    /// Sets the suggested fix.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> Problem {
        self.0.remedy = Some(remedy.into());
        self
    }

    /// Attaches the record's current view, given as JSON.
    #[must_use]
    pub fn with_current(mut self, json: &[u8]) -> Problem {
        self.0.current = serde_json::from_slice(json).ok();
        self
    }

    /// Adds a `Retry-After` header.
    #[must_use]
    pub fn with_retry_after(self, seconds: u64) -> Problem {
        self.with_header(RETRY_AFTER, HeaderValue::from(seconds))
    }

    /// Adds a response header.
    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Problem {
        self.0.headers.push((name, value));
        self
    }
}

impl std::ops::Deref for Problem {
    type Target = ProblemDetails;

    fn deref(&self) -> &ProblemDetails {
        &self.0
    }
}

impl std::ops::DerefMut for Problem {
    fn deref_mut(&mut self) -> &mut ProblemDetails {
        &mut self.0
    }
}

impl std::error::Error for Problem {}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0.status.as_u16(), self.0.detail)
    }
}

/// Problem types for the OpenAPI document: the last segment of `type`, and when it occurs.
const KINDS: &[(&str, &str)] = &[
    ("bad-request", "400: the request is malformed"),
    (
        "bad-parameter",
        "400: the parameter or header named in `field` is invalid",
    ),
    ("unauthorized", "401: the token is missing or unknown"),
    (
        "forbidden",
        "403: the token's role or clearance is insufficient",
    ),
    ("not-owner", "403: the record is owned by another member"),
    (
        "not-found",
        "404: the resource does not exist on this node, or the token may not read it",
    ),
    (
        "method-not-allowed",
        "405: the route does not support this method",
    ),
    ("timeout", "408: the request was not received in time"),
    (
        "conflict",
        "409: the request conflicts with the current state",
    ),
    (
        "gone",
        "409: the record with this external id has ended or was erased",
    ),
    ("cursor", "409: the cursor was issued by another store"),
    (
        "stale",
        "412: the record was modified; `current` has its current state",
    ),
    (
        "too-large",
        "413, 414, 431: the request exceeds the size given in `limit`",
    ),
    ("unsupported", "415: the media type is not supported"),
    ("invalid", "422: the value of `field` is invalid"),
    (
        "too-many-requests",
        "429: the token exceeded its rate limit",
    ),
    (
        "budget-exhausted",
        "429: the credential has used its write budget",
    ),
    (
        "fault",
        "500: internal error; a write may or may not have been committed",
    ),
    ("busy", "503: the node is overloaded; retry shortly"),
    ("unavailable", "503: the node requires operator action"),
    (
        "not-ready",
        "503: the node is not ready (readiness probe only)",
    ),
    ("store-full", "507: the disk is full"),
    (
        "quota-exceeded",
        "507: the member or node has reached its storage quota",
    ),
];

fn type_uri(kind: &str) -> String {
    format!("urn:vatra:problem:{kind}")
}

fn write_type<S: Serializer>(kind: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&type_uri(kind))
}

fn read_type<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Cow<'static, str>, D::Error> {
    Ok(String::deserialize(deserializer)?
        .trim_start_matches(&type_uri(""))
        .to_owned()
        .into())
}

fn read_status<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<StatusCode, D::Error> {
    StatusCode::from_u16(u16::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

fn write_status<S: Serializer>(status: &StatusCode, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u16(status.as_u16())
}

/// Documents the `type` field. The types are listed as examples rather than as an enum, because newer versions may add
/// more.
fn describe_kinds(schema: &mut Schema) {
    let kinds = KINDS
        .iter()
        .map(|(kind, when)| format!("\n- `{}`: {when}", type_uri(kind)));
    schema.insert(
        "description".to_owned(),
        format!(
            "Machine-readable problem type:{}",
            kinds.collect::<String>()
        )
        .into(),
    );
    schema.insert("format".to_owned(), "uri".into());
    schema.insert(
        "examples".to_owned(),
        KINDS.iter().map(|(kind, _)| type_uri(kind)).collect(),
    );
}

/// Documents the `code` field. Like the types, the codes are examples.
fn describe_codes(schema: &mut Schema) {
    let mut lines = vec![
        "Machine-readable cause, present for the errors that a person ordinarily meets in a form:"
            .to_owned(),
    ];
    for (code, meaning) in ErrorCode::ALL {
        lines.push(format!("- `{}`: {meaning}", code.as_str()));
    }
    schema.insert("description".to_owned(), lines.join("\n").into());

    let codes = ErrorCode::ALL.iter().map(|(code, _)| code.as_str());
    schema.insert("examples".to_owned(), codes.collect());
}

impl From<ServiceError> for Problem {
    fn from(error: ServiceError) -> Problem {
        let (status, slug, title) = match error.kind {
            ServiceErrorKind::Malformed if error.field.is_some() => (
                StatusCode::BAD_REQUEST,
                "bad-parameter",
                "Invalid parameter",
            ),
            ServiceErrorKind::Malformed => {
                (StatusCode::BAD_REQUEST, "bad-request", "Malformed request")
            }
            ServiceErrorKind::Invalid => (
                StatusCode::UNPROCESSABLE_ENTITY,
                "invalid",
                "Invalid request content",
            ),
            ServiceErrorKind::NotFound => (StatusCode::NOT_FOUND, "not-found", "Not found"),
            ServiceErrorKind::Revoked => return Problem::unauthorized(error.detail),
            ServiceErrorKind::NotCleared => (StatusCode::FORBIDDEN, "forbidden", "Forbidden"),
            ServiceErrorKind::NotOwner => {
                (StatusCode::FORBIDDEN, "not-owner", "Write not permitted")
            }
            ServiceErrorKind::Conflict => (
                StatusCode::CONFLICT,
                "conflict",
                "Conflict with current state",
            ),
            ServiceErrorKind::Gone => (
                StatusCode::CONFLICT,
                "gone",
                "Record has ended or was erased",
            ),
            ServiceErrorKind::UnusableCursor => (
                StatusCode::CONFLICT,
                "cursor",
                "Cursor not valid on this node",
            ),
            ServiceErrorKind::Stale => (
                StatusCode::PRECONDITION_FAILED,
                "stale",
                "Record was modified",
            ),
            ServiceErrorKind::StoreFull => {
                (StatusCode::INSUFFICIENT_STORAGE, "store-full", "Disk full")
            }
            ServiceErrorKind::QuotaExceeded => (
                StatusCode::INSUFFICIENT_STORAGE,
                "quota-exceeded",
                "Quota exceeded",
            ),
            ServiceErrorKind::BudgetExhausted => (
                StatusCode::TOO_MANY_REQUESTS,
                "budget-exhausted",
                "Write budget exhausted",
            ),
            ServiceErrorKind::Busy => (StatusCode::SERVICE_UNAVAILABLE, "busy", "Node busy"),
            ServiceErrorKind::Unavailable => (
                StatusCode::SERVICE_UNAVAILABLE,
                "unavailable",
                "Service unavailable",
            ),
            ServiceErrorKind::Fault => {
                (StatusCode::INTERNAL_SERVER_ERROR, "fault", "Internal error")
            }
        };

        let mut problem = Problem::new(status, slug, title, error.detail);
        problem.0.field = error.field;
        problem.0.code = error.code.map(Cow::Borrowed);
        problem.0.limit = error.limit;
        problem.0.remedy = error.remedy;
        if status == StatusCode::SERVICE_UNAVAILABLE {
            problem = problem.with_retry_after(1);
        }

        problem
    }
}

impl From<FieldError> for Problem {
    fn from(error: FieldError) -> Problem {
        // An error without a field is a JSON error in the body as a whole.
        let mut problem = if error.field.is_empty() {
            Problem::bad_request(format!("the body {}", error.problem))
        } else {
            Problem::field(&error.field, format!("{} {}", error.field, error.problem))
        };
        problem.0.code = error.code.map(Cow::Borrowed);
        problem.with_remedy(error.remedy)
    }
}
