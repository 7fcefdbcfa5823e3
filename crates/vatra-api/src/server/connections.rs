//! Connections, and to whom they belong.
//!
//! A connection belongs to nobody until a request on it shows a valid token. Of these there is a bounded number, and the
//! oldest makes room for the newest: whoever opens many ends only his own, and a probe, which asks at once, is answered
//! however many there are. From then on it counts to the share of the token's caller.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::auth::Caller;
use crate::pool::{Pool, Share};
use crate::problem::Problem;

/// Connections without a valid token.
#[derive(Debug)]
pub(super) struct Guests {
    max: usize,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    next_number: u64,
    /// How to end each of them, the oldest first.
    ends: BTreeMap<u64, Arc<Notify>>,
}

impl Guests {
    pub(super) fn new(max: usize) -> Arc<Guests> {
        Arc::new(Guests { max, waiting: Mutex::default() })
    }

    /// Takes a new connection in, over TLS or not; says whether the oldest had to go for it.
    pub(super) fn admit(self: &Arc<Guests>, is_encrypted: bool) -> (Connection, bool) {
        let end = Arc::new(Notify::new());
        let mut waiting = self.waiting();
        let number = waiting.next_number;
        waiting.next_number += 1;
        waiting.ends.insert(number, Arc::clone(&end));
        let oldest = if waiting.ends.len() > self.max { waiting.ends.pop_first() } else { None };
        drop(waiting);
        if let Some((_, end)) = &oldest {
            end.notify_one();
        }
        let state = State { number, is_encrypted, guests: Arc::clone(self), end, share: Mutex::default() };
        (Connection(Arc::new(state)), oldest.is_some())
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        // Nothing that holds the lock can panic half-way.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An open connection. Clones are the same.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Arc<State>);

#[derive(Debug)]
struct State {
    number: u64,
    is_encrypted: bool,
    guests: Arc<Guests>,
    end: Arc<Notify>,
    share: Mutex<Option<Share>>,
}

impl Connection {
    /// Resolves when the connection has to make room.
    pub(super) async fn must_end(&self) {
        self.0.end.notified().await;
    }

    /// Whether it goes over TLS.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.0.is_encrypted
    }

    /// Counts the connection to a caller who has shown a token on it.
    pub(crate) fn claim(&self, caller: &Caller, connections: &Arc<Pool>) -> Result<(), Problem> {
        let mut share = self.0.share.lock().unwrap_or_else(PoisonError::into_inner);
        if !share.as_ref().is_some_and(|share| share.is_of(caller)) {
            *share = Some(connections.acquire(caller, 1)?);
            self.0.guests.waiting().ends.remove(&self.0.number);
        }
        Ok(())
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.guests.waiting().ends.remove(&self.number);
    }
}
