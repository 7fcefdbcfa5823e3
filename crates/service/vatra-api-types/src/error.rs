//! Errors of the node's operations, which the server converts into problems.

use thiserror::Error;
use vatra_protocol::FieldError;
use vatra_schema::ErrorCode;

/// Category of a [`ServiceError`]. Determines the HTTP status and problem type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceErrorKind {
    /// The request cannot be parsed, or the parameter in `field` is invalid (400).
    Malformed,
    /// The request content is invalid and must be corrected (422).
    Invalid,
    /// The record or member is unknown to this node, but may replicate here later (404).
    NotFound,
    /// The client's token or session ended while the request was in progress (401).
    Revoked,
    /// The client's role or TLP clearance is too low for the request (403).
    NotCleared,
    /// The record is owned by another member (403).
    NotOwner,
    /// The request conflicts with the record's current state; the client should read it again (409).
    Conflict,
    /// The external id belongs to a record that has ended or was erased, so an import should skip it (409).
    Gone,
    /// The cursor is not valid on this node or connection (409).
    UnusableCursor,
    /// The record changed after the client read it; the client should read it again (412).
    Stale,
    /// The disk is full. The request can be retried once an operator frees space (507).
    StoreFull,
    /// The member or node has reached its storage quota. The request can be retried once the charter raises the quota
    /// or records are deleted (507).
    QuotaExceeded,
    /// The credential has used its share of the remaining storage quota (429).
    BudgetExhausted,
    /// A queue is full. The request can be retried shortly (503).
    Busy,
    /// The node cannot perform the operation until an operator intervenes, for example because its store is read-only
    /// (503).
    Unavailable,
    /// An internal error. A write may or may not have been committed (500).
    Fault,
}

/// An error from a service operation.
///
/// The operation had no effect, unless the kind is [`ServiceErrorKind::Fault`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{detail}")]
pub struct ServiceError {
    /// Error category.
    pub kind: ServiceErrorKind,
    /// Name of the request field that caused the error.
    pub field: Option<String>,
    /// Human-readable description.
    pub detail: String,
    /// The limit that was exceeded.
    pub limit: Option<u64>,
    /// Suggested fix.
    pub remedy: Option<String>,
    /// Machine-readable cause.
    pub code: Option<&'static str>,
}

impl ServiceError {
    /// Creates an error with no field, limit or remedy.
    #[must_use]
    pub fn new(kind: ServiceErrorKind, detail: impl Into<String>) -> ServiceError {
        ServiceError {
            kind,
            field: None,
            detail: detail.into(),
            limit: None,
            remedy: None,
            code: None,
        }
    }

    /// Creates an error for an invalid value of `field` in the request body.
    #[must_use]
    pub fn invalid(field: &str, detail: impl Into<String>) -> ServiceError {
        ServiceError::new(ServiceErrorKind::Invalid, detail).with_field(field)
    }

    /// Creates an error of the kind [`ServiceErrorKind::NotFound`].
    #[must_use]
    pub fn not_found(detail: impl Into<String>) -> ServiceError {
        ServiceError::new(ServiceErrorKind::NotFound, detail)
    }

    /// Creates an error of the kind [`ServiceErrorKind::NotCleared`].
    #[must_use]
    pub fn forbidden(detail: impl Into<String>) -> ServiceError {
        ServiceError::new(ServiceErrorKind::NotCleared, detail)
    }

    /// Creates an error of the kind [`ServiceErrorKind::Fault`], which refers the client to the operator.
    #[must_use]
    pub fn fault(detail: impl Into<String>) -> ServiceError {
        ServiceError::new(ServiceErrorKind::Fault, detail)
            .with_remedy("retry; if the error persists, contact the node's operator")
    }

    /// Sets the request field that caused the error.
    #[must_use]
    pub fn with_field(mut self, field: impl Into<String>) -> ServiceError {
        self.field = Some(field.into());
        self
    }

    /// Sets the limit that was exceeded.
    #[must_use]
    pub fn with_limit(mut self, limit: u64) -> ServiceError {
        self.limit = Some(limit);
        self
    }

    /// Sets the machine-readable cause.
    #[must_use]
    pub fn with_code(mut self, code: ErrorCode) -> ServiceError {
        self.code = Some(code.as_str());
        self
    }

    /// Sets the suggested fix.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> ServiceError {
        self.remedy = Some(remedy.into());
        self
    }
}

impl From<FieldError> for ServiceError {
    fn from(error: FieldError) -> ServiceError {
        let detail = format!("{} {}", error.field, error.problem);
        ServiceError {
            field: Some(error.field),
            remedy: Some(error.remedy),
            code: error.code,
            ..ServiceError::new(ServiceErrorKind::Invalid, detail.trim_start())
        }
    }
}
