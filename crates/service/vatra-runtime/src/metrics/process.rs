//! The standard Prometheus `process_*` metrics.

use std::fs;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// Collector that reads `/proc/self` on each scrape. It reports nothing if procfs is unavailable.
#[derive(Debug)]
pub(super) struct ProcessCollector {
    /// Start time of the node in seconds since the Unix epoch.
    start_seconds: f64,
}

impl ProcessCollector {
    pub(super) fn new() -> ProcessCollector {
        ProcessCollector {
            start_seconds: std::time::UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .as_secs_f64(),
        }
    }
}

/// Process statistics from Linux procfs.
struct ProcessStats {
    cpu_seconds: f64,
    resident_bytes: u64,
    virtual_bytes: u64,
    open_files: u64,
    open_files_max: u64,
    threads: u64,
}

impl ProcessStats {
    fn read() -> Option<ProcessStats> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        // Field 2 is the command name in parentheses, which may itself contain spaces and parentheses (proc(5)).
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();

        // Use the field numbers of proc(5), which start at 1 and include the two fields skipped above.
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        #[expect(
            clippy::cast_precision_loss,
            reason = "rounding is acceptable for a number of seconds"
        )]
        let seconds = |ticks: u64| ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
        Some(ProcessStats {
            cpu_seconds: seconds(field(14)? + field(15)?),
            resident_bytes: field(24)? * rustix::param::page_size() as u64,
            virtual_bytes: field(23)?,
            open_files: fs::read_dir("/proc/self/fd").ok()?.count() as u64,
            open_files_max: rustix::process::getrlimit(rustix::process::Resource::Nofile)
                .current
                .unwrap_or(u64::MAX),
            threads: field(20)?,
        })
    }
}

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let Some(stats) = ProcessStats::read() else {
            return Ok(());
        };

        let cpu = ConstCounter::new(stats.cpu_seconds);
        let about = encoder.encode_descriptor(
            "process_cpu_seconds",
            "Total user and system CPU time in seconds",
            None,
            prometheus_client::metrics::MetricType::Counter,
        )?;
        cpu.encode(about)?;

        let integer = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        for (name, help, value) in [
            (
                "process_resident_memory_bytes",
                "Resident memory size in bytes",
                integer(stats.resident_bytes),
            ),
            (
                "process_virtual_memory_bytes",
                "Virtual memory size in bytes",
                integer(stats.virtual_bytes),
            ),
            (
                "process_open_fds",
                "Number of open file descriptors",
                integer(stats.open_files),
            ),
            (
                "process_max_fds",
                "Maximum number of open file descriptors",
                integer(stats.open_files_max),
            ),
            (
                "process_threads",
                "Number of threads",
                integer(stats.threads),
            ),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }

        let start = ConstGauge::new(self.start_seconds);
        let help = "Start time of the process in seconds since the Unix epoch";
        start.encode(encoder.encode_descriptor(
            "process_start_time_seconds",
            help,
            None,
            start.metric_type(),
        )?)
    }
}
