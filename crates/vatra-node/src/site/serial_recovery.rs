//! Recovery of the site's serial number counters from the replicated alerts (ADR 0060).
//!
//! A node that has lost the counters issues no serial number until it has caught up with the federation, and then
//! continues after the highest one that its site has used. Every other node runs the same check on the alerts that it
//! receives after starting, in case its whole disk was rolled back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use vatra_core::NodeCore;
use vatra_model::pacing::Backoff;
use vatra_model::view::View;
use vatra_model::{MemberCode, Position, RecordKind, WallMs};
use vatra_site::Command;

use super::SerialNumbers;
use crate::runtime::clock::wall;
use crate::runtime::driver::DriverHandle;

/// Initial and maximum interval between checks of whether the node has caught up.
const CHECK_INTERVAL: Backoff = Backoff {
    min_ms: 20,
    max_ms: 2_000,
};
/// Number of serial numbers that are skipped after a recovery. The last ones may belong to alerts that were erased, or
/// that have not reached this node.
const SAFETY_GAP: u64 = 100;

/// Returns whether the store has every alert of `member` that the reachable nodes have.
///
/// If `needs_other_member` is set, the other nodes of the site do not suffice, because they may have lost their disks too.
fn is_caught_up(
    core: &NodeCore,
    now: vatra_replica::Now,
    member: MemberCode,
    needs_other_member: bool,
) -> bool {
    let replica = core.replica();
    let is_only_member = replica.trust().charter().current().members.len() == 1;
    if is_only_member && replica.trust().nodes().nth(1).is_none() && needs_other_member {
        return true;
    }
    if !replica.has_complete_own_logs() || core.has_unprojected_entries() {
        return false;
    }

    let behind = replica.status(now).behind;
    let reaches_other_member = behind
        .iter()
        .any(|(code, lag)| *code != member && lag.reachable);
    behind.get(&member).is_none_or(|lag| lag.entries == 0)
        && (reaches_other_member || is_only_member || !needs_other_member)
}

/// The serial numbers that the site has used.
#[derive(Default)]
struct UsedSerials {
    /// The highest number in each year.
    highest: BTreeMap<u16, u64>,
    /// Whether this node has leased one of them again.
    has_overlap: bool,
}

/// Returns the serial numbers of this site among the alerts that changed after `after`.
fn used_serials(
    node: &DriverHandle,
    member: MemberCode,
    after: Position,
) -> anyhow::Result<UsedSerials> {
    let records: Vec<_> = {
        let listing = node.listing.read();
        let own = listing.all().filter(|row| {
            (row.summary.owner, row.summary.record_kind) == (member, RecordKind::Alert)
        });
        own.filter(|row| row.latest > after)
            .map(|row| row.record)
            .collect()
    };

    let snapshot = node.views.reader.snapshot()?;
    let mut used = UsedSerials::default();
    for record in records {
        // A corrupt record is reported when it is served, and must not keep the site from numbering alerts.
        if let Ok(Some(View::Alert(alert))) = node.views.view(&snapshot, record)
            && let Some((year, number)) = alert
                .serial
                .as_deref()
                .and_then(|serial| node.serials.parse(serial))
        {
            used.has_overlap |= node.serials.was_leased_again(record, year, number);
            let known = used.highest.entry(year).or_insert(number);
            *known = number.max(*known);
        }
    }

    Ok(used)
}

/// Waits until the node has caught up, and then moves the site's counters past every replicated serial number.
pub(super) async fn run(serials: &SerialNumbers, node: &Arc<DriverHandle>, member: MemberCode) {
    let site = &node.site;
    let started_at = *node.durable.borrow();
    let mut retries = 0;
    let UsedSerials {
        highest,
        has_overlap,
    } = loop {
        let is_recovering = !site.read(|state| state.knows_serials);
        let query = node.query(move |core, now| is_caught_up(core, now, member, is_recovering));
        if let Some(response) = query
            && response.await == Ok(true)
        {
            let node = node.clone();
            let after = if is_recovering {
                Position(0)
            } else {
                started_at
            };
            if let Ok(Ok(used)) =
                tokio::task::spawn_blocking(move || used_serials(&node, member, after)).await
            {
                break used;
            }
        }

        tokio::time::sleep(CHECK_INTERVAL.delay(retries)).await;
        retries += 1;
    };

    let unaccounted = || -> BTreeMap<u16, u64> {
        let next = site.read(|state| state.next_serials.clone());
        let ahead = highest.iter().filter(|(year, number)| {
            has_overlap || next.get(year).is_none_or(|next| *number >= next)
        });
        ahead
            .map(|(year, number)| (*year, number.saturating_add(1 + SAFETY_GAP)))
            .collect()
    };

    // A sibling's alert can arrive before the lease of its number. An empty lease fetches the leader's counters.
    while !has_overlap && let Some(year) = unaccounted().into_keys().next() {
        let empty_lease = Command::LeaseSerials {
            year,
            count: 0,
            from: 0,
        };
        if site.write(empty_lease).await.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(CHECK_INTERVAL.max_ms)).await;
    }

    let recovered = unaccounted();
    let has_lost_state = !recovered.is_empty();
    if has_lost_state {
        tracing::warn!(
            ?recovered,
            "site had lost its serial number counters; continuing after the replicated alerts"
        );
    }

    let complete_since = site.read(|state| state.complete_since);
    site.confirm_serials(
        recovered,
        complete_since.unwrap_or(if has_lost_state { wall() } else { WallMs(0) }),
    );
    serials.on_confirmed(has_lost_state);
}
