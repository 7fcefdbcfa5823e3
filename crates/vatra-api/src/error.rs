//! Why the node refuses a call.

use thiserror::Error;
use vatra_model::draft::DraftError;

/// What kind of refusal it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceErrorKind {
    /// The content is not acceptable; the caller corrects it.
    Invalid,
    /// The record or member is not known here; it may arrive later.
    NotFound,
    /// The caller's clearance does not cover what it asks for.
    NotCleared,
    /// The record belongs to another member.
    NotOwner,
    /// It does not fit the state of the record; the caller reads it again.
    Conflict,
    /// The record was changed since the caller read it; the caller reads it again.
    Stale,
    /// The disk is full; an operator makes room, then the same call succeeds.
    StoreFull,
    /// A queue is full; the same call succeeds soon.
    Busy,
    /// The node cannot do this now, such as write while its store is read-only; an operator looks.
    Unavailable,
    /// A fault of the node. Whether a write was taken is unknown.
    Fault,
}

/// The node refuses a call. Except for a [`RefusalKind::Fault`], nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{detail}")]
pub struct ServiceError {
    /// What kind it is.
    pub kind: ServiceErrorKind,
    /// The field at fault.
    pub field: Option<String>,
    /// What is wrong, for people.
    pub detail: String,
    /// The bound that was exceeded.
    pub limit: Option<u64>,
    /// What to do.
    pub remedy: Option<String>,
}

impl ServiceError {
    /// A refusal of a kind.
    #[must_use]
    pub fn new(kind: ServiceErrorKind, detail: impl Into<String>) -> ServiceError {
        ServiceError { kind, field: None, detail: detail.into(), limit: None, remedy: None }
    }

    /// Names the field at fault.
    #[must_use]
    pub fn with_field(mut self, field: impl Into<String>) -> ServiceError {
        self.field = Some(field.into());
        self
    }

    /// Names the bound that was exceeded.
    #[must_use]
    pub fn with_limit(mut self, limit: u64) -> ServiceError {
        self.limit = Some(limit);
        self
    }

    /// Says what to do.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> ServiceError {
        self.remedy = Some(remedy.into());
        self
    }
}

impl From<DraftError> for ServiceError {
    fn from(error: DraftError) -> ServiceError {
        let detail = format!("{} {}", error.field, error.problem);
        ServiceError::new(ServiceErrorKind::Invalid, detail.trim_start())
            .with_field(error.field)
            .with_remedy(error.remedy)
    }
}
