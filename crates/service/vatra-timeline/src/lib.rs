//! The timeline of a test run as inline SVG: its faults, outstanding deliveries and latencies on one time axis.
//!
//! The reports of chaos scenarios and of `vatra verify` embed it in their HTML pages.

use askama::Template;

/// The style sheet for a page that contains a [`Timeline`].
pub const STYLE: &str = include_str!("../templates/style.css");

/// Left edge and width of the time axis, in SVG units.
const LEFT: f64 = 110.0;
const WIDTH: f64 = 870.0;
/// Number of bars in a chart.
const BARS: usize = 290;

/// A latency sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Start time, in microseconds since the start of the run.
    pub at_us: u64,
    /// Latency in microseconds.
    pub latency_us: u64,
}

impl Sample {
    /// Returns the sample of an operation that ran between two times, in milliseconds since the start of the run.
    #[must_use]
    pub fn between_ms(start_ms: u64, end_ms: u64) -> Sample {
        Sample {
            at_us: start_ms * 1_000,
            latency_us: end_ms.saturating_sub(start_ms) * 1_000,
        }
    }
}

/// A period that is marked in every chart, such as a fault.
#[derive(Clone, Debug)]
pub struct Band {
    /// The label of its row in the first chart. Bands with the same label share a row.
    pub row: String,
    /// The text of its tooltip.
    pub description: String,
    /// Start time, in milliseconds since the start of the run.
    pub from_ms: u64,
    /// End time, or `None` if the period lasts until the end of the run.
    pub to_ms: Option<u64>,
}

/// What happened to one node.
#[derive(Clone, Debug)]
pub struct Lane {
    /// The name of the node.
    pub name: String,
    /// Its faults.
    pub faults: Vec<Band>,
    /// The periods from the end of a fault until the node agreed with the others.
    pub recoveries: Vec<Band>,
}

/// The measurements of one run.
#[derive(Debug)]
pub struct Timeline<'a> {
    /// The heading of the chart of `bands`.
    pub title: &'static str,
    /// The marked periods.
    pub bands: &'a [Band],
    /// The nodes. Without any, their chart is omitted.
    pub lanes: &'a [Lane],
    /// Latencies from each write to its first arrival at each other node.
    pub deliveries: &'a [Sample],
    /// Latencies from writes to their responses.
    pub writes: &'a [Sample],
}

impl Timeline<'_> {
    /// Renders the charts as an HTML fragment, in which all text is escaped.
    #[must_use]
    pub fn to_html(&self) -> String {
        let arrivals_ms = self
            .deliveries
            .iter()
            .map(|sample| (sample.at_us + sample.latency_us) / 1_000);
        let recoveries = self.lanes.iter().flat_map(|lane| &lane.recoveries);
        let band_ends_ms = self
            .bands
            .iter()
            .chain(recoveries)
            .filter_map(|band| band.to_ms);
        let last_ms = arrivals_ms.chain(band_ends_ms).max().unwrap_or(0);

        let layout = Charts {
            bands: self.bands,
            end_ms: last_ms + 1_000,
        };
        let mut charts = vec![
            layout.bands(self.title),
            layout.missing(self.deliveries),
            layout.slowest(
                "Maximum propagation latency, by time of write",
                self.deliveries,
            ),
            layout.slowest("Maximum write latency", self.writes),
        ];
        if !self.lanes.is_empty() {
            charts.insert(0, layout.lanes(self.lanes));
        }

        let fragment = Fragment {
            charts,
            ticks: layout.ticks(),
        };
        fragment.to_string()
    }
}

#[derive(Template)]
#[template(path = "timeline.html")]
struct Fragment {
    charts: Vec<Chart>,
    /// Position and value, in seconds, of each mark on the time axis.
    ticks: Vec<(f64, u64)>,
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

/// Layout of charts that share one time axis.
struct Charts<'a> {
    bands: &'a [Band],
    end_ms: u64,
}

impl Charts<'_> {
    fn x(&self, ms: u64) -> f64 {
        LEFT + WIDTH * ms.min(self.end_ms) as f64 / self.end_ms as f64
    }

    fn band(&self, band: &Band, class: &'static str, y: usize, height: f64) -> Rect {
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

    fn bands(&self, title: &'static str) -> Chart {
        let mut labels = Vec::<(usize, String)>::new();
        let mut rects = Vec::new();
        for band in self.bands {
            let row = labels
                .iter()
                .take_while(|(_, other)| *other != band.row)
                .count();
            if row == labels.len() {
                labels.push((row * 18 + 12, band.row.clone()));
            }
            rects.push(self.band(band, "fault", row * 18 + 2, 12.0));
        }

        Chart {
            title,
            height: labels.len() * 18,
            labels,
            rects,
        }
    }

    fn lanes(&self, lanes: &[Lane]) -> Chart {
        let mut labels = Vec::new();
        let mut rects = Vec::new();
        for (row, lane) in lanes.iter().enumerate() {
            labels.push((row * 18 + 12, lane.name.clone()));
            for (class, bands) in [("layer", &lane.faults), ("bar", &lane.recoveries)] {
                rects.extend(
                    bands
                        .iter()
                        .map(|it| self.band(it, class, row * 18 + 2, 12.0)),
                );
            }
        }

        Chart {
            title: "Nodes: faults (orange), and the time until each agreed again (blue)",
            height: lanes.len() * 18,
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
