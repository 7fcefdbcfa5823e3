//! The task that polls one source on the node that was selected for it.

use std::time::Duration;

use tokio::time::sleep;
use vatra_api::{Api, AuditEvent, Caller};
use vatra_api_types::{PollCounts, SourceConfig};
use vatra_formats::origin::federation_id;
use vatra_sources::{Cursor, PollError, Source};

use super::intake::Intake;
use super::report::{RETRY_AFTER_MAX, Report};
use super::source_name;
use crate::runtime::clock::wall;
use crate::service::NodeService;

impl NodeService {
    /// Polls the source `key` on its schedule until it leaves `generation`. Dropping the future cancels the poll.
    pub(in crate::service) async fn poll_source(
        &self,
        api: &Api<NodeService>,
        key: &str,
        generation: u64,
        config: &SourceConfig,
    ) {
        let name = source_name(key).unwrap_or(key);
        let interval = Duration::from_secs(config.effective_interval_seconds().into());
        while let Some(report) = self
            .sink_in_generation(key, generation)
            .as_ref()
            .map(Report::of)
        {
            // The schedule continues across restarts and failovers. The bound guards against a wrong clock.
            if let Some(due) = report.next_poll.filter(|_| report.generation == generation) {
                sleep(
                    Duration::from_millis(due.0.saturating_sub(wall().0))
                        .min(interval.max(RETRY_AFTER_MAX)),
                )
                .await;
            }
            let Some(source) = self.sink_in_generation(key, generation) else {
                return;
            };
            let mut cursor = Cursor::decode(source.place.portable.as_deref().unwrap_or_default());
            let (caller, mut report) = (Caller::of_source(name, config.tlp), Report::of(&source));
            report.counts = PollCounts::default();
            let mut intake = Intake {
                service: self,
                api,
                key,
                generation,
                config,
                caller,
                report,
            };
            let result = self.poll_once(&mut cursor, &mut intake).await;
            // The reason is not logged, because it can name a restricted item.
            match (&result, &intake.report.failing) {
                (Err(_), None) => {
                    tracing::warn!("source is failing; `vatra source list` gives the cause")
                }
                (Ok(()), Some(_)) => tracing::info!("source has recovered"),
                _ => {}
            }
            let counts = intake.report.counts;
            if counts.new + counts.updated + counts.withdrawn + counts.submitted > 0 {
                let event = AuditEvent::done(
                    intake.caller.actor(),
                    "pollSource",
                    vec![counts.to_string()],
                );
                let outcome = if result.is_ok() { "done" } else { "partly" };
                self.inner
                    .shared
                    .audit
                    .record(AuditEvent { outcome, ..event });
            }
            intake.report.generation = generation;
            intake.report.finish(&result, interval, wall());
            intake.save(&cursor).await;
        }
    }

    async fn poll_once(
        &self,
        cursor: &mut Cursor,
        intake: &mut Intake<'_>,
    ) -> Result<(), PollError> {
        // If a member of the audience has left the federation, the source must fail instead of rejecting every item.
        self.resolve_audience(&intake.caller, &mut intake.config.audience.clone())
            .map_err(PollError::temporary)?;
        let config = intake.config.clone();
        let federation = Some(federation_id(&hex::encode(
            self.trust().charter().founding_hash(),
        )));
        let source = tokio::task::spawn_blocking(move || Source::new(config, federation))
            .await
            .map_err(PollError::temporary)?;
        source
            .map_err(PollError::temporary)?
            .poll(cursor, intake, wall())
            .await
    }
}
