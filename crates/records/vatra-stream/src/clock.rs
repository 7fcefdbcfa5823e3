//! The wall clock of everything that runs on Tokio, from event streams to the node's driver.

use std::sync::OnceLock;
use std::time::SystemTime;

use tokio::time::Instant;
use vatra_protocol::WallMs;

/// The readings of both clocks at the first call of [`follow_tokio_time`].
static ANCHOR: OnceLock<(SystemTime, Instant)> = OnceLock::new();

/// Returns the current wall-clock time. A time before the Unix epoch is clamped to the epoch.
#[must_use]
pub fn wall() -> WallMs {
    let now = match ANCHOR.get() {
        Some((wall, instant)) => *wall + instant.elapsed(),
        None => SystemTime::now(),
    };

    let since = now.duration_since(SystemTime::UNIX_EPOCH);
    let millis = since.unwrap_or_default().as_millis();
    WallMs(u64::try_from(millis).unwrap_or(u64::MAX))
}

/// Makes [`wall`] advance with Tokio's clock in the whole process, for tests in paused time. Call it before the runtime
/// is built.
pub fn follow_tokio_time() {
    ANCHOR.get_or_init(|| (SystemTime::now(), Instant::now()));
}
