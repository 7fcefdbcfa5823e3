//! Reports of a run as a self-contained HTML page and as JUnit XML.

use anstream::adapter::strip_str;
use askama::Template;

use super::{duration_summary, headline, write_evidence, write_figures};
use crate::scenario::timings::{Sample, StepInterval};
use crate::scenario::verdict::{INVARIANTS, InvariantStatus, Outcome, Verdict};

/// Left edge and width of the time axis, in SVG units.
const LEFT: f64 = 110.0;
const WIDTH: f64 = 870.0;
/// Number of bars in a chart.
const BARS: usize = 290;

#[derive(Template)]
#[template(path = "report.html")]
struct Page<'a> {
    outcome: &'a Outcome,
    verdict: &'static str,
    charts: [Chart; 4],
    /// Position and value, in seconds, of each mark on the time axis.
    ticks: Vec<(f64, u64)>,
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

struct Chart {
    title: &'static str,
    height: usize,
    /// Vertical position and text of each label to the left of the time axis.
    labels: Vec<(usize, String)>,
    rects: Vec<Rect>,
}

struct Rect {
    class: &'static str,
    x: f64,
    y: f64,
    width: f64,
    height: f64,
    title: String,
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

/// Layout of charts that share one time axis.
struct Charts<'a> {
    bands: &'a [StepInterval],
    end_ms: u64,
}

impl Charts<'_> {
    fn x(&self, ms: u64) -> f64 {
        LEFT + WIDTH * ms.min(self.end_ms) as f64 / self.end_ms as f64
    }

    fn band(&self, band: &StepInterval, class: &'static str, y: usize, height: f64) -> Rect {
        let x = self.x(band.from_ms);
        let width = (self.x(band.to_ms.unwrap_or(self.end_ms)) - x).max(2.0);
        Rect {
            class,
            x,
            y: y as f64,
            width,
            height,
            title: band.description.clone(),
        }
    }

    fn ticks(&self) -> Vec<(f64, u64)> {
        let seconds = (0..=self.end_ms / 1_000)
            .step_by((self.end_ms / 10_000).max(1).next_multiple_of(5) as usize);
        seconds
            .map(|second| (self.x(second * 1_000), second))
            .collect()
    }

    /// Lays out the timeline of the steps, with one row per verb.
    fn steps(&self) -> Chart {
        let mut labels = Vec::<(usize, String)>::new();
        let mut rects = Vec::new();
        for band in self.bands {
            let verb = band.description.split(' ').next().unwrap_or_default();
            let row = labels.iter().take_while(|(_, other)| other != verb).count();
            if row == labels.len() {
                labels.push((row * 18 + 12, verb.to_owned()));
            }
            rects.push(self.band(band, "fault", row * 18 + 2, 12.0));
        }

        Chart {
            title: "Steps",
            height: labels.len() * 18,
            labels,
            rects,
        }
    }

    fn bar_of(&self, us: u64) -> usize {
        ((us / 1_000 * BARS as u64 / self.end_ms) as usize).min(BARS - 1)
    }

    fn chart(&self, title: &'static str, unit: &str, bars: &[f64; BARS]) -> Chart {
        let top = bars.iter().copied().fold(1.0, f64::max);
        let width = WIDTH / BARS as f64;
        let mut rects = Vec::from_iter(
            self.bands
                .iter()
                .map(|band| self.band(band, "shade", 0, 100.0)),
        );
        for (index, value) in bars.iter().enumerate().filter(|(_, value)| **value > 0.0) {
            let x = LEFT + width * index as f64;
            let height = (100.0 * value / top).max(1.0);
            rects.push(Rect {
                class: "bar",
                x,
                y: 100.0 - height,
                width,
                height,
                title: format!("{value:.0} {unit}"),
            });
        }

        Chart {
            title,
            height: 100,
            labels: vec![(12, format!("{top:.0} {unit}")), (100, "0".to_owned())],
            rects,
        }
    }

    fn slowest(&self, title: &'static str, samples: &[Sample]) -> Chart {
        let mut bars = [0.0_f64; BARS];
        for sample in samples {
            let bar = &mut bars[self.bar_of(sample.at_us)];
            *bar = bar.max(sample.latency_us as f64 / 1e3);
        }
        self.chart(title, "ms", &bars)
    }

    fn missing(&self, deliveries: &[Sample]) -> Chart {
        let mut bars = [0.0; BARS];
        for Sample {
            at_us,
            latency_us: took_us,
        } in deliveries
        {
            for bar in &mut bars[self.bar_of(*at_us)..self.bar_of(at_us + took_us)] {
                *bar += 1.0;
            }
        }

        self.chart("Convergence: outstanding deliveries", "", &bars)
    }
}

/// Renders the HTML report. `scenario` is the TOML text that was run.
#[must_use]
pub fn html(outcome: &Outcome, scenario: &str) -> String {
    let timings = &outcome.timings;
    let ends = timings
        .deliveries
        .iter()
        .map(|sample| (sample.at_us + sample.latency_us) / 1_000);
    let end_ms = ends
        .chain(timings.steps.iter().filter_map(|band| band.to_ms))
        .max()
        .unwrap_or(0)
        + 1_000;
    let layout = Charts {
        bands: &timings.steps,
        end_ms,
    };
    let charts = [
        layout.steps(),
        layout.missing(&timings.deliveries),
        layout.slowest(
            "Maximum propagation latency, by time of write",
            &timings.deliveries,
        ),
        layout.slowest("Maximum write latency", &timings.writes),
    ];

    let mut figures = String::new();
    write_figures(&mut figures, outcome);
    let verdict = headline(outcome.verdict);
    let timeline = outcome.timeline.join("\n");
    render(&Page {
        outcome,
        verdict,
        charts,
        ticks: layout.ticks(),
        figures,
        timeline,
        scenario,
    })
}

/// Renders the JUnit report, with one test case per invariant, one for `[expect]` and one for `[required_effects]`.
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

    let others = [
        ("expectations", reason(outcome, "expect")),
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
