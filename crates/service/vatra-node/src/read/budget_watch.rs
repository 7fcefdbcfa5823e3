//! Background review of the blocklist budgets, for the attention list and the status (docs/design/outputs.md).
//!
//! Ranking the values of a member that is over budget takes time in proportion to their number, and any change can alter
//! the result. Requests therefore read the result of the latest review.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use vatra_formats::export::blocklist::{Excess, Readership};
use vatra_schema::enums::Tlp;

use super::blocklist_index::{Age, BlocklistIndex, INTERACTIVE_WAIT};
use super::reader::RecordReader;
use super::visible_records::VisibleRecords;

/// The pause after a review as a multiple of its duration, which limits its share of a core.
const PAUSE_FACTOR: u32 = 10;
/// Minimum pause between reviews.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum pause between reviews.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The members whose addresses, names or URLs this node withholds.
pub(crate) struct BudgetWatch {
    index: Arc<BlocklistIndex>,
    start: Notify,
    has_tried: AtomicBool,
    latest: Mutex<Reviews>,
}

/// What one caller may know about the budgets.
pub(crate) struct BudgetReport {
    pub(crate) excess: Vec<Excess>,
    /// Whether the latest review has failed, so that `excess` is from an earlier one.
    pub(crate) is_outdated: bool,
}

#[derive(Default)]
struct Reviews {
    /// The result of the latest complete review, for each clearance at which something is withheld.
    excess: BTreeMap<Tlp, Vec<Excess>>,
    /// Whether a review has failed since then.
    has_failed: bool,
}

impl RecordReader {
    /// Returns the result of the latest review at the caller's clearance. Does not read from the disk.
    pub(crate) fn budget_report(&self) -> BudgetReport {
        let budgets = &self.catalog.budgets;

        // A budget counts every alert within a clearance, of which a restricted role may read only some.
        let excess = if self.caller.role().is_restricted() {
            Vec::new()
        } else {
            budgets.excess(&self.records())
        };

        let is_outdated = budgets.latest.lock().has_failed;
        BudgetReport {
            excess,
            is_outdated,
        }
    }
}

impl BudgetWatch {
    pub(super) fn new(index: Arc<BlocklistIndex>) -> BudgetWatch {
        BudgetWatch {
            index,
            start: Notify::new(),
            has_tried: AtomicBool::new(false),
            latest: Mutex::default(),
        }
    }

    /// Starts the reviews unless they are running. They need the index, which a node builds only once it is used.
    pub(crate) fn start(&self) {
        self.start.notify_one();
    }

    /// Like [`BudgetWatch::start`], but attempts the first review itself, so that a pager does not take a restart for the
    /// end of an excess. Blocks on the disk in that case.
    pub(crate) fn start_with_review(&self) {
        if !self.has_tried.load(Ordering::Acquire) {
            self.review();
        }
        self.start();
    }

    /// Returns the members that have exceeded a budget with the alerts in `records`.
    pub(crate) fn excess(&self, records: &VisibleRecords<'_>) -> Vec<Excess> {
        let clearance = records.scope.clearance();
        let known = self.latest.lock().excess.get(&clearance).cloned();

        // The alert may have been erased or relabelled since the review.
        let mut excess = known.unwrap_or_default();
        excess.retain(|it| records.row(it.alert).is_some());
        excess
    }

    /// Keeps the result up to date once the reviews have been started. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        self.start.notified().await;

        loop {
            let started = Instant::now();
            let watch = self.clone();

            if let Err(panic) = tokio::task::spawn_blocking(move || watch.review()).await {
                self.latest.lock().record(Err(panic.into()));
            }

            let pause = started.elapsed() * PAUSE_FACTOR;
            tokio::time::sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }

    fn review(&self) {
        let result = self.current_excess();
        self.latest.lock().record(result);
        self.has_tried.store(true, Ordering::Release);
    }

    /// Returns `None` if the index is far behind. The next call continues its update.
    fn current_excess(&self) -> anyhow::Result<Option<BTreeMap<Tlp, Vec<Excess>>>> {
        let mut excess = BTreeMap::new();
        for &clearance in Tlp::ALL.iter().rev() {
            let selected = self.index.select_at(
                Readership::with_clearance(clearance),
                Age::Current,
                INTERACTIVE_WAIT,
            )?;
            let Some((_, selection)) = selected else {
                return Ok(None);
            };

            // A lower clearance sees a subset of these values, which fits too.
            if selection.excess().is_empty() {
                break;
            }
            excess.insert(clearance, selection.excess().to_vec());
        }

        Ok(Some(excess))
    }
}

impl Reviews {
    fn record(&mut self, result: anyhow::Result<Option<BTreeMap<Tlp, Vec<Excess>>>>) {
        match result {
            Ok(Some(excess)) => {
                self.excess = excess;
                self.has_failed = false;
            }
            Ok(None) => {}
            // The previous result stands, because the end of a warning would suggest that the values are listed again.
            Err(error) => {
                if !self.has_failed {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "failed to review the blocklist budgets"
                    );
                }
                self.has_failed = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_keeps_the_result_and_marks_it_until_a_review_completes() {
        let mut reviews = Reviews::default();
        reviews.record(Ok(Some(BTreeMap::from([(Tlp::Red, Vec::new())]))));

        reviews.record(Err(anyhow::anyhow!("input/output error")));
        reviews.record(Ok(None));
        assert!(reviews.has_failed);
        assert_eq!(reviews.excess.len(), 1);

        reviews.record(Ok(Some(BTreeMap::new())));
        assert!(!reviews.has_failed);
        assert!(reviews.excess.is_empty());
    }
}
