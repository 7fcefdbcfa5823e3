//! The recovery of a node whose store was lost or replaced.

use std::sync::atomic::Ordering;

use tokio::sync::oneshot;
use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_runtime::errors::shutdown_error;
use vatra_runtime::threads::driver::DriverInput;
use vatra_runtime::threads::mailbox::{Urgency, Weight};

use super::Admin;

impl Admin {
    /// Checks that a client may replace its copy of a list with this node's.
    ///
    /// # Errors
    /// Returns `Unavailable` until the first catch-up after the store was lost or replaced.
    pub fn check_recovered(&self) -> Result<(), ServiceError> {
        if !self.is_recovering() {
            return Ok(());
        }

        let error = ServiceError::new(
            ServiceErrorKind::Unavailable,
            "the node is recovering, so this feed may be outdated or incomplete",
        );
        Err(error
            .with_remedy("keep your copy and retry; an operator can run `vatra node end-recovery`"))
    }

    /// Ends the recovery without a catch-up. Returns whether the node was recovering.
    ///
    /// # Errors
    /// Fails if the node is stopping or overloaded.
    pub async fn end_recovery(&self) -> Result<bool, ServiceError> {
        let (reply, response) = oneshot::channel();
        self.driver
            .mailbox
            .try_post(
                Urgency::Control,
                Weight::SMALL,
                DriverInput::EndRecovery(reply),
            )
            .map_err(|_| shutdown_error())?;
        response.await.map_err(|_| shutdown_error())
    }

    pub(super) fn is_recovering(&self) -> bool {
        self.driver.is_recovering.load(Ordering::Acquire)
    }
}
