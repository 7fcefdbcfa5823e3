//! Renders the after-action report as one printable HTML page, without scripts or external resources.

use askama::Template;
use vatra_api_types::IssuedCommand;
use vatra_protocol::{MemberCode, WallMs};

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
    let commands = exercise
        .commands
        .iter()
        .map(|IssuedCommand { at, command }| {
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
    let axis = Axis::covering(last_event(report));
    let members = report.exercise.members.members();
    let bottom = 36 * members.len() + 4;

    let mut svg = String::new();
    for nth in 0..=axis.ticks {
        let time = ExerciseTime(nth.saturating_mul(axis.tick_ms));
        svg += &format!(
            "<path d='M{0} 0V{bottom}'/><text x='{0}' y='{1}'>{time}</text>\n",
            axis.x(time),
            bottom + 12
        );
    }
    for (member, y) in members.iter().zip((20..).step_by(36)) {
        svg += &lane(report, &axis, member, y);
    }

    format!(
        "<svg role='img' aria-label='Timeline' viewBox='0 0 950 {}'>{svg}</svg>",
        bottom + 26
    )
}

/// Renders the lane of `member` at height `y`.
fn lane(report: &Report, axis: &Axis, member: &MemberCode, y: usize) -> String {
    let bar = |class: &str, from: EventTime, to: EventTime| {
        let start = axis.x(from.time);
        let end = axis.x(to.time).max(start + 2);
        format!("<path class='{class}' d='M{start} {y}H{end}'/>\n")
    };

    let mut svg = format!("<text x='22' y='{y}'>{member}</text>");
    for cut in &report.cuts {
        if cut.member == *member {
            svg += &bar("cut", cut.from, cut.to.unwrap_or(report.generated));
        }
    }

    for inject in &report.injects {
        if let Some(reaction) = inject.members.get(member)
            && let Some(acknowledged) = reaction.stages.get(&Stage::Acknowledged)
        {
            svg += &bar("wait", inject.sent, *acknowledged);
        }
    }

    for (number, inject) in (1..).zip(&report.injects) {
        if inject.member == *member {
            svg += &format!(
                "<circle cx='{0}' cy='{y}' r='10'/><text class='number' x='{0}' y='{y}'>{number}</text>\n",
                axis.x(inject.sent.time)
            );
        }
    }

    svg
}

/// Returns the time of the last inject, reaction or link cut.
fn last_event(report: &Report) -> ExerciseTime {
    let mut last = 0;
    for inject in &report.injects {
        last = last.max(inject.sent.time.0);
        for reaction in inject.members.values() {
            for moment in reaction.stages.values() {
                last = last.max(moment.time.0);
            }
        }
    }
    for cut in &report.cuts {
        last = last.max(cut.to.unwrap_or(cut.from).time.0);
    }

    ExerciseTime(last)
}

/// The time axis of the timeline.
struct Axis {
    tick_ms: u64,
    ticks: u64,
}

impl Axis {
    /// Chooses the smallest round interval that needs at most nine ticks to reach `last`.
    fn covering(last: ExerciseTime) -> Axis {
        let tick_ms = [1, 10, 60, 300, 900, 3_600, 10_800, 21_600, 86_400]
            .map(|seconds| seconds * 1_000)
            .into_iter()
            .find(|tick| last.0 / tick < 9)
            .unwrap_or(last.0 / 8);

        Axis {
            tick_ms,
            ticks: last.0 / tick_ms + 1,
        }
    }

    /// Returns the horizontal position of `time`.
    fn x(&self, time: ExerciseTime) -> u128 {
        let shown_ms = time.0.min(self.ticks.saturating_mul(self.tick_ms));
        let length_ms = u128::from(self.ticks) * u128::from(self.tick_ms);
        60 + 860 * u128::from(shown_ms) / length_ms
    }
}
