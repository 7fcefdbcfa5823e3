//! Renders the after-action report as one printable HTML page, without scripts or external resources.

use askama::Template;
use vatra_model::{MemberCode, WallMs};

use super::report::{EventTime, Inject, Reaction, Report};
use super::script::{ExerciseTime, Stage, codes};
use crate::cli::tlp::labelled;

const STYLE: &str = include_str!("report.css");

#[derive(Template)]
#[template(path = "exercise_report.html")]
struct Page<'a> {
    report: &'a Report,
    /// Number of targets, and how many of them were met.
    targets: usize,
    met: usize,
    commands: Vec<(EventTime, String)>,
}

/// The progress of one member at one stage of an inject.
struct Cell<'a> {
    /// The time at which the stage was reached, and the delay since the inject was sent.
    reached: Option<(WallMs, ExerciseTime)>,
    is_late: bool,
    detail: &'a str,
}

pub(super) fn page(report: &Report) -> String {
    let Report {
        exercise, injects, ..
    } = report;
    let verdicts = injects.iter().flat_map(|inject| &inject.targets);
    let commands = exercise.orders.iter().map(|(at, command)| {
        (
            EventTime {
                at: *at,
                time: ExerciseTime(exercise.clock(*at).0),
            },
            command.to_string(),
        )
    });
    let met = verdicts
        .clone()
        .filter(|verdict| verdict.result == "met")
        .count();
    Page {
        report,
        targets: verdicts.count(),
        met,
        commands: commands.collect(),
    }
    .to_string()
}

fn utc(at: &WallMs) -> String {
    format!("{:.19} UTC", at.to_string().replace('T', " "))
}

impl Inject {
    fn labelled_title(&self) -> String {
        labelled(self.tlp, &self.title)
    }

    fn cells<'a>(
        &self,
        member: &MemberCode,
        reaction: &'a Reaction,
    ) -> [Cell<'a>; Stage::ALL.len()] {
        Stage::ALL.map(|stage| Cell {
            reached: reaction
                .stages
                .get(&stage)
                .map(|reached| (reached.at, reached.time.since(self.sent.time))),
            is_late: self.targets.iter().any(|verdict| {
                verdict.result == "missed"
                    && verdict.target.stage == stage
                    && verdict.lacking.contains(member)
            }),
            detail: match stage {
                Stage::Acknowledged => reaction.by.as_deref().unwrap_or_default(),
                Stage::Assessed => reaction
                    .assessment
                    .map_or("", |assessment| assessment.as_str()),
                _ => "",
            },
        })
    }
}

/// Renders an SVG timeline with one lane per member, showing its injects, its link cuts and its acknowledgement delays.
///
/// The result is not escaped, so it must contain only numbers, times and member codes.
fn timeline(report: &Report) -> String {
    let event_times = report.injects.iter().flat_map(|inject| {
        inject
            .members
            .values()
            .flat_map(|reaction| reaction.stages.values())
            .chain([&inject.sent])
    });
    let last = event_times
        .chain(
            report
                .cuts
                .iter()
                .map(|cut| cut.to.as_ref().unwrap_or(&cut.from)),
        )
        .map(|moment| moment.time.0)
        .max()
        .unwrap_or(0);
    // Choose the smallest round interval that needs at most nine ticks.
    let tick = [1, 10, 60, 300, 900, 3_600, 10_800, 21_600, 86_400]
        .map(|seconds| seconds * 1_000)
        .into_iter()
        .find(|tick| last / tick < 9)
        .unwrap_or(last / 8);
    let (ticks, members) = (last / tick + 1, report.exercise.members.members());
    let x = |time: ExerciseTime| {
        60 + 860 * u128::from(time.0.min(ticks.saturating_mul(tick)))
            / (u128::from(ticks) * u128::from(tick))
    };
    let bottom = 36 * members.len() + 4;
    let mut svg = String::new();
    for time in (0..=ticks).map(|nth| ExerciseTime(nth.saturating_mul(tick))) {
        svg += &format!(
            "<path d='M{0} 0V{bottom}'/><text x='{0}' y='{1}'>{time}</text>\n",
            x(time),
            bottom + 12
        );
    }
    for (member, y) in members.iter().zip((20..).step_by(36)) {
        let bar = |class: &str, from: EventTime, to: EventTime| {
            format!(
                "<path class='{class}' d='M{} {y}H{}'/>\n",
                x(from.time),
                x(to.time).max(x(from.time) + 2)
            )
        };
        svg += &format!("<text x='22' y='{y}'>{member}</text>");
        svg.extend(
            report
                .cuts
                .iter()
                .filter(|cut| cut.member == *member)
                .map(|cut| bar("cut", cut.from, cut.to.unwrap_or(report.made))),
        );
        svg.extend(report.injects.iter().filter_map(|inject| {
            Some(bar(
                "wait",
                inject.sent,
                *inject
                    .members
                    .get(member)?
                    .stages
                    .get(&Stage::Acknowledged)?,
            ))
        }));
        for (number, inject) in (1..)
            .zip(&report.injects)
            .filter(|(_, inject)| inject.member == *member)
        {
            svg += &format!(
                "<circle cx='{0}' cy='{y}' r='10'/><text class='number' x='{0}' y='{y}'>{number}</text>\n",
                x(inject.sent.time)
            );
        }
    }
    format!(
        "<svg role='img' aria-label='Timeline' viewBox='0 0 950 {}'>{svg}</svg>",
        bottom + 26
    )
}
