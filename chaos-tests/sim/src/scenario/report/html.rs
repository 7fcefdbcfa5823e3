//! Reports of a run as a self-contained HTML page and as JUnit XML.

use anstream::adapter::strip_str;
use askama::Template;
use vatra_timeline::{Band, Timeline};

use super::{
    duration_summary, headline, write_evidence, write_failures, write_figures, write_nodes,
    write_other_invariants,
};
use crate::scenario::format::quantity::Span;
use crate::scenario::lanes::{Lane, Period, lanes};
use crate::scenario::timings::{StepInterval, samples};
use crate::scenario::verdict::{INVARIANTS, InvariantStatus, LATENCY_TARGET, Outcome, Verdict};

#[derive(Template)]
#[template(path = "report.html")]
struct Page<'a> {
    outcome: &'a Outcome,
    verdict: &'static str,
    failures: String,
    invariants: String,
    charts: String,
    nodes: String,
    figures: String,
    timeline: String,
    scenario: &'a str,
}

#[derive(Template)]
#[template(path = "junit.xml")]
struct Junit<'a> {
    outcome: &'a Outcome,
    /// Name, status and details of each test case.
    cases: Vec<(String, InvariantStatus, String)>,
    failures: usize,
    skipped: usize,
}

/// Renders a template without the terminal colours that the text reports contain.
fn render(template: &impl Template) -> String {
    strip_str(&template.to_string()).to_string() + "\n"
}

/// Returns the evidence for a failed invariant, or the reason that it was not tested.
fn reason(outcome: &Outcome, id: &str) -> String {
    let mut evidence = String::new();
    write_evidence(&mut evidence, outcome, id);
    outcome
        .untested
        .get(id)
        .filter(|_| evidence.is_empty())
        .cloned()
        .unwrap_or(evidence)
}

/// Places a step on the timeline, in the row of its verb.
fn band(step: &StepInterval) -> Band {
    Band {
        row: step.verb().to_owned(),
        description: step.description.clone(),
        from_ms: step.from_ms,
        to_ms: step.to_ms,
    }
}

fn drawn_lane(lane: &Lane) -> vatra_timeline::Lane {
    let band = |period: &Period, description| Band {
        row: lane.node.clone(),
        description,
        from_ms: period.from_ms,
        to_ms: Some(period.to_ms),
    };
    let recovery = |period: &Period| {
        let time = Span((period.to_ms - period.from_ms) * 1_000).readable();
        let result = if period.is_interrupted {
            "had not agreed"
        } else {
            "agreed"
        };
        band(period, format!("{result} {time} after {}", period.step))
    };

    vatra_timeline::Lane {
        name: lane.node.clone(),
        faults: lane
            .faults
            .iter()
            .map(|it| band(it, it.step.clone()))
            .collect(),
        recoveries: lane.recoveries.iter().flatten().map(recovery).collect(),
    }
}

/// Renders the HTML report. `scenario` is the TOML text that was run.
#[must_use]
pub fn html(outcome: &Outcome, scenario: &str) -> String {
    let timings = &outcome.timings;
    let bands = Vec::from_iter(timings.steps.iter().map(band));
    let charts = Timeline {
        title: "Steps",
        bands: &bands,
        lanes: &Vec::from_iter(lanes(outcome).iter().map(drawn_lane)),
        deliveries: &samples(&timings.deliveries),
        writes: &timings.writes,
    };

    let section = |write: fn(&mut String, &Outcome)| {
        let mut text = String::new();
        write(&mut text, outcome);
        text
    };
    let verdict = headline(outcome.verdict);
    let timeline = outcome.timeline.join("\n");
    render(&Page {
        outcome,
        verdict,
        charts: charts.to_html(),
        failures: section(write_failures),
        invariants: section(write_other_invariants),
        nodes: section(write_nodes),
        figures: section(write_figures),
        timeline,
        scenario,
    })
}

/// Renders the JUnit report, with one test case per invariant, one for `[expect]` and one for the effects of the faults.
///
/// A void run therefore counts as a failure.
#[must_use]
pub fn junit(outcome: &Outcome) -> String {
    let of_invariants = INVARIANTS.iter().map(|it| {
        (
            format!("{} {}", it.id, it.statement),
            outcome.status(it),
            reason(outcome, it.id),
        )
    });

    let ineffective = outcome
        .effects
        .iter()
        .filter(|effect| !effect.holds)
        .map(|effect| {
            format!(
                "{}: {} {}, expected {}\n",
                headline(Verdict::Void),
                effect.counter,
                effect.was,
                effect.wanted
            )
        });

    let idle_steps = outcome.ineffective_steps.iter();
    let ineffective = ineffective.chain(idle_steps.map(|step| format!("no effect: {step}\n")));

    let others = [
        (
            "expectations",
            reason(outcome, LATENCY_TARGET) + &reason(outcome, "expect"),
        ),
        ("faults took effect", String::from_iter(ineffective)),
    ];
    let others = others.map(|(name, details)| {
        (
            name.to_owned(),
            if details.is_empty() {
                InvariantStatus::Pass
            } else {
                InvariantStatus::Fail
            },
            details,
        )
    });

    let cases = Vec::from_iter(of_invariants.chain(others));
    let [failures, skipped] = [InvariantStatus::Fail, InvariantStatus::NotTested]
        .map(|is| cases.iter().filter(|case| case.1 == is).count());
    render(&Junit {
        outcome,
        cases,
        failures,
        skipped,
    })
}
