//! The `latency` and `throughput` benchmarks on NATS JetStream, with the same alerts and schedule as on Vatra.
//!
//! Each site is a leaf node on loopback. It has its own stream, named after it, which the other sites source.

use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, fs};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::latency::{self, Arrival, LatencySamples, PACE, WARM_UP};
use super::nats_client::{Client, TIMEOUT};
use super::{Bench, Figure, MEMBERS, Scenario, throughput};
use crate::lab::ports::PortBlock;
use crate::lab::system::{command, poll_until};
use crate::lab::{POLL_INTERVAL, text, usage};

/// The `sync_interval` of the servers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SyncInterval {
    /// The only setting with which acknowledged messages survive a power failure, as they do in Vatra.
    Always,
    /// The default, with which NATS acknowledges without an fsync.
    Default,
}

impl SyncInterval {
    fn setting(self) -> &'static str {
        match self {
            SyncInterval::Always => "always",
            SyncInterval::Default => "2m",
        }
    }
}

impl fmt::Display for SyncInterval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effect = match self {
            SyncInterval::Always => "with fsync",
            SyncInterval::Default => "without fsync",
        };
        write!(f, "{effect} (sync_interval: {})", self.setting())
    }
}

/// Runs those of the selected benchmarks that NATS supports. Latency is compared only at equal durability.
pub(super) fn measure(
    bench: &Bench<'_>,
    interval: SyncInterval,
) -> anyhow::Result<Vec<(Figure, f64)>> {
    let mut figures = Vec::new();
    if bench.options.includes(Scenario::Latency) && interval == SyncInterval::Always {
        println!("latency: NATS {interval}");
        figures.extend(measure_latency(bench)?);
    }

    if bench.options.includes(Scenario::Throughput) {
        println!("throughput: NATS {interval}");
        figures.extend(measure_throughput(bench, interval)?);
    }

    Ok(figures)
}

fn measure_latency(bench: &Bench<'_>) -> anyhow::Result<Vec<(Figure, f64)>> {
    let sites = Sites::start(bench, SyncInterval::Always)?;
    let publishers = sites.connect_all()?;
    let subscribers = sites.connect_all()?;
    for (publisher, subscriber) in publishers.iter().zip(&subscribers) {
        for stream in MEMBERS {
            publisher.create_consumer(stream, subscriber)?;
        }
    }

    // NATS assigns no identifier, but the body of each alert is unique.
    let publish = |site: usize, alert: &Value| {
        publishers[site].request(MEMBERS[site], alert)?;
        Ok(text(alert, "body"))
    };
    latency::publish(MEMBERS.len(), bench.corpus, 0..WARM_UP, PACE, publish)?;
    receive(&subscribers, WARM_UP)?;

    let cpu = sites.cpu_microseconds()?;
    let numbers = WARM_UP..WARM_UP + PACE.alerts;
    let sent = latency::publish(MEMBERS.len(), bench.corpus, numbers, PACE, publish)?;
    let arrivals = receive(&subscribers, PACE.alerts)?;
    let cpu = sites.cpu_microseconds()? - cpu;

    Ok(LatencySamples::new(&sent, &arrivals, cpu)?.figures())
}

/// Waits for the next `count` alerts of each subscriber.
fn receive(subscribers: &[Client], count: u64) -> anyhow::Result<Vec<Arrival>> {
    let mut arrivals = Vec::new();
    for (node, subscriber) in subscribers.iter().enumerate() {
        for _ in 0..count {
            let message = subscriber.messages.recv_timeout(TIMEOUT);
            let (alert, at) = message.context("NATS did not deliver all alerts")?;
            let id = text(&alert, "body");
            arrivals.push(Arrival { id, node, at });
        }
    }

    Ok(arrivals)
}

fn measure_throughput(
    bench: &Bench<'_>,
    interval: SyncInterval,
) -> anyhow::Result<Vec<(Figure, f64)>> {
    let sites = Sites::start(bench, interval)?;
    let alerts = bench.options.alerts;
    let shares = throughput::shares(alerts, MEMBERS.len() as u64);

    let mut imports = Vec::new();
    for ((share, client), site) in shares.into_iter().zip(sites.connect_all()?).zip(MEMBERS) {
        let lines = String::from_utf8(bench.corpus.lines(share))?;
        imports.push(move || client.import(site, &lines));
    }
    let observers = sites.connect_all()?;

    let cpu = sites.cpu_microseconds()?;
    let begin = Instant::now();
    throughput::run_concurrently(imports)?;
    let acknowledged = begin.elapsed().as_secs_f64();

    let deadline = Instant::now() + Duration::from_secs(throughput::CONVERGE_SECONDS_MAX);
    for observer in &observers {
        while stored_count(observer)? < alerts {
            ensure!(Instant::now() < deadline, "NATS did not store all alerts");
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    let replicated = begin.elapsed().as_secs_f64();

    let cpu = sites.cpu_microseconds()? - cpu;
    let mut memory = 0;
    for server in &sites.servers {
        memory = memory.max(usage::of_process(server.id())?.rss_peak_bytes);
    }

    let per = alerts as f64;
    Ok(vec![
        (Figure::Rate, per / replicated),
        (Figure::AckRate, per / acknowledged),
        (Figure::Cpu, cpu / per),
        (Figure::Memory, memory as f64 / 1e6),
    ])
}

/// Returns the number of messages in all streams at the site of `client`.
fn stored_count(client: &Client) -> anyhow::Result<u64> {
    let mut count = 0;
    for stream in MEMBERS {
        let info = client.request(&format!("$JS.API.STREAM.INFO.{stream}"), &json!({}))?;
        let messages = info["state"]["messages"].as_u64();
        count += messages.context("NATS reports no message count")?;
    }
    Ok(count)
}

/// One `nats-server` for each of [`MEMBERS`]. Dropping this value kills the servers.
struct Sites {
    servers: Vec<Child>,
    ports: PortBlock,
    dir: TempDir,
}

impl Sites {
    /// Starts the servers with the first one as their hub, and creates the streams.
    fn start(bench: &Bench<'_>, interval: SyncInterval) -> anyhow::Result<Sites> {
        let sync_interval = interval.setting();
        let mut sites = Sites {
            servers: Vec::new(),
            ports: PortBlock::claim(MEMBERS.len())?,
            dir: tempfile::tempdir_in(bench.options.parent_dir())?,
        };

        let hub = sites.ports.mesh(0);
        for (index, site) in MEMBERS.into_iter().enumerate() {
            let address = sites.ports.api(index);
            let leaf = match index {
                0 => format!("listen: '{hub}'"),
                _ => format!("remotes: [{{ url: 'nats://{hub}' }}]"),
            };
            let config = format!(
                "server_name: {site}
                 listen: '{address}'
                 leafnodes {{ {leaf} }}
                 jetstream {{ domain: {site}, store_dir: {site}, sync_interval: '{sync_interval}' }}"
            );
            fs::write(sites.dir.path().join(format!("{site}.conf")), config)?;

            let server = command(&format!("nats-server -c {site}.conf"))
                .current_dir(&sites.dir)
                .stderr(Stdio::null())
                .spawn()
                .context("failed to start nats-server; is it installed?")?;
            sites.servers.push(server);
        }

        let clients = sites.connect_all()?;
        for (client, site) in clients.iter().zip(MEMBERS) {
            client.create_stream(site)?;
        }
        for (index, client) in clients.iter().enumerate() {
            for other in MEMBERS.into_iter().filter(|site| *site != MEMBERS[index]) {
                // A source that is created before its link exists waits for its retry timer.
                sites.wait_for_link(index, other)?;
                client.source_stream(other, other)?;
            }
        }

        Ok(sites)
    }

    /// Waits until a request at the site `index` reaches the site `other`.
    fn wait_for_link(&self, index: usize, other: &str) -> anyhow::Result<()> {
        let client = Client::connect(self.ports.api(index))?;
        let subject = format!("$JS.{other}.API.INFO");
        let is_linked = poll_until(TIMEOUT, || {
            client.send(&subject, &[""]).is_ok() && client.messages.try_recv().is_ok()
        });

        ensure!(is_linked, "the NATS servers did not link to {other}");
        Ok(())
    }

    /// Opens a new connection to each site.
    fn connect_all(&self) -> anyhow::Result<Vec<Client>> {
        (0..MEMBERS.len())
            .map(|index| Client::connect(self.ports.api(index)))
            .collect()
    }

    /// Returns the total CPU time of all servers since they started, in microseconds.
    fn cpu_microseconds(&self) -> anyhow::Result<f64> {
        let mut sum = 0.0;
        for server in &self.servers {
            sum += usage::of_process(server.id())?.cpu.as_secs_f64() * 1e6;
        }
        Ok(sum)
    }
}

impl Drop for Sites {
    fn drop(&mut self) {
        for server in &mut self.servers {
            // These fail only if the server has already exited.
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}
