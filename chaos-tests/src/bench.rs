//! End-to-end benchmarks against real node processes.
//!
//! Each scenario has its own module and runs in a fresh [`Lab`]. The `figure` module defines the measurements.
//! `mesh-scale` uses the simulator instead. It prints its own results, as does `links`.

mod figure;
mod heal;
mod host;
mod latency;
mod links;
mod members;
mod mesh_scale;
mod report;
mod restart;
mod search;
mod subscribers;
mod throughput;
mod worked;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::ensure;
use clap::ValueEnum;

pub use self::figure::{Figure, Sealing};

use crate::corpus::Corpus;
use crate::lab::wire::{self, InterfaceCounter};
use crate::lab::{Lab, LabConfig, binary};

/// Members used by most benchmarks, with one node each.
const MEMBERS: [&str; 3] = ["UA", "LT", "PL"];
/// Members of a full-size federation.
const ALL_MEMBERS: [&str; 13] = [
    "UA", "LT", "CA", "DE", "DK", "EE", "FR", "GB", "IT", "NL", "PL", "SE", "US",
];

/// A benchmark scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// Acknowledgement and delivery latency at 50 alerts per second.
    Latency,
    /// Fan-out to 1,000 subscribers of one node at 50 alerts per second.
    Subscribers,
    /// 13 members on this host, first idle and then at 20 alerts per second.
    Members,
    /// Alerts that 13 members acknowledge, update and discuss, sealed and unsealed, and a long thread.
    Worked,
    /// Bulk import until all nodes have converged: rate, CPU, network, memory, disk, and the time to restart.
    Throughput,
    /// Recovery from a 30 s partition with 2,000 alerts published on each side.
    Heal,
    /// Search, indicator lookup and feed polls on one node, with the import and indexing that precede them.
    Search,
    /// All of the above.
    All,
    /// Traffic per delivery and idle traffic in simulated meshes of several sizes and topologies.
    MeshScale,
    /// Urgent alerts across lossy, slow and cut links, beside NATS. Needs `nats-server` and network namespaces.
    Links,
}

impl Scenario {
    fn includes(self, other: Scenario) -> bool {
        self == Scenario::All || self == other
    }
}

/// Options of a benchmark invocation.
#[derive(Clone, Debug)]
pub struct Options {
    /// Benchmark to run.
    pub scenario: Scenario,
    /// Number of runs.
    pub runs: u32,
    /// Number of alerts for the throughput benchmark.
    pub alerts: u64,
    /// Number of alerts for the search benchmark. Each has five indicators.
    pub search_alerts: u64,
    /// Numbers of nodes for the mesh-scale benchmark.
    pub mesh_sizes: Vec<usize>,
    /// Path of the JSON report, if one is wanted.
    pub json: Option<PathBuf>,
    /// Parent directory of the labs; `None` uses the system temporary directory.
    pub dir: Option<PathBuf>,
}

/// Samples of each figure, one per run.
type Samples = BTreeMap<Figure, Vec<f64>>;

/// Runs the selected benchmarks, prints a table of results and optionally writes a JSON report.
pub fn run(options: &Options) -> anyhow::Result<()> {
    if options.scenario == Scenario::Links {
        ensure!(
            options.json.is_none(),
            "this benchmark prints its own results, and does not support --json"
        );
        return links::run(options.runs);
    }

    let corpus = Corpus::load()?;
    let bench = Bench {
        options,
        corpus: &corpus,
    };

    if options.scenario != Scenario::MeshScale {
        return report_figures(&bench);
    }

    ensure!(
        options.runs == 1 && options.json.is_none(),
        "this benchmark prints its own results, and supports neither --runs nor --json"
    );
    mesh_scale::print_table(&options.mesh_sizes);
    Ok(())
}

/// Measures the figures of the selected benchmarks in each run, and reports their medians.
fn report_figures(bench: &Bench<'_>) -> anyhow::Result<()> {
    let options = bench.options;
    let binary = binary::find()?;
    if !binary::is_release(&binary) {
        println!(
            "warning: {} is not a release build; the results are not representative",
            binary.display()
        );
    }

    let parent = options.dir.clone().unwrap_or_else(std::env::temp_dir);
    ensure!(
        parent.is_dir(),
        "--dir {}: no such directory",
        parent.display()
    );

    let host = host::Host::inspect(&parent)?;
    println!("{host}");
    let mut values = Samples::new();
    for run in 1..=options.runs {
        if options.runs > 1 {
            println!("run {run} of {}", options.runs);
        }
        for (figure, value) in bench.run_once()? {
            values.entry(figure).or_default().push(value);
        }
    }

    report::print(&values);
    if let Some(path) = &options.json {
        report::write(path, options, &host, &values)?;
        println!("results written to {}", path.display());
    }
    Ok(())
}

struct Bench<'a> {
    options: &'a Options,
    corpus: &'a Corpus,
}

impl Bench<'_> {
    fn run_once(&self) -> anyhow::Result<Vec<(Figure, f64)>> {
        let mut figures = Vec::new();
        let scenario = self.options.scenario;
        if scenario.includes(Scenario::Latency) {
            println!(
                "latency: {} alerts at {} per second",
                latency::PACE.alerts,
                latency::PACE.per_second
            );
            figures.extend(self.with_lab(&MEMBERS, |lab| latency::measure(lab, self.corpus))?);
        }

        if scenario.includes(Scenario::Subscribers) {
            println!("subscribers: {} on one node", subscribers::SUBSCRIBERS);
            figures.extend(
                self.with_lab(&MEMBERS[..1], |lab| subscribers::measure(lab, self.corpus))?,
            );
        }

        if scenario.includes(Scenario::Members) {
            println!(
                "members: {} nodes, idle and at {} alerts per second",
                ALL_MEMBERS.len(),
                members::PACE.per_second
            );
            figures.extend(self.with_lab(&ALL_MEMBERS, |lab| members::measure(lab, self.corpus))?);
        }

        if scenario.includes(Scenario::Worked) {
            println!(
                "worked: {} alerts on which {} members work, and a thread of {} comments",
                worked::ALERTS,
                ALL_MEMBERS.len(),
                worked::THREAD_COMMENTS
            );
            figures.extend(worked::measure(self)?);
        }

        if scenario.includes(Scenario::Search) {
            println!(
                "search: {} alerts with five indicators each",
                self.options.search_alerts
            );
            figures.extend(search::measure(self.options)?);
        }

        if scenario.includes(Scenario::Heal) {
            println!(
                "heal: {} s partition, {} alerts on each side",
                heal::PARTITION_DURATION.as_secs(),
                heal::ALERTS_PER_SIDE
            );
            figures.extend(self.with_lab(&MEMBERS, |lab| heal::measure(lab, self.corpus))?);
        }

        if scenario.includes(Scenario::Throughput) {
            println!(
                "throughput: {} alerts through the bulk endpoints of all nodes",
                self.options.alerts
            );
            figures.extend(self.with_lab(&MEMBERS, |lab| self.load_and_restart(lab))?);
        }

        Ok(figures)
    }

    fn load_and_restart(&self, lab: &mut Lab) -> anyhow::Result<Vec<(Figure, f64)>> {
        let mut figures = throughput::measure(lab, self.corpus, self.options.alerts)?;
        figures.extend(restart::measure(lab, self.options.alerts)?);
        Ok(figures)
    }

    /// Runs `measure` in a fresh lab, and prints node diagnostics if it fails.
    fn with_lab<T>(
        &self,
        members: &[&str],
        measure: impl FnOnce(&mut Lab) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut plan = LabConfig::of(members);
        plan.parent = self.options.dir.clone();
        let mut lab = Lab::running(&plan)?;
        measure(&mut lab).inspect_err(|_| eprintln!("node diagnostics:\n{}", lab.diagnostics()))
    }
}

/// A reading of a [`WireMeter`].
#[derive(Clone, Copy)]
struct WireBytes {
    /// Bytes counted by the nodes' link counters.
    links: f64,
    /// Bytes counted at the network interface, if that counter could be installed.
    interface: Option<f64>,
}

/// Meter for network traffic during a scenario.
///
/// Reads the nodes' link counters and, where it can be installed, a counter on the network interface.
struct WireMeter<'a> {
    lab: &'a Lab,
    link_bytes: u64,
    interface: Option<(InterfaceCounter, u64)>,
}

impl<'a> WireMeter<'a> {
    fn start(lab: &'a Lab) -> anyhow::Result<WireMeter<'a>> {
        let interface = match InterfaceCounter::install(lab) {
            Ok(counter) => Some((counter, 0)),
            Err(error) => {
                println!("  bytes at the interface: not measured ({error:#})");
                None
            }
        };
        let mut meter = WireMeter {
            lab,
            link_bytes: 0,
            interface,
        };
        meter.reset()?;
        Ok(meter)
    }

    /// Restarts the measurement from the current counter values.
    fn reset(&mut self) -> anyhow::Result<()> {
        self.link_bytes = wire::total_link_bytes(self.lab)?;
        if let Some((counter, since)) = &mut self.interface {
            *since = counter.bytes()?;
        }
        Ok(())
    }

    /// Returns the bytes sent since the last reset, from the link counters and from the interface (if available).
    fn read(&self) -> anyhow::Result<WireBytes> {
        let own = wire::total_link_bytes(self.lab)?.saturating_sub(self.link_bytes);
        let interface = match &self.interface {
            Some((counter, since)) => Some(counter.bytes()?.saturating_sub(*since) as f64),
            None => None,
        };
        Ok(WireBytes {
            links: own as f64,
            interface,
        })
    }
}

/// Divides both byte counts by `per` and returns them as the link figure and the interface figure.
fn wire_figures(own: Figure, interface: Figure, bytes: WireBytes, per: f64) -> Vec<(Figure, f64)> {
    let mut figures = vec![(own, bytes.links / per)];
    if let Some(interface_bytes) = bytes.interface {
        figures.push((interface, interface_bytes / per));
    }
    figures
}

/// Returns the total CPU time of all nodes since they started, in microseconds.
fn cpu_microseconds(lab: &Lab) -> anyhow::Result<f64> {
    let mut sum = 0.0;
    for node in lab.nodes() {
        sum += node.usage()?.cpu.as_secs_f64() * 1e6;
    }
    Ok(sum)
}
