//! Cancellation of a scan whose client has gone. A blocking task outlives the future that has started it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use vatra_api_types::{ServiceError, ServiceErrorKind};

/// The request for which a read runs. The default never ends.
#[derive(Clone, Default)]
pub(super) struct Request {
    has_ended: Arc<AtomicBool>,
}

/// Ends a request when it is dropped. Its scans then fail at the next record.
#[must_use]
pub struct RequestGuard(Request);

impl Request {
    pub(super) fn begin() -> (Request, RequestGuard) {
        let request = Request::default();
        (request.clone(), RequestGuard(request))
    }

    /// Fails if nobody waits for the result any more.
    pub(super) fn check(&self) -> Result<(), ServiceError> {
        if self.has_ended.load(Ordering::Relaxed) {
            let detail = "the request has ended";
            return Err(ServiceError::new(ServiceErrorKind::Unavailable, detail));
        }
        Ok(())
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Relaxed);
    }
}
