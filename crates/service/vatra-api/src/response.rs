//! Construction of HTTP responses, typed by the body that their route declares.

use std::marker::PhantomData;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, SET_COOKIE};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use serde::Serialize;
use vatra_api_types::{PROBLEM_TYPE, Problem};
use vatra_runtime::errors::cursor_error;
use vatra_stream::{CursorError, FilterError, SubscribeError};

/// The result of a handler whose route declares the response type `T`.
pub(crate) type Handled<T> = Result<Reply<T>, Problem>;

/// A successful response whose body is a `T`.
pub(crate) struct Reply<T>(pub(crate) Response, PhantomData<fn() -> T>);

/// Response extension with which a handler adds a subject to the audit event.
#[derive(Clone)]
pub(crate) struct AuditDetail(pub(crate) String);

impl<T> Reply<T> {
    /// Serialises `value`, whose map keys must be strings.
    pub(crate) fn json(value: &T) -> Reply<T>
    where
        T: Serialize,
    {
        Reply::encoded(
            JSON,
            serde_json::to_vec(value)
                .expect("responses have string keys, so serialisation cannot fail"),
        )
    }

    /// Creates an uncacheable response from a body that is serialised already, or is streamed.
    pub(crate) fn encoded(media_type: &'static str, body: impl Into<Body>) -> Reply<T> {
        Reply(
            (
                [(CONTENT_TYPE, media_type), (CACHE_CONTROL, "no-store")],
                body.into(),
            )
                .into_response(),
            PhantomData,
        )
    }

    /// Sets the status to 201 if `is_created`.
    pub(crate) fn created(mut self, is_created: bool) -> Reply<T> {
        *self.0.status_mut() = if is_created {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        };
        self
    }

    pub(crate) fn with_header(
        mut self,
        name: HeaderName,
        value: impl TryInto<HeaderValue>,
    ) -> Reply<T> {
        if let Ok(value) = value.try_into() {
            // Unlike other headers, each cookie needs a line of its own.
            let headers = self.0.headers_mut();
            if name == SET_COOKIE {
                headers.append(name, value);
            } else {
                headers.insert(name, value);
            }
        }
        self
    }

    /// Adds `detail` to the subjects of the request's audit event.
    pub(crate) fn with_audit_detail(mut self, detail: String) -> Reply<T> {
        self.0.extensions_mut().insert(AuditDetail(detail));
        self
    }
}

pub(crate) const JSON: &str = "application/json";

pub(crate) fn problem_response(problem: &Problem) -> Response {
    let mut response = Reply::<Problem>::encoded(PROBLEM_TYPE, problem_json(problem)).0;
    *response.status_mut() = problem.status;
    response
        .headers_mut()
        .extend(problem.headers.iter().cloned());
    response
}

/// Serialises `problem` as a complete HTTP/1.1 response with `Connection: close`, for writing directly to a socket.
pub(crate) fn raw_problem_response(problem: &Problem) -> Bytes {
    let body = problem_json(problem);
    let status = problem.status;
    let length = body.len();
    format!("HTTP/1.1 {status}\r\nContent-Type: {PROBLEM_TYPE}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}").into()
}

fn problem_json(problem: &Problem) -> String {
    serde_json::to_string(problem).expect("problems have string keys, so serialisation cannot fail")
}

pub(crate) fn cursor_problem(error: CursorError) -> Problem {
    cursor_error(error).into()
}

pub(crate) fn filter_problem(error: FilterError) -> Problem {
    let problem = Problem::parameter(error.field().unwrap_or("filter"), error.to_string())
        .with_remedy("correct the filter and repeat the request; a stream's cursor stays valid");
    match error {
        FilterError::BadLength { .. } => {
            problem.with_limit(vatra_stream::FILTER_VALUE_BYTES_MAX as u64)
        }
        FilterError::TooMany => problem.with_limit(vatra_stream::FILTER_CONDITIONS_MAX as u64),
        _ => problem,
    }
}

pub(crate) fn subscribe_problem(error: SubscribeError) -> Problem {
    match error {
        SubscribeError::Full { max } => Problem::busy(error.to_string()).with_limit(max as u64),
    }
}
