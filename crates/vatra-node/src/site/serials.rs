//! Serial numbers for locally created alerts, such as `UA-2026-000142`.
//!
//! The node leases numbers from the site in blocks, so that publishing does not wait for consensus. An alert that is
//! created while no number is available gets one later, through a separate edit.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use vatra_core::SerialAllocator;
use vatra_core::local::{CallOptions, LocalError, LocalOp, LocalResult};
use vatra_model::certificate::NodeCertificate;
use vatra_model::schema::enums::Tlp;
use vatra_model::view::View;
use vatra_model::{NodeKey, RecordId, WallMs};
use vatra_projection::views::Views;
use vatra_site::{Command, Outcome, Site};

use crate::runtime::clock::wall;
use crate::runtime::driver::{DriverHandle, DriverInput};
use crate::runtime::mailbox::{Urgency, Weight};

/// Minimum block size. A restart wastes the unused rest of a block.
const BLOCK_MIN: u32 = 16;
/// Maximum block size.
const BLOCK_MAX: u32 = 16_384;
/// Target lifetime of a block. If a block is used up sooner, the next one is twice as large.
const BLOCK_TARGET_LIFETIME: Duration = Duration::from_secs(10);
/// Maximum time that a group of alerts waits for enough numbers.
const GROUP_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum time that the only node of a site waits for its first block at startup.
const STARTUP_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of queued unnumbered alerts. Further alerts are left to the scan at the next start.
const UNNUMBERED_MAX: usize = 100_000;
/// Maximum number of alerts that are remembered until the counters have been checked. Beyond it, the check cannot tell
/// this node's numbers from older ones, and only compares with the counters.
const EARLY_ALERTS_MAX: usize = 100_000;
/// Number of recent changes that are scanned for unnumbered alerts at startup.
const STARTUP_SCAN_ROWS: usize = 10_000;
/// Number of alerts that are numbered in one call.
const NUMBERING_BATCH: usize = 64;
/// Delay before retrying a failed lease or write.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Interval between checks for a change of year.
const YEAR_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Allocator that issues serial numbers from leased blocks.
pub(crate) struct SerialNumbers {
    site: Arc<Site>,
    /// The member code, which precedes the year.
    member: String,
    /// The text between the year and the number: the site's name and a hyphen, or nothing.
    site_prefix: String,
    pool: Mutex<Pool>,
    /// Signalled when more numbers are needed or an alert is waiting for one.
    wanted: Notify,
    /// Signalled when a new block has been leased.
    refilled: Notify,
    /// Signalled when the site's counters have been checked against the replicated alerts.
    confirmed: Notify,
}

/// The counter from which blocks are leased. The blocks are invalid once either field changes.
#[derive(Clone, Copy, Default, PartialEq)]
struct Counter {
    /// The identity of the site's Raft group.
    group: Option<(WallMs, u64)>,
    year: u16,
}

#[derive(Default)]
struct Pool {
    counter: Counter,
    blocks: VecDeque<Range<u64>>,
    /// Size of the next block.
    block_size: u32,
    leased_at: Option<Instant>,
    unnumbered: VecDeque<RecordId>,
    /// Whether the site's counters have been checked against the replicated alerts since the node started.
    is_confirmed: bool,
    /// Whether no number may be issued until that check.
    is_suspended: bool,
    /// The blocks leased before that check, each with its year.
    early_blocks: Vec<(u16, Range<u64>)>,
    /// The alerts numbered before that check.
    early_alerts: BTreeSet<RecordId>,
}

impl Pool {
    fn remaining(&self) -> u64 {
        self.blocks
            .iter()
            .map(|block| block.end - block.start)
            .sum()
    }

    /// Returns whether the next block should be leased.
    fn is_low(&self) -> bool {
        self.remaining() <= u64::from(self.block_size / 2)
    }

    fn is_tracking(&self) -> bool {
        !self.is_confirmed && self.early_alerts.len() < EARLY_ALERTS_MAX
    }

    /// Adds `count` leased numbers, and adapts the size of the next block to how long the previous one lasted.
    fn add_block(&mut self, counter: Counter, first: u64, count: u32) {
        if self.counter != counter {
            self.counter = counter;
            self.blocks.clear();
        }

        let was_short = self
            .leased_at
            .is_some_and(|at| at.elapsed() < BLOCK_TARGET_LIFETIME);
        self.block_size = if was_short {
            count.saturating_mul(2).min(BLOCK_MAX)
        } else {
            (count / 2).max(BLOCK_MIN)
        };
        self.leased_at = Some(Instant::now());

        let block = first..first + u64::from(count);
        self.blocks.push_back(block.clone());
        if self.is_tracking() {
            self.early_blocks.push((counter.year, block));
        }
    }

    fn take(&mut self) -> Option<u64> {
        let number = self.blocks.front_mut()?.next();
        self.blocks.retain(|block| !block.is_empty());
        number
    }
}

/// Returns the UTC year of `at`.
fn year(at: WallMs) -> u16 {
    let timestamp = i64::try_from(at.0)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok())
        .unwrap_or_default();
    u16::try_from(TimeZone::UTC.to_datetime(timestamp).year()).unwrap_or(0)
}

impl SerialNumbers {
    pub(crate) fn new(site: Arc<Site>, me: &NodeCertificate) -> SerialNumbers {
        let member = me.member.to_string();

        // Each site has its own counter, so include the site name unless it equals the member code.
        let name = me.site.to_uppercase();
        let mut site_prefix = if name == member {
            String::new()
        } else {
            format!("{name}-")
        };
        // A relay does not share its site's counter.
        if me.is_relay {
            site_prefix += &format!("{}-", me.node.to_uppercase());
        }

        let pool = Pool {
            block_size: BLOCK_MIN,
            ..Pool::default()
        };
        SerialNumbers {
            site,
            member,
            site_prefix,
            pool: Mutex::new(pool),
            wanted: Notify::new(),
            refilled: Notify::new(),
            confirmed: Notify::new(),
        }
    }

    fn pool(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock()
    }

    /// Returns the counter that applies at the time `now`.
    fn counter(&self, now: WallMs) -> Counter {
        Counter {
            group: self.site.group(),
            year: year(now),
        }
    }

    /// Takes and formats the next serial number, if one is available.
    fn next_serial(&self, alert: RecordId, now: WallMs) -> Option<String> {
        let counter = self.counter(now);
        let mut pool = self.pool();
        if pool.is_suspended {
            return None;
        }
        if pool.counter != counter {
            pool.blocks.clear();
        }

        let number = pool.take();
        if number.is_some() && pool.is_tracking() {
            pool.early_alerts.insert(alert);
        }
        if pool.is_low() {
            self.wanted.notify_one();
        }

        Some(format!(
            "{}-{}-{}{:06}",
            self.member, counter.year, self.site_prefix, number?
        ))
    }

    /// Returns the year and number of `serial`, if this site issued it.
    pub(super) fn parse(&self, serial: &str) -> Option<(u16, u64)> {
        let after_member = serial.strip_prefix(&self.member)?.strip_prefix('-')?;
        let (year, after_year) = after_member.split_once('-')?;
        let number = after_year.strip_prefix(&self.site_prefix)?;
        Some((year.parse().ok()?, number.parse().ok()?))
    }

    /// Stops issuing numbers until the site's counters have been checked, unless they already have been.
    pub(super) fn suspend(&self) {
        let mut pool = self.pool();
        pool.is_suspended = !pool.is_confirmed;
    }

    /// Returns whether `alert` has a number that this node has leased again since it started.
    pub(super) fn was_leased_again(&self, alert: RecordId, year: u16, number: u64) -> bool {
        let pool = self.pool();
        pool.is_tracking()
            && !pool.early_alerts.contains(&alert)
            && pool
                .early_blocks
                .iter()
                .any(|(leased_in, block)| *leased_in == year && block.contains(&number))
    }

    /// Resumes leasing after the site's counters have been checked. If they were too low, the leased blocks are dropped.
    pub(super) fn on_confirmed(&self, were_too_low: bool) {
        let mut pool = self.pool();
        if were_too_low {
            pool.blocks.clear();
        }

        pool.is_confirmed = true;
        pool.is_suspended = false;
        pool.early_blocks = Vec::new();
        pool.early_alerts = BTreeSet::new();
        drop(pool);
        self.confirmed.notify_one();
        self.wanted.notify_one();
    }

    /// Waits briefly until `count` numbers are available for a group of alerts.
    pub(crate) async fn reserve(&self, count: usize) {
        // Alerts never wait for a quorum to return.
        if self.site.status().has_quorum && self.site.read(|state| state.knows_serials) {
            self.wait_for(count, GROUP_TIMEOUT).await;
        }
    }

    /// Waits for the first block if this is the site's only node, so that the first alert gets a number. The lease then
    /// depends only on the local disk.
    pub(crate) async fn wait_for_first_block(&self) {
        if self.site.is_alone() {
            self.wait_for(1, STARTUP_TIMEOUT).await;
        }
    }

    async fn wait_for(&self, count: usize, timeout: Duration) {
        let count = u32::try_from(count).unwrap_or(BLOCK_MAX).min(BLOCK_MAX / 2);
        let enough = async {
            loop {
                // Register before checking the pool, so that a lease in between is not missed.
                let refilled = self.refilled.notified();
                {
                    let mut pool = self.pool();
                    if pool.remaining() >= u64::from(count) {
                        return;
                    }
                    pool.block_size = pool.block_size.max(2 * count);
                }

                self.wanted.notify_one();
                refilled.await;
            }
        };

        // After a timeout, the remaining alerts are numbered later.
        let _ = tokio::time::timeout(timeout, enough).await;
    }

    /// Leases another block if the pool is low. Returns `false` if the site cannot grant one now.
    async fn lease(&self, now: WallMs) -> bool {
        let mut counter = self.counter(now);
        let year = counter.year;
        let count = {
            let pool = self.pool();
            if pool.counter == counter && !pool.is_low() {
                return true;
            }
            pool.block_size
        };

        let next = self.site.read(|state| {
            let next = state.next_serials.get(&year).copied().unwrap_or_default();
            state.knows_serials.then_some(next)
        });
        let Some(from) = next else {
            return false;
        };
        let lease = Command::LeaseSerials { year, count, from };
        let Ok(Outcome::Serials { first }) = self.site.write(lease).await else {
            return false;
        };

        // The group may have been created while the lease was pending.
        counter.group = counter.group.or(self.site.group());
        self.pool().add_block(counter, first, count);
        self.refilled.notify_waiters();
        true
    }

    /// Keeps the pool filled and numbers unnumbered alerts until the node stops.
    pub(crate) async fn run(self: Arc<Self>, node: Arc<DriverHandle>, me: NodeCertificate) {
        tokio::join!(
            super::serial_recovery::run(&self, &node, me.member),
            self.keep_filled(&node, &me)
        );
    }

    async fn keep_filled(&self, node: &DriverHandle, me: &NodeCertificate) {
        let mut has_scanned = false;
        loop {
            if !self.lease(wall()).await {
                // Retry after either the recovery of the counters or the delay.
                let _ = tokio::time::timeout(RETRY_DELAY, self.confirmed.notified()).await;
                continue;
            }

            if !has_scanned {
                let views = node.views.clone();
                let own = me.key;
                // If the scan fails, those alerts stay unnumbered until the next start.
                if let Ok(Ok(records)) =
                    tokio::task::spawn_blocking(move || unnumbered(&views, own)).await
                {
                    self.pool().unnumbered.extend(records);
                }
                has_scanned = true;
            }

            if self.number_batch(node).await {
                continue;
            }

            // Wake up periodically, so that a block for a new year is leased before its first alert.
            let _ = tokio::time::timeout(YEAR_CHECK_INTERVAL, self.wanted.notified()).await;
        }
    }

    /// Numbers one batch of unnumbered alerts. Returns `false` if there was nothing to do.
    async fn number_batch(&self, node: &DriverHandle) -> bool {
        let mut ops = Vec::new();
        let mut records = Vec::new();
        while ops.len() < NUMBERING_BATCH {
            let Some(record) = self.pool().unnumbered.pop_front() else {
                break;
            };
            let Some(serial) = self.next_serial(record, wall()) else {
                self.pool().unnumbered.push_front(record);
                break;
            };
            records.push(record);
            ops.push(LocalOp::AssignSerial { record, serial });
        }

        if ops.is_empty() {
            return false;
        }

        let (reply, response) = oneshot::channel();
        let weight = Weight {
            changes: ops.len(),
            ..Weight::SMALL
        };

        let call = DriverInput::Call {
            ops,
            options: CallOptions::with_clearance(Tlp::Red),
            reply,
        };
        let results = match node.mailbox.try_post(Urgency::Bulk, weight, call) {
            Ok(()) => response.await.unwrap_or_default(),
            Err(_) => Vec::new(),
        };

        // Retry after store failures, which are temporary. Other errors, such as a removed alert, are final.
        let is_retryable = |result: Option<&LocalResult>| {
            matches!(
                result,
                None | Some(Err(LocalError::StoreFull
                    | LocalError::StoreReadOnly(_)
                    | LocalError::NotStored))
            )
        };

        let to_retry: Vec<RecordId> = records
            .into_iter()
            .enumerate()
            .filter(|(index, _)| is_retryable(results.get(*index)))
            .map(|(_, id)| id)
            .collect();
        let is_done = to_retry.is_empty();
        self.pool().unnumbered.extend(to_retry);
        if !is_done {
            tokio::time::sleep(RETRY_DELAY).await;
        }

        true
    }
}

/// Returns the recent alerts that this node created without a serial number, oldest first.
fn unnumbered(views: &Views, own: NodeKey) -> anyhow::Result<Vec<RecordId>> {
    let snapshot = views.reader.snapshot()?;
    let mut records = Vec::new();
    for row in snapshot.stream_before(None, STARTUP_SCAN_ROWS)?.rows {
        let is_create = snapshot
            .id(row.record)?
            .is_some_and(|id| id.created == row.position);
        if !is_create
            || views
                .origins
                .get(&row.log)
                .is_none_or(|origin| origin.node != own)
        {
            continue;
        }

        if let Some(View::Alert(alert)) = views.view(&snapshot, row.record)?
            && alert.serial.is_none()
            && alert.exercise.is_none()
        {
            records.push(row.record);
        }
    }

    records.reverse();
    Ok(records)
}

impl SerialAllocator for SerialNumbers {
    fn allocate(&self, alert: RecordId, now: WallMs) -> Option<String> {
        let serial = self.next_serial(alert, now);
        if serial.is_none() {
            let mut pool = self.pool();
            if pool.unnumbered.len() < UNNUMBERED_MAX {
                pool.unnumbered.push_back(alert);
            }
        }
        serial
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn year_uses_utc() {
        let at = |text| year(WallMs::parse(text).expect("time is valid"));
        assert_eq!(
            [at("2026-12-31T23:59:59Z"), at("2027-01-01T00:00:00Z")],
            [2026, 2027]
        );
    }

    #[test]
    fn pool_issues_numbers_block_by_block() {
        let mut pool = Pool {
            block_size: 4,
            blocks: VecDeque::from([1..3, 9..12]),
            ..Pool::default()
        };
        assert!(!pool.is_low());

        let taken: Vec<Option<u64>> = (0..6).map(|_| pool.take()).collect();
        assert_eq!(taken, [Some(1), Some(2), Some(9), Some(10), Some(11), None]);
        assert!(pool.is_low() && pool.blocks.is_empty());
    }
}
