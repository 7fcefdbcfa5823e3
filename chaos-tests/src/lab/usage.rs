//! Resource usage of a process (from `/proc`) and disk usage of a directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;

/// The field of `/proc/PID/stat` with the user time of the process. The system time follows.
const OWN_TIME_FIELD: usize = 14;
/// The same for the children that it has waited for.
const CHILDREN_TIME_FIELD: usize = 16;

/// CPU time and memory usage of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// User and system CPU time of all threads since the process started.
    pub cpu: Duration,
    /// Peak resident memory.
    pub rss_peak_bytes: u64,
    /// Current resident memory.
    pub rss_bytes: u64,
    /// The part of the resident memory that is not backed by files.
    pub anonymous_bytes: u64,
}

/// Reads the usage of process `pid` from `/proc`.
pub fn of_process(pid: u32) -> anyhow::Result<Usage> {
    let read = |name: &str| {
        let path = format!("/proc/{pid}/{name}");
        fs::read_to_string(&path).with_context(|| path.clone())
    };

    let ticks =
        cpu_ticks(&read("stat")?, OWN_TIME_FIELD).context("failed to parse /proc/PID/stat")?;
    let status = read("status")?;
    Ok(Usage {
        cpu: duration_of(ticks),
        rss_peak_bytes: named_number(&status, "VmHWM:")
            .context("VmHWM is missing from /proc/PID/status")?
            * 1024,
        rss_bytes: named_number(&status, "VmRSS:")
            .context("VmRSS is missing from /proc/PID/status")?
            * 1024,
        anonymous_bytes: named_number(&status, "RssAnon:")
            .context("RssAnon is missing from /proc/PID/status")?
            * 1024,
    })
}

/// Returns the CPU time of the child processes of this process that have ended.
pub fn cpu_of_children() -> anyhow::Result<Duration> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let ticks = cpu_ticks(&stat, CHILDREN_TIME_FIELD).context("failed to parse /proc/self/stat")?;
    Ok(duration_of(ticks))
}

/// Returns the bytes that process `pid` has sent to the storage layer since it started.
pub fn written_bytes(pid: u32) -> anyhow::Result<u64> {
    let path = format!("/proc/{pid}/io");
    let counters = fs::read_to_string(&path).with_context(|| path.clone())?;
    named_number(&counters, "write_bytes:").context("write_bytes is missing from /proc/PID/io")
}

fn duration_of(ticks: u64) -> Duration {
    let ticks_per_second = rustix::param::clock_ticks_per_second();
    Duration::from_millis(ticks * 1_000 / ticks_per_second.max(1))
}

/// Returns the sum of the user time in `field` and the system time after it, in clock ticks.
fn cpu_ticks(stat: &str, field: usize) -> Option<u64> {
    // The second field is the command name in parentheses, which may contain spaces.
    let after_name = stat.rsplit_once(") ")?.1;
    let mut fields = after_name.split_ascii_whitespace().skip(field - 3);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

fn named_number(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find(|line| line.starts_with(name))?;
    line.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// Returns the disk usage of all files under `dir` in bytes, counting allocated blocks rather than file lengths.
pub fn disk_bytes(dir: &Path) -> anyhow::Result<u64> {
    let mut bytes = 0;
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for item in fs::read_dir(&dir).with_context(|| dir.display().to_string())? {
            let item = item?;
            // The file may have been deleted during the scan.
            let Ok(metadata) = item.metadata() else {
                continue;
            };
            if metadata.is_dir() {
                pending.push(item.path());
            } else {
                bytes += metadata.blocks() * 512;
            }
        }
    }

    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 1 2 3 4 150 50 10 20 20 0 9";
        assert_eq!(cpu_ticks(stat, OWN_TIME_FIELD), Some(200));
        assert_eq!(cpu_ticks(stat, CHILDREN_TIME_FIELD), Some(30));
        let status = "Name:\tvatra\nVmHWM:\t   2048 kB\nVmRSS:\t   1024 kB\n";
        assert_eq!(named_number(status, "VmHWM:"), Some(2048));
        assert_eq!(named_number(status, "VmSwap:"), None);
    }

    #[test]
    fn own_process_has_resident_memory() {
        let usage = of_process(std::process::id()).unwrap();
        assert!(usage.rss_peak_bytes >= usage.rss_bytes && usage.rss_bytes > 100_000);
    }
}
