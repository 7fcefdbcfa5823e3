//! Reports of a run as a self-contained HTML page and as JUnit XML.

use std::fmt::Write;

use anstream::adapter::strip_str;

use super::{duration_summary, headline, write_evidence, write_figures};
use crate::scenario::timings::{Sample, StepInterval};
use crate::scenario::verdict::{INVARIANTS, InvariantStatus, Outcome, Verdict};

const STYLE: &str = "body{font:15px/1.45 system-ui,sans-serif;max-width:62rem;margin:2rem auto;padding:0 1rem;color:#1c2430}\
h2{font-size:1.05rem;margin:1.6rem 0 .4rem}pre{white-space:pre-wrap;margin:0;font-size:13px}\
table{border-collapse:collapse;width:100%}td{border-top:1px solid #dde2e8;padding:.2rem .6rem;vertical-align:top}\
td:nth-child(2){white-space:nowrap}.pass{color:#17692f}.fail,.FAIL{color:#b3261e;font-weight:600}.void{color:#8a5a00}\
.not{color:#66707d}svg text{font-size:12px;fill:#4a5461}svg line{stroke:#dde2e8}.fault{fill:#d9730d}\
.shade{fill:#d9730d;opacity:.09}.bar{fill:#2160a8}summary{cursor:pointer;margin-top:1rem}";
/// Left edge and width of the time axis, in SVG units.
const LEFT: f64 = 110.0;
const WIDTH: f64 = 870.0;
/// Number of bars in a chart.
const BARS: usize = 290;

fn escaped(text: &str) -> String {
    let text = strip_str(text).to_string();
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Returns the escaped evidence for a failed invariant, or the reason that it was not tested.
fn reason(outcome: &Outcome, id: &str) -> String {
    let mut evidence = String::new();
    write_evidence(&mut evidence, outcome, id);
    escaped(outcome.untested.get(id).filter(|_| evidence.is_empty()).unwrap_or(&evidence))
}

/// Renderer for SVG charts that share one time axis.
struct Charts<'a> {
    bands: &'a [StepInterval],
    end_ms: u64,
}

impl Charts<'_> {
    fn x(&self, ms: u64) -> f64 {
        LEFT + WIDTH * ms.min(self.end_ms) as f64 / self.end_ms as f64
    }

    fn band(&self, band: &StepInterval, class: &str, y: usize, height: usize) -> String {
        let (x, description) = (self.x(band.from_ms), escaped(&band.description));
        let width = (self.x(band.to_ms.unwrap_or(self.end_ms)) - x).max(2.0);
        format!(
            r#"<rect class="{class}" x="{x:.1}" y="{y}" width="{width:.1}" height="{height}"><title>{description}</title></rect>"#
        )
    }

    fn framed(&self, title: &str, height: usize, inside: &str) -> String {
        let mut svg =
            format!(r#"<h2>{title}</h2><svg role="img" aria-label="{title}" viewBox="0 0 1000 {}">"#, height + 20);
        for second in (0..=self.end_ms / 1_000).step_by((self.end_ms / 10_000).max(1).next_multiple_of(5) as usize) {
            let (x, y) = (self.x(second * 1_000), height + 15);
            let _ = write!(svg, r#"<line x1="{x:.1}" x2="{x:.1}" y2="{height}"/>"#);
            let _ = write!(svg, r#"<text x="{x:.1}" y="{y}" text-anchor="middle">{second} s</text>"#);
        }
        svg + inside + "</svg>"
    }

    /// Renders the timeline of the steps, with one row per verb.
    fn steps(&self) -> String {
        let (mut verbs, mut inside) = (Vec::new(), String::new());
        for band in self.bands {
            let verb = band.description.split(' ').next().unwrap_or_default();
            if !verbs.contains(&verb) {
                let _ = write!(inside, r#"<text y="{}">{}</text>"#, verbs.len() * 18 + 12, escaped(verb));
                verbs.push(verb);
            }
            inside += &self.band(band, "fault", verbs.iter().take_while(|other| **other != verb).count() * 18 + 2, 12);
        }
        self.framed("Steps", verbs.len() * 18, &inside)
    }

    fn bar_of(&self, us: u64) -> usize {
        ((us / 1_000 * BARS as u64 / self.end_ms) as usize).min(BARS - 1)
    }

    fn chart(&self, title: &str, unit: &str, bars: &[f64; BARS]) -> String {
        let (top, width) = (bars.iter().copied().fold(1.0, f64::max), WIDTH / BARS as f64);
        let mut inside = format!(r#"<text y="12">{top:.0} {unit}</text><text y="100">0</text>"#);
        inside.extend(self.bands.iter().map(|band| self.band(band, "shade", 0, 100)));
        for (index, value) in bars.iter().enumerate().filter(|(_, value)| **value > 0.0) {
            let (x, height) = (LEFT + width * index as f64, (100.0 * value / top).max(1.0));
            let _ = write!(
                inside,
                r#"<rect class="bar" x="{x}" y="{:.1}" width="{width}" height="{height:.1}">"#,
                100.0 - height
            );
            let _ = write!(inside, "<title>{value:.0} {unit}</title></rect>");
        }
        self.framed(title, 100, &inside)
    }

    fn slowest(&self, title: &str, samples: &[Sample]) -> String {
        let mut bars = [0.0_f64; BARS];
        for sample in samples {
            let bar = &mut bars[self.bar_of(sample.at_us)];
            *bar = bar.max(sample.latency_us as f64 / 1e3);
        }
        self.chart(title, "ms", &bars)
    }

    fn missing(&self, deliveries: &[Sample]) -> String {
        let mut bars = [0.0; BARS];
        for Sample { at_us, latency_us: took_us } in deliveries {
            bars[self.bar_of(*at_us)..self.bar_of(at_us + took_us)].iter_mut().for_each(|bar| *bar += 1.0);
        }
        self.chart("Convergence: outstanding deliveries", "", &bars)
    }
}

/// Renders the HTML report. `scenario` is the TOML text that was run.
#[must_use]
pub fn html(outcome: &Outcome, scenario: &str) -> String {
    let (name, verdict, timings) = (escaped(&outcome.scenario), headline(outcome.verdict), &outcome.timings);
    let mut page = format!(r#"<!doctype html><html lang="en"><meta charset="utf-8"><title>{name}: {verdict}</title>"#);
    let _ = write!(
        page,
        r#"<style>{STYLE}</style><h1>{name}: <span class="{}">{verdict}</span></h1>"#,
        outcome.verdict.as_str()
    );
    let _ = write!(
        page,
        "<p>{}. To reproduce: <code>{}</code></p>",
        duration_summary(outcome),
        escaped(&outcome.reproduce)
    );

    let ends = timings.deliveries.iter().map(|sample| (sample.at_us + sample.latency_us) / 1_000);
    let end_ms = ends.chain(timings.steps.iter().filter_map(|band| band.to_ms)).max().unwrap_or(0) + 1_000;
    let charts = Charts { bands: &timings.steps, end_ms };
    page += &charts.steps();
    page += &charts.missing(&timings.deliveries);
    page += &charts.slowest("Maximum propagation latency, by time of write", &timings.deliveries);
    page += &charts.slowest("Maximum write latency", &timings.writes);

    page += "<h2>Invariants</h2><table>";
    for invariant in INVARIANTS {
        let (id, status, details) = (invariant.id, outcome.status(invariant).as_str(), reason(outcome, invariant.id));
        let _ = write!(
            page,
            r#"<tr><td>{id}<td class="{status}">{status}<td>{}<td><pre>{details}</pre>"#,
            invariant.statement
        );
    }
    let mut figures = String::new();
    write_figures(&mut figures, outcome);
    let _ = write!(page, r#"</table><pre class="fail">{}</pre>"#, reason(outcome, "expect"));
    let _ = write!(page, "<h2>Fault effects, measurements and limitations</h2><pre>{}</pre>", escaped(&figures));
    for (title, text) in [("Timeline", outcome.timeline.join("\n").as_str()), ("Scenario", scenario)] {
        let _ = write!(page, "<details><summary>{title}</summary><pre>{}</pre></details>", escaped(text));
    }
    page + "</html>\n"
}

/// Renders the JUnit report, with one test case per invariant, one for `[expect]` and one for `[must_bite]`.
///
/// A void run therefore counts as a failure.
#[must_use]
pub fn junit(outcome: &Outcome) -> String {
    let of_invariants =
        INVARIANTS.iter().map(|it| (format!("{} {}", it.id, it.statement), outcome.status(it), reason(outcome, it.id)));
    let ineffective = outcome.effects.iter().filter(|effect| !effect.holds);
    let ineffective = ineffective.map(|effect| {
        format!("{}: {} {}, expected {}\n", headline(Verdict::Void), effect.counter, effect.was, effect.wanted)
    });
    let others =
        [("expectations", reason(outcome, "expect")), ("faults took effect", escaped(&String::from_iter(ineffective)))];
    let others = others.map(|(name, details)| {
        (name.to_owned(), if details.is_empty() { InvariantStatus::Pass } else { InvariantStatus::Fail }, details)
    });
    let cases = Vec::from_iter(of_invariants.chain(others));
    let [failures, skipped] =
        [InvariantStatus::Fail, InvariantStatus::NotTested].map(|is| cases.iter().filter(|case| case.1 == is).count());
    let (suite, tests, time) = (escaped(&outcome.scenario), cases.len(), outcome.wall_s);
    let mut xml = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
    let _ = writeln!(
        xml,
        r#"<testsuite name="{suite}" tests="{tests}" failures="{failures}" skipped="{skipped}" time="{time:.3}">"#
    );
    for (name, status, details) in cases {
        let inside = match status {
            InvariantStatus::Pass => String::new(),
            InvariantStatus::Fail => format!("<failure>{details}{}</failure>", escaped(&outcome.reproduce)),
            InvariantStatus::NotTested => format!(r#"<skipped message="{details}"/>"#),
        };
        let _ = writeln!(xml, r#"<testcase classname="{suite}" name="{name}">{inside}</testcase>"#);
    }
    xml + "</testsuite>\n"
}
