//! End-to-end benchmarks against real node processes.
//!
//! Each scenario has its own module and runs in a fresh [`Lab`]. The `figure` module defines the measurements and their
//! targets. Three further scenarios use the simulator, and print their own results.

mod access;
mod attachment;
mod callers;
mod concurrency;
mod console;
mod figure;
mod heal;
mod host;
mod latency;
mod lists;
mod members;
mod mesh_scale;
mod outputs;
mod report;
mod restart;
mod retention;
mod sealing;
mod search;
mod throughput;
mod worked;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{bail, ensure};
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
    /// Publish throughput of one node with 1 and 32 concurrent clients.
    Publishers,
    /// Fan-out to 1,000 subscribers of one node at 50 alerts per second.
    Subscribers,
    /// 13 members on this host, first idle and then at 20 alerts per second.
    Members,
    /// Alerts that 13 members acknowledge, update and discuss, sealed and unsealed, and a long thread.
    Worked,
    /// Bulk import until all nodes have converged: rate, CPU, network, memory and disk.
    Throughput,
    /// Recovery from a 30 s partition with 2,000 alerts published on each side.
    Heal,
    /// Startup time of a fully loaded node after a clean stop and after a kill.
    Restart,
    /// A repeated import, unread responses, and publishing with 1,000 idle subscribers.
    Callers,
    /// Latency of the board with 13 members, through the API and in a browser.
    Console,
    /// Latency of flash alerts behind a 16 MiB attachment on a 256 kbit/s link.
    Attachment,
    /// Latency of the first alert to a new audience of 13 members on a 256 kbit/s link.
    Announcement,
    /// Latency of a request with a console session, relative to a token.
    Session,
    /// TAXII pages, webhooks, and bulk import with 100 sinks or with sealing.
    Outputs,
    /// List throughput for restricted alerts, optionally against a baseline binary.
    Lists,
    /// Search, indicator lookup and feed polls on one node, with the import and indexing that precede them.
    Search,
    /// Only the import rate and memory of `search`. This also works with a binary that has no search index.
    SearchImport,
    /// All of the above.
    All,
    /// Traffic per delivery and idle traffic in simulated meshes of several sizes and topologies.
    MeshScale,
    /// CPU time of sealing, and the gossip for 500 audiences in a simulated mesh.
    Sealing,
    /// Latency of flash alerts during pruning, and disk usage over ten simulated years.
    Retention,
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
    /// Number of alerts for the throughput, restart and outputs benchmarks.
    pub alerts: u64,
    /// Number of alerts for the search benchmark. Each has five indicators.
    pub search_alerts: u64,
    /// Numbers of nodes for the mesh-scale benchmark.
    pub mesh_sizes: Vec<usize>,
    /// Path of the JSON report, if one is wanted.
    pub json: Option<PathBuf>,
    /// Parent directory of the labs; `None` uses the system temporary directory.
    pub dir: Option<PathBuf>,
    /// The binary against which the lists and search benchmarks compare.
    pub baseline: Option<PathBuf>,
}

/// Samples of each figure, one per run.
type Samples = BTreeMap<Figure, Vec<f64>>;

/// Runs the selected benchmarks, prints a table of results and optionally writes a JSON report.
pub fn run(options: &Options) -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let bench = Bench {
        options,
        corpus: &corpus,
    };

    match options.scenario {
        Scenario::MeshScale | Scenario::Sealing | Scenario::Retention
            if options.runs > 1 || options.json.is_some() =>
        {
            bail!("this benchmark prints its own results, and supports neither --runs nor --json")
        }
        Scenario::MeshScale => {
            mesh_scale::print_table(&options.mesh_sizes);
            Ok(())
        }
        Scenario::Sealing => sealing::print_costs(&corpus),
        Scenario::Retention => {
            bench.with_lab(&MEMBERS[..2], |lab| retention::print_real_cost(lab))?;
            retention::print_simulated_cost()
        }
        _ => report_figures(&bench),
    }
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

        if scenario.includes(Scenario::Publishers) {
            println!(
                "publishers: 1 client, then {} concurrent clients",
                concurrency::PUBLISHERS
            );
            figures.extend(self.with_lab(&MEMBERS[..1], |lab| {
                concurrency::measure_publishers(lab, self.corpus)
            })?);
        }

        if scenario.includes(Scenario::Subscribers) {
            println!("subscribers: {} on one node", concurrency::SUBSCRIBERS);
            figures.extend(self.with_lab(&MEMBERS[..1], |lab| {
                concurrency::measure_subscribers(lab, self.corpus)
            })?);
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

        if scenario.includes(Scenario::Callers) {
            println!("callers: repeated import, unread responses, idle subscribers");
            figures.extend(self.with_lab(&MEMBERS, |lab| callers::measure(lab, self.corpus))?);
        }

        if scenario.includes(Scenario::Console) {
            println!(
                "console: 2 nodes, 13 members, up to {} alerts, one browser",
                console::ALERTS
            );
            figures.extend(console::measure(self.corpus, self.options.dir.as_deref())?);
        }

        if scenario.includes(Scenario::Attachment) {
            println!("attachment: 2 nodes, 256 kbit/s, flash alerts behind a 16 MiB file");
            figures.extend(attachment::measure(self.options.dir.as_deref())?);
        }
        if scenario.includes(Scenario::Announcement) {
            println!("announcement: 2 nodes, 256 kbit/s, 13 readers");
            figures.extend(access::measure_announcement(self.options.dir.as_deref())?);
        }
        if scenario.includes(Scenario::Session) {
            println!("session: alternating requests with a session and a token");
            figures.extend(self.with_lab(&MEMBERS[..1], |lab| access::measure_session(lab))?);
        }

        if scenario.includes(Scenario::Outputs) {
            println!(
                "outputs: TAXII, webhooks and 100 sinks with {} alerts",
                self.options.alerts
            );
            figures.extend(outputs::measure(
                self.corpus,
                self.options.alerts,
                self.options.dir.as_deref(),
            )?);
        }

        if scenario.includes(Scenario::Lists) {
            println!("lists: {} TLP:AMBER and TLP:RED alerts", lists::ALERTS);
            let Options { baseline, dir, .. } = self.options;
            figures.extend(lists::measure(
                self.corpus,
                baseline.as_deref(),
                dir.as_deref(),
            )?);
        }

        if scenario.includes(Scenario::Search) || scenario == Scenario::SearchImport {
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

        if scenario.includes(Scenario::Throughput) || scenario.includes(Scenario::Restart) {
            println!(
                "throughput: {} alerts through the bulk endpoints of all nodes",
                self.options.alerts
            );
            figures.extend(self.with_lab(&MEMBERS, |lab| self.load_and_restart(lab))?);
        }

        Ok(figures)
    }

    fn load_and_restart(&self, lab: &mut Lab) -> anyhow::Result<Vec<(Figure, f64)>> {
        // The restart benchmark needs a loaded store, so the import runs even if its figures were not requested.
        let mut figures = throughput::measure(lab, self.corpus, self.options.alerts)?;
        if !self.options.scenario.includes(Scenario::Throughput) {
            figures.clear();
        }
        if self.options.scenario.includes(Scenario::Restart) {
            println!("restart: a node with {} alerts", self.options.alerts);
            figures.extend(restart::measure(lab, self.options.alerts)?);
        }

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
