//! The report of `vatra verify`, as text, JSON and HTML.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use askama::Template;
use serde::Serialize;
use vatra_timeline::{Band, Sample, Timeline};

use super::measurements::{Interruption, Measurements, Route};
use super::node::Node;
use super::verdict::{Phase, seconds};
use crate::cli::exit::Exit;
use crate::cli::print::{self, Printer};

#[derive(Serialize, Template)]
#[template(path = "verify_report.html")]
pub(super) struct Report {
    passed: bool,
    #[serde(flatten)]
    phase: Phase,
    routes: Vec<Route>,
    duration_ms: u64,
    /// The names of the nodes, which are the columns of the table of routes.
    #[serde(skip)]
    receivers: Vec<String>,
    #[serde(skip)]
    writes: Vec<Sample>,
}

/// Summarises the route from each node that publishes probes to each other node.
pub(super) fn routes(nodes: &[Node], measurements: &Measurements) -> Vec<Route> {
    let mut routes = Vec::new();
    for from in nodes.iter().filter(|node| node.publishes_probes()) {
        for to in nodes {
            if to.name != from.name {
                routes.push(measurements.route(&from.name, &to.name));
            }
        }
    }
    routes
}

/// Fails if [`Report::save`] could not write to `path`. Changes nothing there.
pub(super) fn check_writable(path: &Path) -> io::Result<()> {
    if !path.exists() {
        let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
        return tempfile::tempfile_in(parent.unwrap_or(Path::new("."))).map(drop);
    }

    File::options().append(true).open(path)?;
    if path.is_file()
        && let Some(parent) = path.canonicalize()?.parent()
    {
        tempfile::tempfile_in(parent)?;
    }
    Ok(())
}

impl Report {
    pub(super) fn new(
        mut phase: Phase,
        nodes: &[Node],
        measurements: &Measurements,
        max_delay: Option<Duration>,
    ) -> Report {
        let routes = routes(nodes, measurements);
        if let Some(max_delay) = max_delay {
            phase.limit_delay(max_delay, &routes);
        }

        Report {
            passed: phase.passed(),
            phase,
            routes,
            duration_ms: measurements.now_ms(),
            receivers: nodes.iter().map(|node| node.name.clone()).collect(),
            writes: measurements.writes.clone(),
        }
    }

    pub(super) fn phase(&self) -> &Phase {
        &self.phase
    }

    pub(super) fn exit(&self) -> Exit {
        if self.passed {
            Exit::Success
        } else {
            Exit::Failure
        }
    }

    fn verdict(&self) -> &'static str {
        if self.passed { "PASS" } else { "FAIL" }
    }

    pub(super) fn print(&self, out: &mut Printer) -> io::Result<()> {
        if out.is_json() {
            return out.json(self);
        }

        out.line(&print::bold("Who reaches whom, with the longest delay"))?;
        let mut headings = vec!["from"];
        headings.extend(self.receivers.iter().map(String::as_str));
        let table = print::wide_table(&headings, self.route_table());
        out.line(table.trim_end())?;

        let interruptions = self.interruptions();
        if !interruptions.is_empty() {
            out.line(&format!("\n{}", print::bold("Interruptions")))?;
        }
        for line in interruptions {
            out.line(&format!("  {}", print::sanitize(&line)))?;
        }

        out.line("")?;
        self.phase.print("Checks", out)?;
        if let Some(names) = self.not_verified() {
            out.line(&print::sanitize(&format!("Not verified: {names}")))?;
        }

        let verdict = print::health(self.passed, self.verdict());
        out.line(&format!("Verdict: {verdict}"))
    }

    /// Writes the HTML report. An earlier one at `path` stays intact until the new one is complete.
    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        let html = self.to_string() + "\n";

        // A pipe or a device must not be replaced, and a new file has no earlier report to lose.
        if !path.is_file() {
            return fs::write(path, html);
        }

        vatra_store::replace_file(&path.canonicalize()?, html.as_bytes())
    }

    /// Returns one row for each origin: its name, and a cell for each of the `receivers`.
    fn route_table(&self) -> Vec<Vec<String>> {
        let mut rows = Vec::new();
        for routes in self
            .routes
            .chunk_by(|first, second| first.from == second.from)
        {
            let mut row = vec![routes[0].from.clone()];
            for receiver in &self.receivers {
                let route = routes.iter().find(|route| route.to == *receiver);
                let is_unknown = self.phase.findings.unreachable.contains_key(receiver);
                row.push(match route {
                    Some(_) if is_unknown => "unknown".to_owned(),
                    Some(route) => describe_route(route),
                    None => "-".to_owned(),
                });
            }
            rows.push(row);
        }
        rows
    }

    fn interruptions(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for route in &self.routes {
            for interruption in &route.interruptions {
                lines.push(describe_interruption(route, interruption));
            }
        }
        lines
    }

    /// Lists the nodes that the federation admits, but that the verdict says nothing about.
    fn not_verified(&self) -> Option<String> {
        let names = Vec::from_iter(self.phase.findings.not_verified.iter().cloned());
        (!names.is_empty()).then(|| names.join(", "))
    }

    fn timeline(&self) -> String {
        let mut bands = Vec::new();
        for outage in &self.phase.outages {
            bands.push(Band {
                row: format!("{} down", outage.node),
                description: outage.to_string(),
                from_ms: outage.from_ms,
                to_ms: outage.to_ms,
            });
        }

        let mut deliveries = Vec::new();
        for route in &self.routes {
            for interruption in &route.interruptions {
                bands.push(Band {
                    row: format!("from {}", route.from),
                    description: describe_interruption(route, interruption),
                    from_ms: interruption.from_ms,
                    to_ms: interruption.to_ms,
                });
            }

            // A lost probe is drawn as outstanding until the end.
            for delivery in &route.deliveries {
                let arrived_ms = delivery.arrived_ms.unwrap_or(self.duration_ms);
                deliveries.push(Sample::between_ms(delivery.sent_ms, arrived_ms));
            }
        }

        let timeline = Timeline {
            title: "Outages and interruptions",
            bands: &bands,
            lanes: &[],
            deliveries: &deliveries,
            writes: &self.writes,
        };
        timeline.to_html()
    }
}

fn describe_route(route: &Route) -> String {
    match route.slowest_ms {
        _ if route.arrived < route.sent => {
            format!("{} of {} lost", route.sent - route.arrived, route.sent)
        }
        Some(slowest_ms) => seconds(slowest_ms),
        None => "no probe".to_owned(),
    }
}

fn describe_interruption(route: &Route, interruption: &Interruption) -> String {
    let start = format!(
        "{} to {}: from {}",
        route.from,
        route.to,
        seconds(interruption.from_ms)
    );

    match (interruption.resumed_ms, interruption.to_ms) {
        (Some(resumed_ms), Some(to_ms)) => format!(
            "{start} to {}; converged {} later",
            seconds(resumed_ms),
            seconds(to_ms - resumed_ms)
        ),
        _ => format!("{start} to the end"),
    }
}
