//! Limits on the reuse of a connection.
//!
//! A firewall may forget an idle connection without telling either end, and a busy connection would never follow a change
//! in DNS. A connection is replaced only between two messages, so that none is lost or repeated.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use crate::transport::SEND_TIMEOUT;

/// Time after which an idle connection is closed.
const IDLE_MAX: Duration = Duration::from_secs(3);
/// Time from the opening of a connection to the end of its last attempt.
const LIFETIME_MAX: Duration = Duration::from_secs(60);

/// The client of a library, which closes its connection when its last clone is dropped.
#[derive(Clone)]
pub(crate) struct Connection<C> {
    pub(crate) client: C,
    opened_at: Instant,
}

impl<C: Clone + Send + Sync + 'static> Connection<C> {
    /// Wraps a client that has not connected before `opened_at`.
    pub(crate) fn new(client: C, opened_at: Instant) -> Connection<C> {
        Connection { client, opened_at }
    }

    /// Keeps the connection open for the next message, for up to [`IDLE_MAX`].
    pub(crate) fn into_idle(self) -> Idle<C> {
        let owned = Arc::new(self);
        let connection = Arc::downgrade(&owned);
        let owner = tokio::spawn(async move {
            sleep(IDLE_MAX).await;
            drop(owned);
        });

        Idle {
            connection,
            owner: owner.abort_handle(),
            since: Instant::now(),
        }
    }
}

/// A connection between two messages.
pub(crate) struct Idle<C> {
    connection: Weak<Connection<C>>,
    /// The task that holds the connection until it has been idle for too long.
    owner: AbortHandle,
    since: Instant,
}

impl<C: Clone> Idle<C> {
    /// Returns the connection if it may be used for an attempt that starts at `now`, and otherwise closes it.
    pub(crate) fn reuse(self, now: Instant) -> Option<Connection<C>> {
        let connection = self.connection.upgrade()?;
        let is_recent = now < self.since + IDLE_MAX;
        let outlasts_attempt = now + SEND_TIMEOUT <= connection.opened_at + LIFETIME_MAX;
        (is_recent && outlasts_attempt).then(|| Connection::clone(&connection))
    }
}

impl<C> Drop for Idle<C> {
    fn drop(&mut self) {
        self.owner.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn idle_connection_is_not_reused() {
        let now = Instant::now();
        let idle = || Connection::new((), now).into_idle();
        assert!(idle().reuse(now).is_some());
        assert!(idle().reuse(Instant::now() + IDLE_MAX).is_none());
    }

    #[tokio::test]
    async fn busy_connection_starts_no_attempt_that_could_outlast_it() {
        let opened_at = Instant::now();
        let mut connection = Connection::new((), opened_at);
        for seconds in 1.. {
            let now = opened_at + Duration::from_secs(seconds);
            let mut idle = connection.into_idle();
            idle.since = now;

            let Some(reused) = idle.reuse(now) else {
                assert_eq!(seconds, (LIFETIME_MAX - SEND_TIMEOUT).as_secs() + 1);
                return;
            };
            connection = reused;
        }
    }
}
