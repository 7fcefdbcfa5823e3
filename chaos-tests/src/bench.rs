//! End-to-end benchmarks against real node processes.
//!
//! Each scenario has its own module and runs in a fresh [`Lab`]. The `figure` module defines the measurements.
//! `mesh-scale` uses the simulator instead. It prints its own results, as do `links` and `uplink`.
//!
//! A comparison alternates between a baseline, which is another build or NATS, and this build, so that a change in the
//! load of the host affects both.

mod features;
mod figure;
mod heal;
mod history;
mod host;
mod latency;
mod links;
mod members;
mod mesh_scale;
mod nats;
mod nats_client;
mod old_list;
mod outages;
mod report;
mod restart;
mod search;
mod sizing;
mod subscribers;
mod throughput;
mod worked;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use clap::ValueEnum;

pub use self::figure::{Figure, Sealing};
use self::nats::SyncInterval;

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
    /// One node with five years of feeds: import, disk, memory, restart, search, feed polls, backup and rebuild.
    Search,
    /// TAXII pages of a list with 96,000 former values: CPU and memory.
    OldList,
    /// A site's report over a year of daily outages among 13 members, and the latency of urgent alerts beside it.
    Outages,
    /// Imports, feeds, the inbox and other features: CPU, relative to a smaller size or a cheaper interface.
    Features,
    /// All of the above.
    All,
    /// Traffic per delivery and idle traffic in simulated meshes of several sizes and topologies.
    MeshScale,
    /// Urgent alerts across lossy, slow and cut links, beside NATS. Needs `nats-server` and network namespaces.
    Links,
    /// Traffic of a site behind one satellite terminal, among 13 members. Needs network namespaces.
    Uplink,
}

/// Options of a benchmark invocation.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Benchmark to run.
    #[arg(long, value_enum, default_value_t = Scenario::All)]
    scenario: Scenario,
    /// Number of runs; the report shows the median. The last value counts.
    #[arg(long, default_value_t = 1, overrides_with = "runs", value_parser = clap::value_parser!(u32).range(1..=20))]
    runs: u32,
    /// Number of alerts for the throughput benchmark.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(100..=1_000_000))]
    alerts: u64,
    /// Number of alerts for the search benchmark. They have about 17 indicators each.
    // With more alerts, the names would exceed the default budget of the blocklists.
    #[arg(long, default_value_t = 60_000, value_parser = clap::value_parser!(u64).range(100..=120_000))]
    search_alerts: u64,
    /// Numbers of nodes for the mesh-scale benchmark.
    #[arg(
        long,
        value_name = "N,...",
        value_delimiter = ',',
        default_value = "3,12,36,60"
    )]
    mesh_sizes: Vec<usize>,
    /// Also write the results to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Directory for the nodes' stores (default: the system temporary directory). Its disk affects the results.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Compare with another `vatra` binary, in alternating runs.
    #[arg(long, value_name = "BINARY")]
    base: Option<PathBuf>,
    /// Compare latency and throughput with NATS JetStream on loopback, in alternating runs. The throughput of NATS is
    /// measured with and without fsync. Needs `nats-server`.
    #[arg(long, conflicts_with = "base")]
    nats: bool,
}

impl Options {
    /// Returns whether `scenario` is selected, and the baseline supports it.
    fn includes(&self, scenario: Scenario) -> bool {
        let is_selected = self.scenario == Scenario::All || self.scenario == scenario;
        let runs_on_nats = matches!(
            scenario,
            Scenario::All | Scenario::Latency | Scenario::Throughput
        );
        is_selected && (runs_on_nats || !self.nats)
    }

    /// Returns what this build is compared with, each without any samples.
    fn baselines(&self) -> Vec<(Baseline<'_>, Samples)> {
        let mut baselines = Vec::from_iter(self.base.as_deref().map(Baseline::Build));
        if self.nats {
            baselines.push(Baseline::Nats(SyncInterval::Always));
        }
        if self.nats && self.includes(Scenario::Throughput) {
            baselines.push(Baseline::Nats(SyncInterval::Default));
        }

        Vec::from_iter(baselines.into_iter().map(|it| (it, Samples::new())))
    }

    /// Returns the directory in which the stores are created.
    fn parent_dir(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(std::env::temp_dir)
    }
}

/// Samples of each figure, one per run.
type Samples = BTreeMap<Figure, Vec<f64>>;

/// What this build is compared with.
#[derive(Clone, Copy)]
enum Baseline<'a> {
    /// Another `vatra` binary.
    Build(&'a Path),
    Nats(SyncInterval),
}

impl Baseline<'_> {
    fn name(self) -> String {
        match self {
            Baseline::Build(_) => "base".to_owned(),
            Baseline::Nats(interval) => format!("NATS, {interval}"),
        }
    }
}

/// Runs the selected benchmarks, prints a table of results and optionally writes a JSON report.
pub fn run(options: &Options) -> anyhow::Result<()> {
    ensure!(
        options.includes(options.scenario),
        "--nats supports only the latency and throughput benchmarks"
    );
    if !matches!(
        options.scenario,
        Scenario::Links | Scenario::MeshScale | Scenario::Uplink
    ) {
        return report_figures(options);
    }

    ensure!(
        options.json.is_none() && options.base.is_none(),
        "this benchmark prints its own results, and supports neither --json nor --base"
    );
    if options.scenario == Scenario::Links {
        return links::run(options.runs);
    }

    ensure!(options.runs == 1, "this benchmark does not support --runs");
    if options.scenario == Scenario::Uplink {
        return links::uplink::run();
    }

    mesh_scale::print_table(&options.mesh_sizes);
    Ok(())
}

/// Measures the figures of the selected benchmarks in each run, and reports their medians.
fn report_figures(options: &Options) -> anyhow::Result<()> {
    let current = binary::find()?;
    for binary in options.base.iter().chain([&current]) {
        ensure!(binary.is_file(), "{}: no such file", binary.display());
        if !binary::is_release(binary) {
            println!(
                "warning: {} is not a release build; the results are not representative",
                binary.display()
            );
        }
    }

    let parent = options.parent_dir();
    ensure!(
        parent.is_dir(),
        "--dir {}: no such directory",
        parent.display()
    );

    let host = host::Host::inspect(&parent)?;
    println!("{host}");

    let bench = Bench {
        options,
        corpus: &Corpus::load()?,
        binary: &current,
    };
    let mut baselines = options.baselines();
    let mut values = Samples::new();
    for run in 1..=options.runs {
        for (baseline, samples) in &mut baselines {
            println!("run {run} of {}: {}", options.runs, baseline.name());
            record(samples, bench.run_baseline(*baseline)?);
        }

        println!("run {run} of {}: this build", options.runs);
        record(&mut values, bench.run_once()?);
    }

    if baselines.is_empty() {
        report::print(&values);
    }
    for (baseline, samples) in &baselines {
        report::print_comparison(&baseline.name(), samples, &values);
    }
    if let Some(path) = &options.json {
        report::write(path, options, &host, &baselines, &values)?;
        println!("results written to {}", path.display());
    }
    Ok(())
}

/// Adds the figures of one run to `samples`.
fn record(samples: &mut Samples, figures: Vec<(Figure, f64)>) {
    for (figure, value) in figures {
        samples.entry(figure).or_default().push(value);
    }
}

struct Bench<'a> {
    options: &'a Options,
    corpus: &'a Corpus,
    /// The `vatra` binary to measure.
    binary: &'a Path,
}

impl Bench<'_> {
    /// Runs the selected benchmarks once on `baseline`.
    fn run_baseline(&self, baseline: Baseline<'_>) -> anyhow::Result<Vec<(Figure, f64)>> {
        match baseline {
            Baseline::Build(binary) => Bench { binary, ..*self }.run_once(),
            Baseline::Nats(interval) => nats::measure(self, interval),
        }
    }

    fn run_once(&self) -> anyhow::Result<Vec<(Figure, f64)>> {
        let mut figures = Vec::new();
        if self.options.includes(Scenario::Latency) {
            println!(
                "latency: {} alerts at {} per second",
                latency::PACE.alerts,
                latency::PACE.per_second
            );
            figures.extend(self.with_lab(&MEMBERS, |lab| latency::measure(lab, self.corpus))?);
        }

        if self.options.includes(Scenario::Subscribers) {
            println!("subscribers: {} on one node", subscribers::SUBSCRIBERS);
            figures.extend(
                self.with_lab(&MEMBERS[..1], |lab| subscribers::measure(lab, self.corpus))?,
            );
        }

        if self.options.includes(Scenario::Members) {
            println!(
                "members: {} nodes, idle and at {} alerts per second",
                ALL_MEMBERS.len(),
                members::PACE.per_second
            );
            figures.extend(self.with_lab(&ALL_MEMBERS, |lab| members::measure(lab, self.corpus))?);
        }

        if self.options.includes(Scenario::Worked) {
            println!(
                "worked: {} alerts on which {} members work, and a thread of {} comments",
                worked::ALERTS,
                ALL_MEMBERS.len(),
                worked::THREAD_COMMENTS
            );
            figures.extend(worked::measure(self)?);
        }

        if self.options.includes(Scenario::Search) {
            println!(
                "search: {} alerts from five years of feeds",
                self.options.search_alerts
            );
            figures.extend(search::measure(self)?);
        }

        if self.options.includes(Scenario::OldList) {
            println!(
                "old-list: TAXII pages of a list with {} former values",
                old_list::FORMER_VALUES
            );
            figures.extend(self.with_lab(&MEMBERS[..1], old_list::measure)?);
        }

        if self.options.includes(Scenario::Outages) {
            println!("outages: a report over a year of daily outages among 13 members");
            figures.extend(outages::measure(self)?);
        }

        if self.options.includes(Scenario::Features) {
            println!("features: CPU time relative to a smaller size or a cheaper interface");
            figures.extend(features::measure(self)?);
        }

        if self.options.includes(Scenario::Heal) {
            println!(
                "heal: {} s partition, {} alerts on each side",
                heal::PARTITION_DURATION.as_secs(),
                heal::ALERTS_PER_SIDE
            );
            figures.extend(self.with_lab(&MEMBERS, |lab| heal::measure(lab, self.corpus))?);
        }

        if self.options.includes(Scenario::Throughput) {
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

    fn lab_config(&self, members: &[&str]) -> LabConfig {
        LabConfig {
            parent: self.options.dir.clone(),
            binary: Some(self.binary.to_owned()),
            ..LabConfig::of(members)
        }
    }

    /// Runs `measure` in a fresh lab, and prints node diagnostics if it fails.
    fn with_lab<T>(
        &self,
        members: &[&str],
        measure: impl FnOnce(&mut Lab) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut lab = Lab::running(&self.lab_config(members))?;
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
