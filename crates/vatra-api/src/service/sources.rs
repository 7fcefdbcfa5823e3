//! Operations on sources, which the site polls for alerts.

use vatra_api_types::{ServiceError, SourceRequest, SourceStatus};

use crate::service::Caller;

/// Operations on a site's sources. Changes require a quorum, but listing and polling do not.
pub trait SourceService {
    /// Lists all sources, sorted by name.
    fn sources(&self) -> Vec<SourceStatus>;

    /// Validates a source, and adds or replaces it.
    fn put_source(
        &self,
        caller: &Caller,
        name: String,
        request: SourceRequest,
    ) -> impl Future<Output = Result<SourceStatus, ServiceError>> + Send;

    /// Requests an immediate poll, without waiting for it.
    ///
    /// If the source waits for approval, `approver` approves it and becomes its creator.
    fn run_source(
        &self,
        name: String,
        approver: Option<&Caller>,
    ) -> impl Future<Output = Result<SourceStatus, ServiceError>> + Send;

    /// Removes a source and returns its last status. Its alerts are kept.
    fn remove_source(
        &self,
        name: String,
    ) -> impl Future<Output = Result<SourceStatus, ServiceError>> + Send;
}
