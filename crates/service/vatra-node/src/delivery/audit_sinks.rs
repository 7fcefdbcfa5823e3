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
use vatra_sinks::{Report, Sink, SinkConfig};
use vatra_site::Subscription;
use vatra_stream::Origin;

use super::Subscriptions;

/// Interval at which the log is checked for new lines. CLI commands also append to it, so the node cannot signal them.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of lines between two saves of the cursor. They are sent again after a crash.
const BATCH_LINES: usize = 256;
/// Delay between attempts, by the number of consecutive failures.
const BACKOFF: Backoff = Backoff {
    min_ms: POLL_INTERVAL.as_millis() as u64,
    max_ms: 30_000,
};

/// One audit sink on this node.
struct Forwarder {
    name: String,
    config: SinkConfig,
    origin: Origin,
    /// The node directory.
    dir: PathBuf,
    /// Identifies the receiver and the last replay. If either changes, the saved cursor no longer applies.
    reader: String,
}

impl Subscriptions {
    /// Clears the failure of a sink that has stopped, and deletes its cursor if the sink was removed.
    pub(super) fn clean_up_audit_sink(&self, name: &str) {
        self.context.audit().sink_failures().remove(name);
        if self.connectors.find(name).is_err() {
            // Only audit sinks have such a file, and one that is left behind is never used again.
            let path = cursor_path(&self.context.config().dir, name);
            spawn_blocking(move || drop(std::fs::remove_file(path)));
        }
    }

    /// Forwards this node's audit log to one sink. Never returns; dropping the future stops the sink.
    pub(super) async fn run_audit_sink(
        &self,
        name: String,
        subscription: &Subscription,
        config: &SinkConfig,
    ) {
        let node = self.context.config();

        // Store only a hash, because the path of a webhook URL is often secret.
        let reader = serde_json::json!([config.url, config.subject, subscription.place.at]);
        let forwarder = Forwarder {
            name,
            config: config.clone(),
            origin: Origin {
                member: node.member,
                node: node.certificate.certificate().key,
            },
            dir: node.dir.clone(),
            reader: hex::encode(Sha256::digest(reader.to_string())),
        };

        let path = cursor_path(&forwarder.dir, &forwarder.name);
        let reader = forwarder.reader.clone();
        let mut cursor = spawn_blocking(move || Cursor::load(&path, &reader))
            .await
            .unwrap_or_default();
        let mut sink = None;
        let mut report = Report::default();
        let mut failures = 0;
        loop {
            let before = cursor.clone();
            let result = forwarder
                .forward_batch(&mut sink, &self.context.name, &mut cursor)
                .await;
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

            match report.failing.clone() {
                Some(failure) => self
                    .context
                    .audit()
                    .sink_failures()
                    .insert(forwarder.name.clone(), failure),
                None => self.context.audit().sink_failures().remove(&forwarder.name),
            };

            if !matches!(result, Ok(BATCH_LINES)) {
                sleep(BACKOFF.delay(failures)).await;
            }
        }
    }
}

impl Forwarder {
    /// Sends the next lines after `cursor`, advances it past those that were accepted, and saves it. Returns the
    /// number of lines sent. `sink` caches the connection between calls.
    async fn forward_batch(
        &self,
        sink: &mut Option<Sink>,
        node: &str,
        cursor: &mut Cursor,
    ) -> anyhow::Result<usize> {
        let sink = match sink {
            Some(sink) => sink,
            None => sink.insert(Sink::new(&self.config, node)?),
        };

        let dir = self.dir.clone();
        let from = cursor.clone();
        let batch = spawn_blocking(move || from.read_after(&dir, BATCH_LINES)).await?;
        let batch = batch.context("failed to read the audit log")?;
        let lines = Vec::from_iter(batch.iter().map(|(line, _)| serde_json::json!(line)));
        let mut sent = 0;
        let mut failure = None;
        while sent < lines.len() && failure.is_none() {
            match sink.send_audit_lines(self.origin, &lines[sent..]).await {
                Ok(count) => sent += count,
                Err(reason) => failure = Some(anyhow!(reason)),
            }
        }

        if let Some((_, last)) = batch[..sent].last() {
            cursor.clone_from(last);
            let last = last.clone();
            let path = cursor_path(&self.dir, &self.name);
            let reader = self.reader.clone();
            spawn_blocking(move || last.save(&path, &reader))
                .await?
                .context("failed to save the cursor")?;
        }

        failure.map_or(Ok(sent), Err)
    }
}

/// Returns the cursor file of a sink. The name comes from another node, so it is encoded instead of used as a path.
fn cursor_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(AUDIT_CURSORS_DIR)
        .join(format!("{}.json", hex::encode(name)))
}
