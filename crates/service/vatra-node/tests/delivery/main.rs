//! Delivery, polling and exports by whole nodes in paused time (docs/design/delivery.md).
//!
//! Only the links between the nodes and the disks of their stores are simulated. Sinks reach their receivers through
//! loopback sockets.

#![expect(clippy::unwrap_used, reason = "this whole crate is a test")]

mod beliefs;
mod bulletins;
mod calls;
mod chains;
mod checks;
mod disclosure;
mod endings;
mod evidence;
mod exports;
mod federation;
mod gateways;
mod handovers;
mod links;
mod maintenance;
mod news;
mod orphans;
mod outages;
mod pages;
mod polled;
mod rebuilds;
mod receivers;
mod refusals;
mod relays;
mod restrictions;
mod ringing;
mod scenarios;
mod sinks;
mod site_file;
mod site_loss;
mod sources;
mod storms;
mod subscribers;
mod versions;
mod warnings;

use std::ops::Range;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::time::{Instant, sleep};

/// The longest step of the simulated clock.
const TICK: Duration = Duration::from_millis(25);

fn in_paused_time<T>(test: impl Future<Output = T>) -> T {
    vatra_stream::clock::follow_tokio_time();
    let runtime = Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap();

    // Tokio jumps to the next timer while the kernel still carries a packet, so that timer must never be a timeout.
    runtime.spawn(async {
        loop {
            sleep(TICK).await;
        }
    });
    runtime.block_on(test)
}

/// Returns the seeds that `DELIVERY_SEEDS` selects, such as `100..200`, or else `default`.
fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("DELIVERY_SEEDS") else {
        return default;
    };

    let (first, end) = text.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

/// Lets simulated time pass.
async fn advance(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Waits until `check` succeeds. Panics with its last error if that takes more than `seconds`.
async fn within(seconds: u64, mut check: impl FnMut() -> anyhow::Result<()>) {
    let deadline = Instant::now() + Duration::from_secs(seconds);
    while let Err(error) = check() {
        assert!(Instant::now() < deadline, "after {seconds} s: {error:#}");
        sleep(Duration::from_millis(500)).await;
    }
}
