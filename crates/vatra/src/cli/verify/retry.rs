//! Requests that are retried once, within a deadline for both attempts.
//!
//! Any client survives a closed connection or the failover of a load balancer in this way, so neither is an outage.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};
use vatra_api_types::Endpoint;
use vatra_client::Error;
use vatra_client::blocking::wait;

use crate::cli::api::Api;

/// Time without a successful response after which a node counts as unavailable.
pub(in crate::cli) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const TIMING: Timing = Timing {
    pause: Duration::from_secs(1),
    patience: Duration::from_secs(5),
};

/// When the second attempt starts.
#[derive(Clone, Copy)]
struct Timing {
    /// Time after the first attempt has failed.
    pause: Duration,
    /// Time after the first attempt has started, if it is still pending.
    patience: Duration,
}

/// The API of a node under verification.
pub(in crate::cli) struct RetryingApi {
    api: Api,
    retries: AtomicU64,
}

impl RetryingApi {
    pub(in crate::cli) fn new(api: Api) -> RetryingApi {
        RetryingApi {
            api,
            retries: AtomicU64::new(0),
        }
    }

    pub(super) fn url(&self) -> &str {
        self.api.url()
    }

    /// Returns the number of requests that succeeded only on their retry.
    pub(super) fn retries(&self) -> u64 {
        self.retries.load(Ordering::Relaxed)
    }

    /// Sends a request at most twice. Fails unless it succeeds within [`REQUEST_TIMEOUT`].
    pub(super) fn call<E: Endpoint<Response: DeserializeOwned>>(
        &self,
        request: impl Fn() -> E,
    ) -> Result<E::Response, Error> {
        self.attempt(|| self.api.send(request()))
    }

    /// Like [`RetryingApi::call`], but takes status 404 for a response, and returns whether the resource exists.
    pub(super) fn exists<E: Endpoint<Response: DeserializeOwned>>(
        &self,
        request: impl Fn() -> E,
    ) -> Result<bool, Error> {
        self.attempt(|| async {
            match self.api.send(request()).await {
                Ok(_) => Ok(true),
                Err(error) if error.status() == Some(404) => Ok(false),
                Err(error) => Err(error),
            }
        })
    }

    fn attempt<T, F: Future<Output = Result<T, Error>>>(
        &self,
        send: impl Fn() -> F,
    ) -> Result<T, Error> {
        let attempts = retry_once(send, TIMING, &self.retries);
        let result = wait(async { timeout(REQUEST_TIMEOUT, attempts).await });

        result.unwrap_or_else(|_| {
            Err(Error::Unreachable {
                url: self.url().to_owned(),
                reason: format!("no response within {} s", REQUEST_TIMEOUT.as_secs()),
            })
        })
    }
}

/// Returns the first success of at most two attempts, or the last error. Counts a success of the second in `retries`.
async fn retry_once<T, E, F: Future<Output = Result<T, E>>>(
    send: impl Fn() -> F,
    timing: Timing,
    retries: &AtomicU64,
) -> Result<T, E> {
    let mut first = pin!(send());
    let mut second = pin!(async {
        let response = send().await?;
        retries.fetch_add(1, Ordering::Relaxed);
        Ok(response)
    });

    match timeout(timing.patience, &mut first).await {
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(_)) => {
            sleep(timing.pause).await;
            return second.await;
        }
        Err(_) => {}
    }

    // The connection may be dead, or the node only slow, so both attempts run from here on.
    tokio::select! {
        result = &mut first => if result.is_ok() { result } else { second.await },
        result = &mut second => if result.is_ok() { result } else { first.await },
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::pending;

    use super::*;

    /// Plays `attempts`, of which `None` hangs. Returns the result and the number of successful retries.
    fn play(attempts: &[Option<Result<u8, u8>>]) -> (Result<u8, u8>, u64) {
        let attempts = RefCell::new(attempts.iter());
        let send = || {
            let attempt = *attempts.borrow_mut().next().expect("too many attempts");
            async move {
                match attempt {
                    Some(result) => result,
                    None => pending().await,
                }
            }
        };

        let timing = Timing {
            pause: Duration::ZERO,
            patience: Duration::ZERO,
        };
        let retries = AtomicU64::new(0);
        let result = wait(retry_once(send, timing, &retries));
        (result, retries.into_inner())
    }

    #[test]
    fn request_that_fails_or_hangs_is_retried_once() {
        assert_eq!(play(&[Some(Ok(1))]), (Ok(1), 0));
        assert_eq!(play(&[Some(Err(1)), Some(Ok(2))]), (Ok(2), 1));
        assert_eq!(play(&[None, Some(Ok(2))]), (Ok(2), 1));
        assert_eq!(play(&[Some(Err(1)), Some(Err(2))]), (Err(2), 0));
    }
}
