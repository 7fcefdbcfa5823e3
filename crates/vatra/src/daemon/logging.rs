//! Structured logging to standard error.

mod writer;

use std::io::{self, Write};

use tracing::{Level, Metadata};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, fmt, reload};
use vatra_config::LogLevel;
use vatra_runtime::redaction::redact;

use self::writer::LogWriter;

/// Environment variable that sets the log filter, such as `info` or `vatra=debug`.
const LOG_ENV_VAR: &str = "VATRA_LOG";

/// Output format of the log.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Handle for changing the log level at runtime.
pub(crate) struct LogControl(Option<reload::Handle<Targets, Registry>>);

impl LogControl {
    /// Sets the log level. Fails if the filter was set through `VATRA_LOG`.
    pub(crate) fn set(&self, level: LogLevel) -> anyhow::Result<()> {
        match &self.0 {
            Some(control) => Ok(control.reload(filter(level))?),
            None => anyhow::bail!(
                "log.level has no effect while {LOG_ENV_VAR} is set in the node's environment"
            ),
        }
    }
}

/// Standard error. If it is connected to the systemd journal, each line starts with its priority (sd-daemon(3)).
struct Stderr {
    is_journal: bool,
    writer: LogWriter,
}

/// The writer for one log line.
struct Line<'a> {
    writer: &'a LogWriter,
    prefix: &'static str,
}

impl<'a> fmt::MakeWriter<'a> for Stderr {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line {
            writer: &self.writer,
            prefix: "",
        }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Line<'a> {
        let prefix = match *metadata.level() {
            _ if !self.is_journal => "",
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            _ => "<7>",
        };
        Line {
            writer: &self.writer,
            prefix,
        }
    }
}

impl Write for Line<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let prefix = std::mem::take(&mut self.prefix);
        let line = redact(&String::from_utf8_lossy(bytes));
        self.writer
            .write([prefix.as_bytes(), line.as_bytes()].concat());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether standard error is the stream that `JOURNAL_STREAM` names (systemd.exec(5)). A process can inherit
/// the variable while its output is redirected.
fn is_journal() -> bool {
    let stream =
        rustix::fs::fstat(io::stderr()).map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino));
    stream.is_ok_and(|stream| std::env::var("JOURNAL_STREAM") == Ok(stream))
}

/// Installs the global log subscriber. `VATRA_LOG` overrides the configured level.
pub(crate) fn start(format: LogFormat, level: LogLevel) -> anyhow::Result<LogControl> {
    let env_filter = match std::env::var(LOG_ENV_VAR) {
        Ok(text) => {
            let env_filter = text.parse::<Targets>();
            Some(env_filter.map_err(|error| {
                anyhow::anyhow!(
                    "invalid value {text:?} in environment variable {LOG_ENV_VAR}: {error}"
                )
            })?)
        }
        Err(_) => None,
    };

    let has_env_filter = env_filter.is_some();
    let env_filter = env_filter.map(without_receivers_reasons);
    let (filter, control) = reload::Layer::new(env_filter.unwrap_or_else(|| filter(level)));
    let lines = fmt::layer()
        .with_writer(Stderr {
            is_journal: is_journal(),
            writer: LogWriter::start(io::stderr())?,
        })
        // Reporting a failed write would panic if standard error is a file on a full disk.
        .log_internal_errors(false)
        .with_target(false)
        .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()));
    let lines = match format {
        LogFormat::Text => lines.boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    let started = tracing_subscriber::registry()
        .with(lines.with_filter(filter))
        .try_init();
    started.map_err(|error| anyhow::anyhow!("logging is already initialised: {error}"))?;
    Ok(LogControl((!has_env_filter).then_some(control)))
}

/// Returns the filter for `level`. The QUIC, Raft and search libraries are restricted further, because most of their output is
/// irrelevant to operators.
fn filter(level: LogLevel) -> Targets {
    let level = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };

    // openraft logs an error for every heartbeat to an unreachable node.
    let raft = if level > LevelFilter::INFO {
        LevelFilter::INFO
    } else {
        LevelFilter::OFF
    };

    // The indexer reports the failures of tantivy itself.
    let targets = Targets::new()
        .with_default(level)
        .with_target("openraft", raft)
        .with_target("tantivy", raft)
        .with_target("quinn", level.min(LevelFilter::WARN));
    without_receivers_reasons(targets)
}

/// Silences the NATS client, which logs the server's errors. Only readers who are cleared for a sink may see those.
fn without_receivers_reasons(targets: Targets) -> Targets {
    targets.with_target("async_nats", LevelFilter::OFF)
}
