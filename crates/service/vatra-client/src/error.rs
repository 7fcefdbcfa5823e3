//! The errors of the client.

use vatra_api_types::Problem;

/// Failure of a request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An address, the token or a header value is invalid. Nothing was sent.
    #[error("{0}")]
    Usage(String),
    /// The node responded with an error (RFC 9457). Unless the problem states otherwise, it changed nothing.
    #[error("{} (HTTP {})", describe(.0), .0.status.as_u16())]
    Rejected(Problem),
    /// The node did not respond completely. A write may have been committed, so retry with the same idempotency key.
    #[error("cannot reach the node at {url}: {reason}")]
    Unreachable {
        /// Base URL of the API.
        url: String,
        /// Description of the network error.
        reason: String,
    },
    /// The file of a mirror cannot be read or written.
    #[error("cannot use the mirror's file {}: {source}", path.display())]
    File {
        /// Path of the file.
        path: std::path::PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The TLS handshake failed.
    #[error("TLS handshake with the node at {url} failed: {reason}")]
    Tls {
        /// Base URL of the API.
        url: String,
        /// TLS error, which may concern the server's or the client's certificate.
        reason: rustls::Error,
    },
    /// The response does not conform to the API. The server may be another service or an incompatible version.
    #[error("unexpected response from the node at {url}: {reason}")]
    Unexpected {
        /// Base URL of the API.
        url: String,
        /// Description of the mismatch.
        reason: String,
    },
}

impl Error {
    /// Returns whether the same request may succeed later, or on another node.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Error::Unreachable { .. }) || matches!(self.status(), Some(429 | 500..))
    }

    /// Returns the HTTP status with which the node rejected the request.
    #[must_use]
    pub fn status(&self) -> Option<u16> {
        if let Error::Rejected(problem) = self {
            Some(problem.status.as_u16())
        } else {
            None
        }
    }

    /// Classifies an error of the HTTP client by its innermost cause, which is the informative one.
    pub(crate) fn from_transport(url: &str, error: &reqwest::Error) -> Error {
        let mut cause: &(dyn std::error::Error + 'static) = error;
        // `io::Error::source` skips the error that it wraps.
        while let Some(inner) = cause
            .downcast_ref::<std::io::Error>()
            .map_or(cause.source(), |io| Some(io.get_ref()?))
        {
            cause = inner;
        }

        match cause.downcast_ref::<rustls::Error>() {
            Some(reason) => Error::Tls {
                url: url.to_owned(),
                reason: reason.clone(),
            },
            None => Error::Unreachable {
                url: url.to_owned(),
                reason: cause.to_string(),
            },
        }
    }
}

/// Returns the problem's detail, preceded by its field unless the detail starts with that.
fn describe(problem: &Problem) -> String {
    match &problem.field {
        Some(field) if !problem.detail.starts_with(field) => format!("{field}: {}", problem.detail),
        _ => problem.detail.clone(),
    }
}
