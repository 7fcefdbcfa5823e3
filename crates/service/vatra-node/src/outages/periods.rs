//! Periods of time with a known state, and their overlay.

use serde::{Deserialize, Serialize};
use vatra_api_types::OutageCause;
use vatra_protocol::WallMs;

/// A period in which a node or a member was observed. It includes `from` and excludes `until`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Period {
    pub(super) from: WallMs,
    pub(super) until: WallMs,
    /// `None` if it was running or reachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) absence: Option<Absence>,
}

/// The reason why a node is down, or a member unreachable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Absence {
    pub(super) cause: OutageCause,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_planned: bool,
    /// Whether a member's absence is planned only because the observing node is in maintenance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_own_window: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<String>,
    /// For a node, the number of other nodes that its site had. The site was down only if that many were down too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) siblings: Option<usize>,
    /// For a node, the window of a sibling that makes its downtime planned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) excuse: Option<Excuse>,
}

/// A sibling's window for the site, which that sibling may have ended while the covered node was down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Excuse {
    /// The name of the sibling.
    pub(super) announcer: String,
    /// The cause of the downtime after the window.
    pub(super) cause: OutageCause,
}

impl Absence {
    pub(super) fn unplanned(cause: OutageCause) -> Absence {
        Absence {
            cause,
            is_planned: false,
            is_own_window: false,
            reason: None,
            siblings: None,
            excuse: None,
        }
    }

    pub(super) fn planned(cause: OutageCause) -> Absence {
        Absence {
            is_planned: true,
            ..Absence::unplanned(cause)
        }
    }
}

impl Period {
    pub(super) fn duration_ms(&self) -> u64 {
        self.until.0.saturating_sub(self.from.0)
    }
}

/// Turns `periods`, which may overlap, into ordered ones that do not.
///
/// For each stretch of time, `choose` gets the periods that cover it, ordered by their start, and returns the one that
/// applies. A stretch for which it returns none is left out.
pub(super) fn overlay<'a>(
    periods: impl IntoIterator<Item = &'a Period>,
    choose: impl Fn(&[&'a Period]) -> Option<&'a Period>,
) -> Vec<Period> {
    let mut periods = Vec::from_iter(periods);
    periods.sort_by_key(|period| period.from);

    let mut bounds = Vec::from_iter(periods.iter().flat_map(|it| [it.from, it.until]));
    bounds.sort_unstable();
    bounds.dedup();

    let mut upcoming = periods.into_iter().peekable();
    let mut covering = Vec::new();
    let mut result = Vec::<Period>::new();
    for &[from, until] in bounds.array_windows() {
        while let Some(period) = upcoming.next_if(|period| period.from <= from) {
            covering.push(period);
        }
        covering.retain(|period| period.until > from);

        let Some(chosen) = choose(&covering) else {
            continue;
        };
        match result.last_mut() {
            Some(last) if last.until == from && last.absence == chosen.absence => {
                last.until = until
            }
            _ => result.push(Period {
                from,
                until,
                absence: chosen.absence.clone(),
            }),
        }
    }

    result
}

/// Removes the time outside `since..until` from `periods`.
pub(super) fn clip(mut periods: Vec<Period>, since: WallMs, until: WallMs) -> Vec<Period> {
    periods.retain_mut(|period| {
        period.from = period.from.max(since);
        period.until = period.until.min(until);
        period.from < period.until
    });
    periods
}
