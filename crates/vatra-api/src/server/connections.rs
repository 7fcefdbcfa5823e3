//! Connections, and to whom they belong.
//!
//! A connection belongs to nobody until a request on it shows a valid token. Of these there is a bounded number, and the
//! oldest makes room for the newest: whoever opens many ends only his own, and a probe, which asks at once, is answered
//! however many there are. From then on it counts to the share of the token's caller.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::auth::Caller;
use crate::pool::{Pool, Reservation};
use crate::problem::Problem;

/// Connections without a valid token.
#[derive(Debug)]
pub(super) struct UnauthenticatedConnections {
    max: usize,
    queue: Mutex<EvictionQueue>,
}

#[derive(Debug, Default)]
struct EvictionQueue {
    next_number: u64,
    /// How to end each of them, the oldest first.
    signals: BTreeMap<u64, Arc<Notify>>,
}

impl UnauthenticatedConnections {
    pub(super) fn new(max: usize) -> Arc<UnauthenticatedConnections> {
        Arc::new(UnauthenticatedConnections { max, queue: Mutex::default() })
    }

    /// Takes a new connection in, over TLS or not; says whether the oldest had to go for it.
    pub(super) fn register(self: &Arc<UnauthenticatedConnections>, is_encrypted: bool) -> (Connection, bool) {
        let eviction = Arc::new(Notify::new());
        let mut queue = self.queue();
        let number = queue.next_number;
        queue.next_number += 1;
        queue.signals.insert(number, Arc::clone(&eviction));
        let oldest = if queue.signals.len() > self.max { queue.signals.pop_first() } else { None };
        drop(queue);
        if let Some((_, eviction)) = &oldest {
            eviction.notify_one();
        }
        let state = ConnectionState {
            number,
            is_encrypted,
            unauthenticated: Arc::clone(self),
            eviction,
            share: Mutex::default(),
        };
        (Connection(Arc::new(state)), oldest.is_some())
    }

    fn queue(&self) -> MutexGuard<'_, EvictionQueue> {
        // Nothing that holds the lock can panic half-way.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An open connection. Clones are the same.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Arc<ConnectionState>);

#[derive(Debug)]
struct ConnectionState {
    number: u64,
    is_encrypted: bool,
    unauthenticated: Arc<UnauthenticatedConnections>,
    eviction: Arc<Notify>,
    share: Mutex<Option<Reservation>>,
}

impl Connection {
    /// Resolves when the connection has to make room.
    pub(super) async fn evicted(&self) {
        self.0.eviction.notified().await;
    }

    /// Whether it goes over TLS.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.0.is_encrypted
    }

    /// Counts the connection to a caller who has shown a token on it.
    pub(crate) fn assign_to(&self, caller: &Caller, connections: &Arc<Pool>) -> Result<(), Problem> {
        let mut share = self.0.share.lock().unwrap_or_else(PoisonError::into_inner);
        if !share.as_ref().is_some_and(|share| share.belongs_to(caller)) {
            *share = Some(connections.acquire(caller, 1)?);
            self.0.unauthenticated.queue().signals.remove(&self.0.number);
        }
        Ok(())
    }
}

impl Drop for ConnectionState {
    fn drop(&mut self) {
        self.unauthenticated.queue().signals.remove(&self.number);
    }
}
