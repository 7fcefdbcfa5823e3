//! The outcome of a source's polls and the time of its next one, stored with its cursor in the site's state.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vatra_api_types::{Failure, ImportCounts, NoticeKind, SourceProblem};
use vatra_protocol::{RecordId, WallMs};
use vatra_site::Subscription;
use vatra_sources::PollError;

use super::handover::Custody;

/// Maximum number of problems with single items.
const PROBLEMS_MAX: usize = 10;
/// Maximum size of an encoded report. It leaves room for the fields that a sibling of another version adds.
const ENCODED_BYTES_MAX: usize = vatra_site::REPORT_BYTES_MAX - 200;
/// Maximum number of types of objects that are counted separately.
const LEFT_OUT_TYPES_MAX: usize = 8;
/// Maximum length of such a type, in bytes.
const TYPE_BYTES_MAX: usize = 40;
/// Time for which such a problem is reported, in milliseconds.
const PROBLEM_RETENTION_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum length of the name of an item, in bytes.
const ITEM_BYTES_MAX: usize = 120;
/// Maximum length of a reason, in bytes.
const REASON_BYTES_MAX: usize = 280;
/// Delay after the first failure, unless the polling interval is shorter. It doubles with each further failure. It is
/// longer than a handover takes, so that a sibling makes the next attempt.
const BACKOFF_MIN: Duration = Duration::from_secs(15);
/// Maximum delay after a failure, unless the polling interval is longer.
const BACKOFF_MAX: Duration = Duration::from_secs(15 * 60);
/// Maximum delay that a server can request.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// The generation of the source in which the last poll ended.
    pub(super) generation: u64,
    pub(super) failing: Option<Failure>,
    /// Number of consecutive failed polls.
    failures: u32,
    pub(super) last_success: Option<WallMs>,
    pub(super) next_poll: Option<WallMs>,
    pub(super) counts: ImportCounts,
    pub(super) left_out: BTreeMap<String, usize>,
    pub(super) problems: Vec<SourceProblem>,
    /// Whether the source is a list whose alerts will soon be slow or full.
    pub(super) needs_renewal: bool,
    /// For a list, the other sources that had its URL before its first successful poll. It inherits their edits.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) continues: Vec<String>,
    /// For a list with review, the alert that ages first. Polls refresh it only while it has the source's version.
    pub(super) oldest_release: Option<RecordId>,
    pub(super) custody: Custody,
}

/// Returns untrusted `text` as one line of at most `bytes_max` bytes that needs no escapes in JSON.
fn plain_line(text: &str, bytes_max: usize) -> String {
    let kept = &text[..text.floor_char_boundary(bytes_max)];
    let plain = |character: char| match character {
        '"' => '\'',
        _ if character == '\\' || character.is_control() => ' ',
        _ => character,
    };
    kept.chars().map(plain).collect()
}

impl Report {
    /// Returns the report of `source`, or `None` if this version cannot read it.
    pub(super) fn of(source: &Subscription) -> Option<Report> {
        crate::sink_trust::decode_progress(&source.report)
    }

    /// Encodes the report for the site's state. The least important problems are left out if it would not fit.
    pub(super) fn encode(&self) -> String {
        let mut report = self.clone();
        loop {
            let encoded = serde_json::json!(report).to_string();
            if encoded.len() <= ENCODED_BYTES_MAX || report.problems.is_empty() {
                return encoded;
            }
            report.remove_least_problem();
        }
    }

    /// Removes the oldest of the least important problems.
    fn remove_least_problem(&mut self) {
        if let Some(least) = (0..self.problems.len()).min_by_key(|index| self.problems[*index].kind)
        {
            self.problems.remove(least);
        }
    }

    /// Records a problem with `item`, in place of an earlier one of its kind. If the list is full, the oldest of the least
    /// important problems is removed.
    pub(super) fn add_problem(&mut self, kind: NoticeKind, item: &str, reason: &str, at: WallMs) {
        let item = plain_line(item, ITEM_BYTES_MAX);
        let reason = plain_line(reason, REASON_BYTES_MAX);
        self.problems
            .retain(|problem| problem.item != item || problem.kind != kind);
        self.problems.push(SourceProblem {
            kind,
            item,
            reason,
            at,
        });

        if self.problems.len() > PROBLEMS_MAX {
            self.remove_least_problem();
        }
    }

    pub(super) fn add_left_out(&mut self, counts: &BTreeMap<String, usize>) {
        for (kind, count) in counts {
            let mut kind = plain_line(kind, TYPE_BYTES_MAX);
            if self.left_out.len() >= LEFT_OUT_TYPES_MAX && !self.left_out.contains_key(&kind) {
                "other".clone_into(&mut kind);
            }
            *self.left_out.entry(kind).or_default() += count;
        }
    }

    /// Removes the requests for a decision about `items`.
    pub(super) fn remove_decided(&mut self, items: &[String]) {
        self.problems.retain(|problem| {
            problem.kind != NoticeKind::Undecided
                || items
                    .iter()
                    .all(|item| plain_line(item, ITEM_BYTES_MAX) != problem.item)
        });
    }

    pub(super) fn clear_problem(&mut self, item: &str) {
        let item = plain_line(item, ITEM_BYTES_MAX);
        self.problems.retain(|problem| problem.item != item);
    }

    pub(super) fn expire_problems(&mut self, now: WallMs) {
        self.problems
            .retain(|problem| problem.at.plus(PROBLEM_RETENTION_MS) > now);
    }

    /// Records the result of a poll, and schedules the next one.
    pub(super) fn finish(
        &mut self,
        result: &Result<(), PollError>,
        interval: Duration,
        has_warnings: bool,
        now: WallMs,
    ) {
        let delay = match result {
            Ok(()) => {
                self.failing = None;
                self.failures = 0;
                self.last_success = Some(now);
                interval
            }
            Err(error) => {
                let since = self.failing.as_ref().map_or(now, |failure| failure.since);
                self.failing = Some(Failure {
                    since,
                    reason: plain_line(&error.reason, REASON_BYTES_MAX),
                    withdrawal: None,
                });

                // A source that is catching up under a rate limit continues as soon as the limit allows.
                if error.has_progressed {
                    self.failures = 0;
                }

                let backoff = BACKOFF_MIN
                    .min(interval)
                    .saturating_mul(2_u32.saturating_pow(self.failures));
                self.failures = self.failures.saturating_add(1);

                // One broken document must not delay the new ones, and a public warning can be over within minutes.
                let backoff_max = if error.is_partial || has_warnings {
                    interval
                } else {
                    interval.max(BACKOFF_MAX)
                };
                backoff
                    .min(backoff_max)
                    .max(error.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX))
            }
        };
        self.next_poll = Some(now.plus(delay.as_millis().div_ceil(1000) as u64 * 1000));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_back_off_up_to_a_bound() {
        let mut report = Report::default();
        let mut delay_seconds = |result: Result<(), PollError>| {
            report.finish(&result, Duration::from_secs(300), false, WallMs(0));
            report.next_poll.unwrap().0 / 1000
        };

        let mut error = PollError::temporary("down");
        let delays = Vec::from_iter((0..100).map(|_| delay_seconds(Err(error.clone()))));
        assert_eq!(&delays[..7], &[15, 30, 60, 120, 240, 480, 900][..]);
        assert_eq!(delays[99], 900);

        error.is_partial = true;
        assert_eq!(delay_seconds(Err(error.clone())), 300);
        assert_eq!(
            [delay_seconds(Ok(())), delay_seconds(Err(error.clone()))],
            [300, 15]
        );

        error.retry_after = Some(Duration::MAX);
        assert_eq!(delay_seconds(Err(error)), 3600);
    }

    #[test]
    fn poll_that_a_rate_limit_interrupts_does_not_back_off_while_it_progresses() {
        let mut report = Report::default();
        let mut error = PollError::temporary("HTTP 429");
        error.has_progressed = true;
        error.retry_after = Some(Duration::from_millis(59_100));

        for _ in 0..10 {
            let interval = Duration::from_secs(86_400);
            report.finish(&Err(error.clone()), interval, false, WallMs(0));
            assert_eq!(report.next_poll, Some(WallMs(60_000)));
        }
    }

    #[test]
    fn feed_of_warnings_backs_off_only_to_its_interval() {
        let mut report = Report::default();
        let mut error = PollError::temporary("down");
        let mut delay_seconds = |error: &PollError| {
            report.finish(
                &Err(error.clone()),
                Duration::from_secs(60),
                true,
                WallMs(0),
            );
            report.next_poll.unwrap().0 / 1000
        };

        let delays = Vec::from_iter((0..5).map(|_| delay_seconds(&error)));
        assert_eq!(delays, [15, 30, 60, 60, 60]);

        error.retry_after = Some(Duration::from_secs(600));
        assert_eq!(delay_seconds(&error), 600);
    }

    #[test]
    fn report_fits_into_site_state() {
        let position = serde_json::json!({"added_after": "2026-01-01T00:00:00.000000Z"});
        let custody =
            serde_json::json!({"node": "n".repeat(64), "since": WallMs(0), "rewind": position});
        let mut report = Report {
            custody: serde_json::from_value(custody).unwrap(),
            ..Report::default()
        };
        let text = "\"\\\nї".repeat(1_000);
        for number in 0..100 {
            report.add_left_out(&BTreeMap::from([(format!("{number}{text}"), 1_000_000)]));
            report.add_problem(
                NoticeKind::Incomplete,
                &format!("{number}{text}"),
                &text,
                WallMs(0),
            );
        }

        report.finish(
            &Err(PollError::temporary(&text)),
            Duration::from_secs(1),
            false,
            WallMs(0),
        );
        assert!(
            report.problems.len() == PROBLEMS_MAX
                && report.encode().len() + 200 <= vatra_site::REPORT_BYTES_MAX
        );

        report.expire_problems(WallMs(PROBLEM_RETENTION_MS));
        assert!(report.problems.is_empty());
    }
}
