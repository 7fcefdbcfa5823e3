//! The onset and the expiry that people were told, and when other times are news.
//!
//! Services reissue a warning with slightly later times, so times are compared with those that were last told, and not
//! with the previous version. Changed times never wake anybody, except for an [earlier onset](is_brought_forward).

use std::collections::BTreeSet;

use vatra_protocol::{MemberCode, WallMs};

use crate::enums::AlertKind;
use crate::view::AlertView;

/// The topic under which a response stores the times that its member knows.
pub const TIMES_TOPIC: &str = "times";
/// Start of the external ID of an alarm.
pub const ALARM_PREFIX: &str = "alertmanager:";

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// Smallest move of an onset that people must learn of.
const ONSET_STEP_MS: u64 = HOUR_MS;
/// Smallest move of an expiry that people must learn of.
const EXPIRY_STEP_MS: u64 = 6 * HOUR_MS;
/// Time after which an alarm that is not repeated counts as over. One that resolves while it is silenced is never
/// reported as resolved.
pub const ALARM_LIFETIME_MS: u64 = 24 * HOUR_MS;

/// The times of one version of an alert.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// Time at which the event began or is expected to begin.
    pub onset: Option<WallMs>,
    /// Time at which the alert expires.
    pub expires: Option<WallMs>,
}

/// A time that people must be told again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeChange {
    /// The event begins at least an hour earlier or later.
    Onset,
    /// The alert ends at least six hours earlier or later, no longer ends, or is back after it had expired.
    Expiry,
}

impl TimeChange {
    /// Returns the name of the alert's field that differs.
    #[must_use]
    pub fn field(self) -> &'static str {
        match self {
            TimeChange::Onset => "onset",
            TimeChange::Expiry => "expires",
        }
    }
}

impl Times {
    /// Returns the current times of `alert`.
    #[must_use]
    pub fn of(alert: &AlertView) -> Times {
        Times {
            onset: alert.onset,
            expires: alert.expires,
        }
    }

    /// Returns whether the times of `alert` can be news. Those of an alarm only show when it was last repeated.
    #[must_use]
    pub fn matter_for(alert: &AlertView) -> bool {
        let is_alarm = match &alert.external_id {
            Some(id) => id.starts_with(ALARM_PREFIX),
            // A readdressed copy has no external ID, but it is extended like its original.
            None => {
                alert.kind == AlertKind::Outage
                    && !alert.supersedes.is_empty()
                    && alert.expires.is_some_and(|expires| {
                        expires.0.is_multiple_of(HOUR_MS)
                            && expires <= alarm_expiry(alert.modified_at.to_ms())
                    })
            }
        };

        !is_alarm && !alert.status.is_terminal()
    }

    /// Returns which of these times, written at `now`, are news to somebody who was `told` others.
    ///
    /// `lapsed_at` is the last time at which the alert has expired, if it ever has.
    #[must_use]
    pub fn news(self, told: Times, now: WallMs, lapsed_at: Option<WallMs>) -> Vec<TimeChange> {
        let mut news = Vec::new();

        // Some services move a past onset with every update, so all that have passed are equal.
        let start = |times: Times| times.onset.map_or(now, |onset| onset.max(now));
        if is_apart(start(self), start(told), ONSET_STEP_MS)
            || is_brought_forward(told.onset, self.onset, now)
        {
            news.push(TimeChange::Onset);
        }

        let is_other_expiry = match (told.expires, self.expires) {
            (None, None) => false,
            (None, Some(expires)) => lapsed_at.is_some_and(|lapse| expires > lapse.max(now)),
            (Some(_), None) => true,
            (Some(told), Some(expires)) => {
                // The stored form has whole minutes.
                let has_returned = lapsed_at.is_some_and(|lapse| {
                    told.0 / MINUTE_MS <= lapse.0 / MINUTE_MS
                        && is_apart(told, expires, MINUTE_MS)
                        && expires > lapse.max(now)
                });
                has_returned || (told.max(expires) > now && is_apart(told, expires, EXPIRY_STEP_MS))
            }
        };
        if is_other_expiry {
            news.push(TimeChange::Expiry);
        }

        news
    }

    /// Returns the times that the people of `member` know, or `None` if that was not recorded.
    #[must_use]
    pub fn recorded(alert: &AlertView, member: MemberCode) -> Option<Times> {
        let cleared = alert.responses.get(&member)?.cleared.get(TIMES_TOPIC)?;
        let (onset, expires) = cleared.split_once('.')?;

        let parse = |text: &str| {
            let minutes = u64::from_str_radix(text, 16).ok()?;
            Some(WallMs(minutes.checked_mul(MINUTE_MS)?))
        };
        Some(Times {
            onset: parse(onset),
            expires: parse(expires),
        })
    }

    /// Returns the topic and the value that record these times.
    #[must_use]
    pub fn to_cleared(self) -> (String, String) {
        let [onset, expires] = [self.onset, self.expires]
            .map(|time| time.map_or(String::new(), |at| format!("{:x}", at.0 / MINUTE_MS)));
        (TIMES_TOPIC.to_owned(), format!("{onset}.{expires}"))
    }

    /// Returns what a person who knew these times knows after writing the `fields` of `alert`.
    #[must_use]
    pub fn after_edit(mut self, alert: &AlertView, fields: &BTreeSet<&str>) -> Times {
        if fields.contains(TimeChange::Onset.field()) {
            self.onset = alert.onset;
        }
        if fields.contains(TimeChange::Expiry.field()) {
            self.expires = alert.expires;
        }
        self
    }

    /// Returns these times as far as they are `news`, at a whole number of steps from those `told`.
    ///
    /// The result therefore stays the same until the times have moved by another step.
    #[must_use]
    pub fn in_steps_from(self, told: Times, news: &[TimeChange]) -> Times {
        let mut times = told;
        if news.contains(&TimeChange::Onset) {
            times.onset = in_steps(told.onset, self.onset, ONSET_STEP_MS);
        }
        if news.contains(&TimeChange::Expiry) {
            times.expires = in_steps(told.expires, self.expires, EXPIRY_STEP_MS);
        }
        times
    }
}

/// Returns the time until which an alarm counts as firing after a notification at `heard`.
///
/// It is a whole hour, so that frequent repeats change nothing.
#[must_use]
pub fn alarm_expiry(heard: WallMs) -> WallMs {
    WallMs(heard.0.next_multiple_of(HOUR_MS)).plus(ALARM_LIFETIME_MS)
}

/// Returns whether an edit at the time `now` moves an onset that is still ahead earlier by an hour or more.
///
/// Some weather services move the onset to the present with every update, which is no news once it has passed.
#[must_use]
pub fn is_brought_forward(before: Option<WallMs>, after: Option<WallMs>, now: WallMs) -> bool {
    let (Some(before), Some(after)) = (before, after) else {
        return false;
    };

    before > now && after < before && is_apart(before, after, ONSET_STEP_MS)
}

fn is_apart(one: WallMs, other: WallMs, step_ms: u64) -> bool {
    (one.0 / MINUTE_MS).abs_diff(other.0 / MINUTE_MS) >= step_ms / MINUTE_MS
}

/// Rounds `to` towards `from`, unless it is less than one step away.
fn in_steps(from: Option<WallMs>, to: Option<WallMs>, step_ms: u64) -> Option<WallMs> {
    let (Some(from), Some(to)) = (from, to) else {
        return to;
    };

    let distance_ms = from.0.abs_diff(to.0) / step_ms * step_ms;
    Some(if distance_ms == 0 {
        to
    } else if to > from {
        from.plus(distance_ms)
    } else {
        WallMs(from.0 - distance_ms)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::TimeChange::{Expiry, Onset};
    use super::*;
    use crate::brief::tests::alert;

    /// Returns the time that is `minutes` after that of the edit.
    fn at(minutes: i64) -> WallMs {
        WallMs(1_800_000_000_000_u64.saturating_add_signed(minutes * 60_000))
    }

    fn times(onset: i64, expires: i64) -> Times {
        Times {
            onset: Some(at(onset)),
            expires: Some(at(expires)),
        }
    }

    #[test]
    fn only_a_move_that_people_would_act_on_is_news() {
        let open_ended = Times {
            expires: None,
            ..times(600, 0)
        };
        for (told, current, lapse, expected) in [
            (times(600, 900), times(659, 1259), None, &[][..]),
            (times(600, 900), times(660, 900), None, &[Onset]),
            (times(600, 900), times(540, 900), None, &[Onset]),
            (times(30, 900), times(-30, 900), None, &[Onset]),
            (times(-600, 900), times(5, 900), None, &[]),
            (times(-600, 900), times(120, 900), None, &[Onset]),
            (times(600, 900), times(600, 1260), None, &[Expiry]),
            (times(0, 900), times(0, 540), None, &[Expiry]),
            (times(600, 900), times(2040, 2340), None, &[Onset, Expiry]),
            (times(600, 900), open_ended, None, &[Expiry]),
            (open_ended, times(600, 900), None, &[]),
            (open_ended, times(600, 900), Some(-10), &[Expiry]),
            (times(-999, -900), times(-999, -10), None, &[]),
            // The expiry that was told has passed, but the warning was reissued in time.
            (times(-90, -10), times(-90, 60), None, &[]),
            (times(-90, -10), times(-90, 60), Some(-10), &[Expiry]),
            (times(-90, 50), times(-90, 60), Some(-10), &[]),
        ] {
            let news = current.news(told, at(0), lapse.map(at));
            assert_eq!(news, expected, "{told:?} to {current:?}");
        }
    }

    #[test]
    fn times_of_an_alarm_and_of_its_copy_do_not_matter() {
        let copy = |expires| json!({"kind": "outage", "supersedes": ["ef".repeat(16)], "expires": expires});
        for (fields, matter) in [
            (json!({"external_id": "cap:1"}), true),
            (json!({"external_id": "alertmanager:1"}), false),
            (copy("2027-01-05T12:00:00Z"), false),
            (copy("2027-01-05T11:30:00Z"), true),
            (copy("2027-01-07T12:00:00Z"), true),
            (json!({"status": "cancelled"}), false),
        ] {
            assert_eq!(Times::matter_for(&alert(&fields)), matter, "{fields}");
        }
    }

    #[test]
    fn stepped_times_change_only_with_further_news() {
        let told = times(-60, 900);
        let stepped = |expires| times(expires - 1300, expires).in_steps_from(told, &[Expiry]);

        assert_eq!(stepped(1261), times(-60, 1260));
        assert_eq!(stepped(1619), times(-60, 1260));
        assert_eq!(stepped(1620), times(-60, 1620));
        assert_eq!(stepped(530), times(-60, 540));
    }

    #[test]
    fn recorded_times_are_read_again() {
        let member = "LT".parse().unwrap();
        for times in [times(1, 2), Times::default()] {
            let mut view = alert(&json!({}));
            assert_eq!(Times::recorded(&view, member), None);

            let response = view.responses.entry(member).or_default();
            response.cleared.extend([times.to_cleared()]);
            assert_eq!(Times::recorded(&view, member), Some(times));
        }
    }
}
