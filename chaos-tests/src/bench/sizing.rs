//! The steps of the `search` benchmark that yield the figures of `docs/operations/sizing.md`.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::ensure;
use serde_json::json;

use super::Figure;
use super::history::History;
use super::latency::milliseconds;
use super::search::{BUILD_SECONDS_MAX, Imported, MANIFEST, download, peak_mb, wait_indexed};
use crate::lab::{Lab, usage};

const LONE_ALERTS: u64 = 5;
/// Time after each lone alert. It includes the checkpoint of the store and the commit of the search index.
const LONE_PAUSE: Duration = Duration::from_secs(7);
/// A node is idle if it uses less than [`IDLE_CPU_MAX`] in this time.
const IDLE_WINDOW: Duration = Duration::from_secs(3);
const IDLE_CPU_MAX: Duration = Duration::from_millis(60);
/// Interval at which the memory and disk space of a command are sampled.
const SAMPLING_INTERVAL: Duration = Duration::from_millis(100);

/// Measures the disk space of the node directory, which includes the search index.
pub(super) fn measure_disk(lab: &Lab, imported: &Imported) -> anyhow::Result<Vec<(Figure, f64)>> {
    wait_idle(lab)?;

    let bytes = usage::disk_bytes(lab.node(0).dir())? as f64;
    let indicators = imported.values.len() as f64;
    Ok(vec![
        (Figure::Indicators, indicators),
        (Figure::DiskPerAlert, bytes / 1e3 / imported.alerts as f64),
        (Figure::DiskPerIndicator, bytes / indicators),
    ])
}

/// Restarts the node, and measures its cost until it has rebuilt everything that it keeps in memory.
pub(super) fn measure_restart(
    lab: &mut Lab,
    imported: &Imported,
) -> anyhow::Result<Vec<(Figure, f64)>> {
    lab.node_mut(0).stop()?;
    lab.start(0)?;
    wait_indexed(lab)?;

    let cpu_before = cpu(lab)?;
    let (blocklist, blocklist_time) = download(lab, "/feeds/indicators/domain.txt")?;
    let blocklist_cpu = cpu(lab)? - cpu_before;
    imported.check_blocklist(&blocklist)?;

    let (manifest, manifest_time) = download(lab, MANIFEST)?;
    imported.check_manifest(&manifest)?;

    download(lab, "/api/v1/attention")?;
    download(lab, "/api/ops/collections/alerts/objects/?limit=100")?;

    let usage = lab.node(0).usage()?;
    let bytes = usage.anonymous_bytes as f64;
    let indicators = imported.values.len() as f64;
    Ok(vec![
        (Figure::MemoryPerAlert, bytes / 1e3 / imported.alerts as f64),
        (Figure::MemoryPerIndicator, bytes / indicators),
        (Figure::WarmUpMemory, peak_mb(lab)?),
        (Figure::WarmUpCpu, usage.cpu.as_secs_f64()),
        (Figure::BlocklistCpu, blocklist_cpu.as_secs_f64()),
        (Figure::BlocklistBuild, blocklist_time.as_secs_f64()),
        (Figure::ManifestBuild, manifest_time.as_secs_f64()),
    ])
}

/// Measures the CPU time of an alert that shares no checkpoint and no commit with another, as is usual at a desk.
pub(super) fn measure_lone_alert(
    lab: &Lab,
    history: &History,
    imported: &Imported,
) -> anyhow::Result<(Figure, f64)> {
    wait_idle(lab)?;

    let cpu_before = cpu(lab)?;
    for number in imported.alerts..imported.alerts + LONE_ALERTS {
        let mut alert = history.alert(number);
        alert["severity"] = json!("minor");
        alert["class"] = json!("routine");
        lab.client(0).publish(&alert)?;
        std::thread::sleep(LONE_PAUSE);
    }

    let total_ms = milliseconds(cpu(lab)? - cpu_before);
    Ok((Figure::LoneAlertCpu, total_ms / LONE_ALERTS as f64))
}

/// Measures a verified backup of the running node. Then stops the node, and measures a rebuild.
pub(super) fn measure_maintenance(lab: &mut Lab) -> anyhow::Result<Vec<(Figure, f64)>> {
    let file = lab.dir().join("backup.age").display().to_string();
    let backup = run_sampled(lab, &["node", "backup", "--verify", "--to", &file])?;

    lab.node_mut(0).stop()?;
    let rebuild = run_sampled(lab, &["node", "rebuild"])?;

    Ok(vec![
        (Figure::BackupMemory, backup.memory_bytes as f64 / 1e6),
        (Figure::BackupDisk, backup.extra_disk_bytes as f64 / 1e6),
        (Figure::RebuildMemory, rebuild.memory_bytes as f64 / 1e6),
        (Figure::RebuildDisk, rebuild.extra_disk_bytes as f64 / 1e6),
    ])
}

/// The peak resource usage of a command.
#[derive(Default)]
struct Peaks {
    memory_bytes: u64,
    /// Growth of the node directory.
    extra_disk_bytes: u64,
}

/// Runs `vatra` with `arguments` on the node's directory, and returns the peaks of its usage.
fn run_sampled(lab: &Lab, arguments: &[&str]) -> anyhow::Result<Peaks> {
    let dir = lab.node(0).dir();
    let disk_before = usage::disk_bytes(dir)?;
    let mut command = Command::new(lab.binary());
    command.args(arguments).arg("--dir").arg(dir);
    let mut child = command.stdout(Stdio::null()).spawn()?;

    let mut peaks = Peaks::default();
    loop {
        // A sample fails if the process exits, or deletes a directory, at that moment.
        if let (Ok(usage), Ok(disk)) = (usage::of_process(child.id()), usage::disk_bytes(dir)) {
            peaks.memory_bytes = peaks.memory_bytes.max(usage.rss_peak_bytes);
            peaks.extra_disk_bytes = peaks.extra_disk_bytes.max(disk.saturating_sub(disk_before));
        }

        if let Some(status) = child.try_wait()? {
            ensure!(status.success(), "vatra {}: {status}", arguments.join(" "));
            return Ok(peaks);
        }
        std::thread::sleep(SAMPLING_INTERVAL);
    }
}

/// Waits until background work, such as merging the segments of the search index, has ended.
fn wait_idle(lab: &Lab) -> anyhow::Result<()> {
    lab.wait_until(BUILD_SECONDS_MAX, "an idle node", || {
        let before = cpu(lab)?;
        std::thread::sleep(IDLE_WINDOW);
        Ok(cpu(lab)? - before < IDLE_CPU_MAX)
    })?;
    Ok(())
}

fn cpu(lab: &Lab) -> anyhow::Result<Duration> {
    Ok(lab.node(0).usage()?.cpu)
}
