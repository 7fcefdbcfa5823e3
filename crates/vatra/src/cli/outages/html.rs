//! Renders the outage report as one printable HTML page, without scripts or external resources.

use std::collections::BTreeSet;

use askama::Template;
use vatra_api_types::{Availability, OutageReport, OutageScope};
use vatra_protocol::WallMs;

use super::gaps::unobserved_ms;
use super::rows::{
    AvailabilityRow, LateRow, OutageRow, cause_of, caveats, late_rows, minutes, outage_rows, span,
};

const STYLE: &str = include_str!("report.css");

const MINUTE_MS: u64 = 60_000;
const DAY_MINUTES: u64 = 1_440;
/// The intervals between the marks on the time axis from which the page chooses, in minutes.
const TICK_MINUTES: [u64; 12] = [
    1,
    5,
    15,
    30,
    60,
    180,
    360,
    720,
    DAY_MINUTES,
    2 * DAY_MINUTES,
    5 * DAY_MINUTES,
    14 * DAY_MINUTES,
];
/// Maximum number of marks on the time axis.
const TICKS_MAX: u64 = 8;

#[derive(Template)]
#[template(path = "outage_report.html")]
struct Page<'a> {
    report: &'a OutageReport,
    summary: Vec<Figure>,
    caveats: Vec<String>,
    ticks: Vec<Tick>,
    lanes: Vec<Lane>,
    outages: Vec<OutageRow>,
    late: Vec<LateRow>,
}

/// One of the numbers at the top of the page.
struct Figure {
    value: String,
    meaning: String,
}

struct Tick {
    /// Position in percent of the period.
    x: f64,
    label: String,
}

/// The row of one subject in the timeline.
struct Lane {
    class: &'static str,
    row: AvailabilityRow,
    bands: Vec<Band>,
}

/// A period in which the subject of a lane was not known to be available.
struct Band {
    class: &'static str,
    /// Position and width in percent of the period.
    x: f64,
    width: f64,
    title: String,
}

pub(super) fn page(report: &OutageReport) -> String {
    let page = Page {
        report,
        summary: summary(report),
        caveats: caveats(report),
        ticks: ticks(report),
        lanes: report
            .availability
            .iter()
            .map(|it| lane(report, it))
            .collect(),
        outages: outage_rows(report),
        late: late_rows(report),
    };
    page.to_string()
}

fn summary(report: &OutageReport) -> Vec<Figure> {
    let figure = |value: String, meaning: &str| Figure {
        value,
        meaning: meaning.to_owned(),
    };
    let mut figures = Vec::new();

    let mut rows = report.availability.iter();
    if let Some(site) = rows.find(|it| it.scope == OutageScope::Site) {
        figures.push(figure(
            AvailabilityRow::of(site).available,
            "availability of this site",
        ));
    }

    let unobserved_ms = unobserved_ms(report);
    if unobserved_ms > 0 {
        figures.push(figure(span(unobserved_ms), "without a record"));
    }

    // The outage of a node either had no effect, or is also one of the site.
    let effective = report
        .outages
        .iter()
        .filter(|it| it.scope != OutageScope::Node);
    let unplanned = || effective.clone().filter(|it| !it.planned);
    let count = BTreeSet::from_iter(unplanned().map(|it| it.group)).len();
    let noun = if count == 1 {
        "unplanned outage"
    } else {
        "unplanned outages"
    };
    figures.push(figure(count.to_string(), noun));

    let longest_ms = unplanned()
        .map(|it| it.until.0.saturating_sub(it.from.0))
        .max();
    figures.extend(longest_ms.map(|ms| figure(span(ms), "longest unplanned outage")));

    let count = BTreeSet::from_iter(report.late_alerts.iter().map(|it| it.id)).len();
    let noun = if count == 1 {
        "urgent alert was late"
    } else {
        "urgent alerts were late"
    };
    figures.push(figure(count.to_string(), noun));
    figures
}

fn position(report: &OutageReport, at: WallMs) -> f64 {
    let length_ms = report.until.0.saturating_sub(report.since.0).max(1);
    100.0 * at.0.saturating_sub(report.since.0) as f64 / length_ms as f64
}

fn ticks(report: &OutageReport) -> Vec<Tick> {
    let length_ms = report.until.0.saturating_sub(report.since.0);
    let least = length_ms.div_ceil(TICKS_MAX * MINUTE_MS);
    let step = TICK_MINUTES.into_iter().find(|step| *step >= least);
    let step = step.unwrap_or(least.next_multiple_of(30 * DAY_MINUTES));
    let step_ms = step * MINUTE_MS;

    let mut ticks = Vec::new();
    let mut at = WallMs(report.since.0.next_multiple_of(step_ms));
    while at <= report.until {
        let text = minutes(at);
        let (date, time) = text.split_once(' ').unwrap_or_default();
        let label = match time {
            "00:00" if step >= 30 * DAY_MINUTES => date,
            "00:00" => &date["2026-".len()..],
            time => time,
        };

        ticks.push(Tick {
            x: position(report, at),
            label: label.to_owned(),
        });
        at = at.plus(step_ms);
    }

    ticks
}

fn lane(report: &OutageReport, availability: &Availability) -> Lane {
    let band = |class, from: WallMs, until: WallMs, what: &str| Band {
        class,
        x: position(report, from),
        width: position(report, until) - position(report, from),
        title: format!(
            "{} UTC, {}: {what}",
            minutes(from),
            span(until.0.saturating_sub(from.0))
        ),
    };

    let unknown = availability.unknown.iter();
    let mut bands = Vec::from_iter(unknown.map(|it| band("unknown", it.from, it.until, "unknown")));
    for outage in &report.outages {
        if (outage.scope, &outage.name) == (availability.scope, &availability.name) {
            let class = if outage.planned {
                "planned"
            } else {
                "unplanned"
            };
            bands.push(band(class, outage.from, outage.until, &cause_of(outage)));
        }
    }

    let class = match availability.scope {
        OutageScope::Site => "site",
        OutageScope::Node => "node",
        OutageScope::Member => "member",
    };
    Lane {
        class,
        row: AvailabilityRow::of(availability),
        bands,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::outages::rows::tests::example;

    #[test]
    fn page_is_labelled_and_self_contained_and_escapes_foreign_text() {
        let page = page(&example());
        assert!(page.contains("<title>TLP:AMBER"), "{page}");
        assert!(page.contains("cannot be saved at kyiv-2"), "{page}");
        assert!(
            page.contains("silent") && !page.contains("<b>silent"),
            "{page}"
        );
        assert!(!page.contains("<script") && !page.contains("http:") && !page.contains("https:"));

        // LT was away from 02:10 to 08:14, in a period of 23 hours.
        assert!(
            page.contains(r#"class="unplanned" x="9.420%" width="26.377%""#),
            "{page}"
        );
    }

    #[test]
    fn axis_has_a_few_marks_for_any_period() {
        for minutes in [7, 60, 1_440, 10_080, 43_200, 525_600, 5_256_000] {
            let mut report = example();
            report.since = WallMs(report.until.0 - minutes * MINUTE_MS);

            let count = ticks(&report).len() as u64;
            assert!((3..=TICKS_MAX + 1).contains(&count), "{minutes}: {count}");
        }
    }
}
