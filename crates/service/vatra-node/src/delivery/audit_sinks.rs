//! Forwarding of this node's audit log to the site's audit sinks, at least once and in order.
//!
//! The site stores the settings, but every node forwards its own log and keeps its own cursor, so forwarding needs no
//! leader. Forwarding is not itself audited, because each forwarded line would cause another.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use vatra_config::layout::AUDIT_CURSORS_DIR;
use vatra_protocol::Sha256;
use vatra_protocol::pacing::Backoff;
use vatra_runtime::audit::Cursor;
use vatra_sinks::{AuditSink, Report};

use super::Connectors;
use super::selected_sink::SelectedSink;

/// Interval at which the log is checked for new lines. CLI commands also append to it, so the node cannot signal them.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of lines between two saves of the cursor. They are sent again after a crash.
const BATCH_LINES: usize = 256;
/// Delay between attempts, by the number of consecutive failures.
const BACKOFF: Backoff = Backoff {
    min_ms: POLL_INTERVAL.as_millis() as u64,
    max_ms: 30_000,
};

pub(super) struct AuditSinkTask {
    sink: SelectedSink,
    /// The node directory.
    dir: PathBuf,
}

impl AuditSinkTask {
    pub(super) fn new(sink: SelectedSink) -> AuditSinkTask {
        let dir = sink.context.config().dir.clone();
        AuditSinkTask { sink, dir }
    }

    /// Forwards this node's audit log. Dropping the future stops the sink.
    pub(super) async fn run(self) {
        let Some(found) = self.sink.begin().await else {
            return;
        };

        // This identifies the receiver and the last replay. If either changes, the saved cursor no longer applies. It is a
        // hash, because the path of a webhook URL is often secret.
        let config = &self.sink.config;
        let reader = serde_json::json!([config.url, config.subject, found.place.at]);
        let reader = hex::encode(Sha256::digest(reader.to_string()));

        let path = cursor_path(&self.dir, &self.sink.name);
        let load = {
            let reader = reader.clone();
            move || Cursor::load(&path, &reader)
        };
        let mut cursor = spawn_blocking(load).await.unwrap_or_default();

        let mut sink = None;
        let mut report = Report::default();
        let mut failures = 0;
        loop {
            let before = cursor.clone();
            let result = self.forward_batch(&mut sink, &reader, &mut cursor).await;
            if result.is_ok() || cursor != before {
                report.failing = None;
                failures = 0;
            }

            if let Err(error) = &result {
                let reason = format!("{error:#}");
                if report.record_failure(&reason) {
                    tracing::warn!("failed to forward audit log");
                }
                failures += 1;
            }

            let name = &self.sink.name;
            let audit = self.sink.context.audit();
            match report.failing.clone() {
                Some(failure) => audit.sink_failures().insert(name.clone(), failure),
                None => audit.sink_failures().remove(name),
            };

            if !matches!(result, Ok(BATCH_LINES)) {
                sleep(BACKOFF.delay(failures)).await;
            }
        }
    }

    /// Sends the next lines after `cursor`, advances it past those that were accepted, and saves it. Returns the
    /// number of lines sent. `sink` caches the connection between calls.
    async fn forward_batch(
        &self,
        sink: &mut Option<AuditSink>,
        reader: &str,
        cursor: &mut Cursor,
    ) -> anyhow::Result<usize> {
        let sink = match sink {
            Some(sink) => sink,
            None => sink.insert(AuditSink::new(&self.sink.config, &self.sink.context.name)?),
        };

        let dir = self.dir.clone();
        let from = cursor.clone();
        let batch = spawn_blocking(move || from.read_after(&dir, BATCH_LINES)).await?;
        let batch = batch.context("failed to read the audit log")?;
        let lines = Vec::from_iter(batch.iter().map(|(line, _)| serde_json::json!(line)));
        let mut sent = 0;
        let mut failure = None;
        while sent < lines.len() && failure.is_none() {
            match sink.send(self.sink.origin(), &lines[sent..]).await {
                Ok(count) => sent += count,
                Err(reason) => failure = Some(anyhow!(reason)),
            }
        }

        if let Some((_, last)) = batch[..sent].last() {
            cursor.clone_from(last);
            let last = last.clone();
            let path = cursor_path(&self.dir, &self.sink.name);
            let reader = reader.to_owned();
            spawn_blocking(move || last.save(&path, &reader))
                .await?
                .context("failed to save the cursor")?;
            tracing::debug!(lines = sent, "saved progress");
        }

        failure.map_or(Ok(sent), Err)
    }
}

/// Clears the failure of the audit sink `name`, which has stopped, and deletes its cursor if the sink was removed.
pub(super) fn clean_up(connectors: &Connectors, name: &str) {
    let context = &connectors.context;
    context.audit().sink_failures().remove(name);
    if connectors.find(name).is_err() {
        // A file that is left behind is never used again.
        let path = cursor_path(&context.config().dir, name);
        spawn_blocking(move || drop(std::fs::remove_file(path)));
    }
}

/// Returns the cursor file of a sink. The name comes from another node, so it is encoded instead of used as a path.
fn cursor_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(AUDIT_CURSORS_DIR)
        .join(format!("{}.json", hex::encode(name)))
}
