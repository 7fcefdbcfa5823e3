//! The `links` benchmark: Vatra beside NATS JetStream, with two sites each, across an emulated wide-area link.
//!
//! A trial measures one system in one case. It runs in a second process of this binary, in its own namespaces. The cases
//! run concurrently, because they spend their time waiting for the link.

mod nats;
pub(super) mod uplink;
mod vatra;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::Context;
use comfy_table::{Table, presets};
use serde_json::Value;
use vatra_sim::scenario::network::Network;

use super::latency::quantile;
use crate::corpus::Corpus;
use crate::lab::Wan;
use crate::lab::hosts::Host;
use crate::lab::system::{command, execute, in_new_namespaces, poll_until};
use crate::lab::wan::ROUTING_TABLE;

/// Environment variable that names the trial of a second process, as `CASE,SYSTEM`.
const TRIAL_ENV_VAR: &str = "VATRA_BENCH_TRIAL";
const TRIAL_SECONDS_MAX: u64 = 600;
/// Delay between the starts of concurrent trials, so that they do not compete for the CPU while they start.
const STAGGER: Duration = Duration::from_secs(3);
/// Time after which an alert counts as lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(180);

/// The addresses of the publishing site and of the subscribing site.
const ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(192, 0, 2, 2), Ipv4Addr::new(198, 51, 100, 2)];
const DIRECTIONS: [(usize, usize); 2] = [(0, 1), (1, 0)];

/// A link, with a queue of one second.
struct Link {
    name: &'static str,
    /// The settings of each direction, as in a scenario file.
    settings: &'static str,
    loss: &'static str,
}

const BORDER: Link = Link {
    name: "Border",
    settings: "delay = '20ms'\nrate = '20mbit'\nqueue = '2500kB'",
    loss: "0%",
};
const JAMMED: Link = Link {
    name: "Jammed",
    settings: "delay = '40ms'\nrate = '2mbit'\nqueue = '250kB'",
    loss: "10%",
};
const SATELLITE: Link = Link {
    name: "Satellite",
    settings: "delay = '300ms'\nrate = '256kbit'\nqueue = '32kB'",
    loss: "1%",
};

/// The name and value of each measurement of a trial.
type Figures = Vec<(String, f64)>;
type Workload = fn(&mut Trial) -> anyhow::Result<Figures>;

const CASES: [(Link, Workload); 7] = [
    (SATELLITE, Trial::backlog),
    (BORDER, Trial::heal),
    (JAMMED, Trial::heal),
    (SATELLITE, Trial::heal),
    (JAMMED, Trial::steady),
    (BORDER, Trial::steady),
    (JAMMED, Trial::backlog),
];

/// A system with one site that publishes and one that subscribes.
trait System {
    /// Publishes an urgent alert, and waits for the acknowledgement.
    fn publish(&mut self, alert: &Value) -> anyhow::Result<()>;

    /// Publishes routine alerts in bulk, and waits for the acknowledgements.
    fn import(&mut self, alerts: &[Value]) -> anyhow::Result<()>;

    /// Returns the title and arrival time of each alert that the subscriber has received since the last call.
    fn take_arrivals(&mut self) -> Vec<(String, Instant)>;
}

/// Runs every case `runs` times for each system, and prints the results.
pub(super) fn run(runs: u32) -> anyhow::Result<()> {
    if let Ok(trial) = env::var(TRIAL_ENV_VAR) {
        let (case, system) = trial.split_once(',').context("malformed trial")?;
        let (link, workload) = CASES.get(case.parse::<usize>()?).context("unknown case")?;
        let figures = workload(&mut Trial::start(link, system)?)?;
        println!("{}", serde_json::to_string(&figures)?);
        return Ok(());
    }

    let results = thread::scope(|scope| {
        let mut cases = Vec::new();
        for case in 0..CASES.len() {
            cases.push(scope.spawn(move || run_case(case, runs)));
            thread::sleep(STAGGER);
        }
        Vec::from_iter(cases.into_iter().map(thread::ScopedJoinHandle::join))
    });

    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header([
        "Link",
        "Measurement",
        "NATS",
        "Vatra",
        "Ratio",
        "Runs of NATS",
        "Runs of Vatra",
    ]);
    for ((link, _), result) in CASES.iter().zip(results) {
        let samples = result.ok().context("a trial panicked")??;
        for (name, [nats, vatra]) in samples {
            let theirs = quantile(&nats, 0.5);
            let ours = quantile(&vatra, 0.5);
            table.add_row([
                link.name.to_owned(),
                name,
                format!("{theirs:.3}"),
                format!("{ours:.3}"),
                format!("{:.2}", ours / theirs),
                format!("{nats:.3?}"),
                format!("{vatra:.3?}"),
            ]);
        }
    }

    println!("Medians of {runs} runs\n{table}");
    Ok(())
}

/// Runs the trials of one case alternately. Returns the sorted samples of NATS and of Vatra for each measurement.
fn run_case(case: usize, runs: u32) -> anyhow::Result<BTreeMap<String, [Vec<f64>; 2]>> {
    let mut samples: BTreeMap<String, [Vec<f64>; 2]> = BTreeMap::new();
    for run in 1..=runs {
        for (index, system) in ["NATS", "Vatra"].into_iter().enumerate() {
            eprintln!(
                "case {} of {}, run {run} of {runs}: {system}",
                case + 1,
                CASES.len()
            );
            let output = in_new_namespaces(TRIAL_SECONDS_MAX)
                .arg(env::current_exe()?)
                .args(env::args_os().skip(1))
                .env(TRIAL_ENV_VAR, format!("{case},{system}"))
                .output()?;
            let figures: Figures = serde_json::from_slice(&output.stdout).with_context(|| {
                format!(
                    "{system} failed: {}",
                    String::from_utf8_lossy(&output.stderr)
                )
            })?;

            for (name, value) in figures {
                let values = &mut samples.entry(name).or_default()[index];
                values.push(value);
                values.sort_by(f64::total_cmp);
            }
        }
    }

    Ok(samples)
}

/// A running system whose sites are linked.
struct Trial {
    system: Box<dyn System>,
    wan: Wan,
    corpus: Corpus,
    arrivals: BTreeMap<u64, Instant>,
    _hosts: [Host; 2],
}

impl Trial {
    fn start(link: &Link, system: &str) -> anyhow::Result<Trial> {
        let mut wan = Wan::router(ADDRESSES.to_vec(), &DIRECTIONS, rand::random())?;
        let hosts = [attach("ua", ADDRESSES[0])?, attach("lt", ADDRESSES[1])?];
        set_conditions(&mut wan, link.settings)?;

        let system: Box<dyn System> = match system {
            "NATS" => Box::new(nats::Nats::start(&hosts)?),
            _ => Box::new(vatra::Vatra::start(&hosts)?),
        };
        let mut trial = Trial {
            system,
            wan,
            corpus: Corpus::load()?,
            arrivals: BTreeMap::new(),
            _hosts: hosts,
        };

        // Loss begins once both kinds of alert flow, because the time to start is not what is measured.
        trial.publish(0)?;
        trial.import(1..2)?;
        trial.wait_for(0..2)?;
        let lossy = format!("{}\nloss = '{}'", link.settings, link.loss);
        set_conditions(&mut trial.wan, &lossy)?;
        thread::sleep(Duration::from_secs(3));

        Ok(trial)
    }

    /// Publishes 100 urgent alerts at irregular intervals.
    fn steady(&mut self) -> anyhow::Result<Figures> {
        let bytes_before = link_bytes()?;
        let delays = self.urgent_delays(10..110, 200..600)?;
        let bytes = link_bytes()? - bytes_before;

        Ok(vec![
            ("delivery, p50 (s)".into(), quantile(&delays, 0.5)),
            ("delivery, p95 (s)".into(), quantile(&delays, 0.95)),
            ("bytes per alert".into(), bytes / 100.0),
        ])
    }

    /// Publishes 500 routine alerts and then an urgent one, in a partition of about 50 seconds.
    fn heal(&mut self) -> anyhow::Result<Figures> {
        self.wan.cut_all(true);
        self.import(10..510)?;
        self.publish(5)?;

        // A fixed duration would always end at the same phase of a reconnection timer.
        thread::sleep(Duration::from_millis(rand::random_range(45_000..55_000)));
        self.wan.cut_all(false);
        let healed = Instant::now();

        let urgent = self.wait_for(5..6)? - healed;
        let routine = self.wait_for(10..510)? - healed;
        Ok(vec![
            ("after a partition (s)".into(), urgent.as_secs_f64()),
            (
                "all 500 after a partition (s)".into(),
                routine.as_secs_f64(),
            ),
        ])
    }

    /// Publishes 1,500 routine alerts, and then an urgent one about every second.
    fn backlog(&mut self) -> anyhow::Result<Figures> {
        let began = Instant::now();
        self.import(100..1_600)?;
        let delays = self.urgent_delays(10..15, 900..1_100)?;
        let routine = self.wait_for(100..1_600)? - began;

        Ok(vec![
            ("behind 1,500 (s)".into(), quantile(&delays, 0.5)),
            ("all 1,500 (s)".into(), routine.as_secs_f64()),
        ])
    }

    /// Publishes urgent alerts, each after a random pause. Returns their delivery times in seconds, sorted.
    fn urgent_delays(
        &mut self,
        numbers: Range<u64>,
        pause_ms: Range<u64>,
    ) -> anyhow::Result<Vec<f64>> {
        let mut sent = Vec::new();
        for number in numbers.clone() {
            thread::sleep(Duration::from_millis(rand::random_range(pause_ms.clone())));
            sent.push((number, Instant::now()));
            self.publish(number)?;
        }
        self.wait_for(numbers)?;

        let delay = |(number, at): (u64, Instant)| (self.arrivals[&number] - at).as_secs_f64();
        let mut delays = Vec::from_iter(sent.into_iter().map(delay));
        delays.sort_by(f64::total_cmp);
        Ok(delays)
    }

    fn publish(&mut self, number: u64) -> anyhow::Result<()> {
        let alert = self.alert(number, "extreme");
        self.system.publish(&alert)
    }

    fn import(&mut self, numbers: Range<u64>) -> anyhow::Result<()> {
        let alerts = Vec::from_iter(numbers.map(|number| self.alert(number, "minor")));
        self.system.import(&alerts)
    }

    /// Returns an alert whose title is its number.
    fn alert(&self, number: u64, severity: &str) -> Value {
        let mut alert = self.corpus.alert(number);
        alert["title"] = number.to_string().into();
        alert["severity"] = severity.into();
        alert
    }

    /// Waits until the subscriber has these alerts, and returns the time at which the last one arrived.
    fn wait_for(&mut self, numbers: Range<u64>) -> anyhow::Result<Instant> {
        let mut last = None;
        poll_until(DELIVERY_TIMEOUT, || {
            for (title, at) in self.system.take_arrivals() {
                if let Ok(number) = title.parse() {
                    self.arrivals.entry(number).or_insert(at);
                }
            }

            let times = numbers
                .clone()
                .map(|number| self.arrivals.get(&number).copied());
            last = Option::<Vec<_>>::from_iter(times).and_then(|times| times.into_iter().max());
            last.is_some()
        });

        last.with_context(|| format!("some of the alerts {numbers:?} did not arrive"))
    }
}

/// Creates a host whose packets pass through the emulator in this process's namespace.
fn attach(name: &str, address: Ipv4Addr) -> anyhow::Result<Host> {
    let host = Host::new(name)?;
    let gateway = Ipv4Addr::from_bits(address.to_bits() - 1);
    let router = std::process::id();
    host.sh(&format!(
        "ip link add eth0 type veth peer name {name} netns {router}
         ip address add {address}/24 dev eth0
         ip link set eth0 gso_max_segs 1 up
         ip route add default via {gateway}"
    ))?;

    execute(command("sh -ec").arg(format!(
        "ip link set lo up
         ip address add {gateway}/24 dev {name}
         ip link set {name} up
         echo 0 > /proc/sys/net/ipv4/conf/{name}/rp_filter
         ip rule add iif {name} table {ROUTING_TABLE}"
    )))?;
    Ok(host)
}

fn set_conditions(wan: &mut Wan, settings: &str) -> anyhow::Result<()> {
    for direction in DIRECTIONS {
        wan.set_conditions(direction, toml::from_str(settings)?);
    }
    Ok(())
}

/// Returns the bytes that both sites have sent, including IP headers and packets that were then lost.
fn link_bytes() -> anyhow::Result<f64> {
    /// The column of transmitted bytes; see proc_net(5).
    const TRANSMITTED: usize = 8;

    let devices = fs::read_to_string("/proc/net/dev")?;
    let (_, counters) = devices.split_once("wan:").context("no emulator device")?;
    let bytes = counters.split_whitespace().nth(TRANSMITTED);
    Ok(bytes.context("too few counters")?.parse()?)
}
