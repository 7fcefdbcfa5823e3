//! The task that polls one source on the node that was selected for it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use vatra_api_types::{DocumentFormat, ImportCounts, SourceConfig, SourceKind};
use vatra_formats::origin::federation_id;
use vatra_runtime::audit::AuditEvent;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_sinks::Attempt;
use vatra_site::Subscription;
use vatra_sources::{Cursor, Inventory, PollError, Source};

use super::Sources;
use super::intake::Intake;
use super::source_report::{RETRY_AFTER_MAX, Report};
use crate::delivery::Turn;
use crate::read::ImportScope;
use crate::sink_trust::{decode_progress, source_name};

/// Interval at which a waiting source reads its schedule again.
const SCHEDULE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the cursor and the report of `source`, or `None` if this version cannot read one of them.
pub(super) fn progress_of(source: &Subscription) -> Option<(Cursor, Report)> {
    let cursor = decode_progress(source.place.portable.as_deref().unwrap_or_default())?;
    Some((cursor, Report::of(source)?))
}

impl Sources {
    /// Polls the source `key` on its schedule until it leaves `generation`. Dropping the future cancels the poll.
    pub(crate) async fn poll(
        self: Arc<Self>,
        key: String,
        generation: u64,
        config: SourceConfig,
        turn: Arc<Turn>,
    ) {
        let name = source_name(&key).unwrap_or(&key);
        let interval = Duration::from_secs(config.effective_interval_seconds().into());
        let has_warnings =
            config.kind == SourceKind::Cap || config.format == Some(DocumentFormat::Cap);

        // The source of a poll that was interrupted, with the pages that it has read.
        let mut interrupted = None;

        loop {
            // The schedule continues across restarts and failovers. The bound guards against a wrong clock.
            let due = self.await_next_poll(&key, generation);
            let _ = timeout(interval.max(RETRY_AFTER_MAX), due).await;

            let Some(source) = self.connectors.in_generation(&key, generation) else {
                return;
            };
            let Some((mut cursor, mut report)) = progress_of(&source) else {
                // A poll would replace what this version cannot read. A newer sibling may take over.
                turn.record_failure();
                sleep(interval).await;
                continue;
            };
            report.counts = ImportCounts::default();
            report.left_out.clear();
            report.remove_decided(&self.inbox.decided_items(name).await);

            let caller = Caller::of_source(name, config.tlp);
            let mut intake = Intake {
                sources: &self,
                key: &key,
                generation,
                config: &config,
                caller: &caller,
                report,
                start: Cursor::default(),
            };
            let started = Instant::now();
            let result = self
                .poll_once(&mut interrupted, &mut cursor, &mut intake)
                .await;
            self.log_poll(&intake, result.is_ok());
            self.update_custody(name, &mut intake.report.custody, result.is_ok())
                .await;

            intake.report.generation = generation;
            intake
                .report
                .finish(&result, interval, has_warnings, wall());
            intake.save(&cursor).await;

            // A server that has sent its index, or has asked for a pause, would treat a sibling no better.
            let is_success = match &result {
                Ok(()) => true,
                Err(error) => error.is_partial || error.is_rate_limit(),
            };
            turn.record(Attempt {
                started,
                is_success,
            });
        }
    }

    /// Waits until the source's report says that a poll is due.
    ///
    /// A sibling that has failed during a split can replace the report. Its failure then ends with the retry that it planned.
    async fn await_next_poll(&self, key: &str, generation: u64) {
        while let Some(source) = self.connectors.in_generation(key, generation)
            && let Some(report) = Report::of(&source)
            && report.generation == generation
            && let Some(due) = report.next_poll.filter(|due| *due > wall())
        {
            let delay = Duration::from_millis(due.0.saturating_sub(wall().0));
            sleep(delay.min(SCHEDULE_CHECK_INTERVAL)).await;
        }
    }

    #[tracing::instrument(name = "poll", level = "debug", skip_all)]
    async fn poll_once(
        &self,
        interrupted: &mut Option<Source>,
        cursor: &mut Cursor,
        intake: &mut Intake<'_>,
    ) -> Result<(), PollError> {
        let mut source = match interrupted.take() {
            Some(source) => source,
            None => self.new_source(intake.name(), intake.config).await?,
        };

        let (name, config) = (intake.name(), intake.config);
        self.take_custody(
            name,
            config,
            source.is_rolling(),
            &mut intake.report,
            cursor,
        )
        .await;

        // A rebuilt inventory lacks the items that have no active alert, so only their documents are read again.
        let has_erasures = self.take_desk_erasures(intake.name()).await;
        if has_erasures.map_err(PollError::temporary)? {
            match intake.config.kind {
                SourceKind::Taxii => *cursor = Cursor::default(),
                _ => cursor.inventory.clear(),
            }
        }

        intake.start.clone_from(cursor);

        let saved = match intake.config.kind {
            // A collection reports its changes, and has no listing.
            SourceKind::Taxii => Inventory::default(),
            kind => {
                let scope = if kind == SourceKind::Cap {
                    ImportScope::Warnings
                } else {
                    ImportScope::All
                };
                self.load_inventory(intake.name(), &source, scope, cursor)
                    .await?
            }
        };

        let mut inventory = saved.clone();
        let result = source.poll(cursor, &mut inventory, intake, wall()).await;
        if inventory != saved {
            self.save_inventory(intake.name(), cursor, &inventory).await;
        }

        if source.is_interrupted() {
            *interrupted = Some(source);
        }
        result
    }

    /// Prepares a poll. This reads the system's root certificates, which may have changed since the last one.
    async fn new_source(&self, name: &str, config: &SourceConfig) -> Result<Source, PollError> {
        let name = name.to_owned();
        let config = config.clone();
        let federation =
            federation_id(&hex::encode(self.context.trust().charter().founding_hash()));
        let source =
            tokio::task::spawn_blocking(move || Source::new(&name, config, Some(federation))).await;
        source
            .map_err(PollError::temporary)?
            .map_err(PollError::temporary)
    }

    /// Logs a change between failure and success, and audits a poll that has written anything.
    fn log_poll(&self, intake: &Intake<'_>, is_success: bool) {
        // The reason is not logged, because it can name a restricted item.
        match (is_success, &intake.report.failing) {
            (false, None) => {
                tracing::warn!("source is failing; `vatra source list` gives the cause")
            }
            (true, Some(_)) => tracing::info!("source has recovered"),
            _ => {}
        }

        let counts = intake.report.counts;
        if counts.new + counts.updated + counts.withdrawn + counts.submitted > 0 {
            let mut event = AuditEvent::done(
                intake.caller.actor(),
                "pollSource",
                vec![counts.to_string()],
            );
            event.outcome = if is_success { "done" } else { "partly" };
            self.context.audit().record(event);
        }
    }
}
