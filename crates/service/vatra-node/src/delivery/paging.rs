//! The task of a sink that receives attention events.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use vatra_api_types::{AttentionKind, Failure};
use vatra_runtime::clock::wall;
use vatra_sinks::{Attempt, DeskState, Pager, PagerReport, Sink, SinkConfig};
use vatra_site::{REPORT_BYTES_MAX, StreamPosition};
use vatra_stream::{Filter, Origin};

use super::lateness::PagerProgress;
use super::{Subscriptions, Turn};
use crate::sink_trust::decode_progress;

/// Interval at which the attention list is evaluated.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a pager continues without the attention list. A read from a hung disk may never return.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

impl Subscriptions {
    /// Pages until the future is dropped, and keeps the state of the pages in the sink's report.
    ///
    /// Once another node has taken over, it only closes its own pages. That node may not know them, after a split.
    pub(super) async fn run_pager(
        &self,
        name: &str,
        generation: u64,
        sink: Sink,
        config: &SinkConfig,
        filter: Filter,
        turn: &Turn,
    ) -> Infallible {
        let mut saved = self
            .connectors
            .find(name)
            .map(|known| known.report)
            .unwrap_or_default();

        // `run_sink` does not start a pager whose report is unreadable.
        let mut pager = self.pager(sink, config, decode_progress(&saved).unwrap_or_default());

        let mut tests = self.context.site().sink_tests(name);
        let mut progress = PagerProgress::default();
        let mut unfinished_read = None;
        let mut desk = DeskState::default();
        let mut read_failure: Option<Failure> = None;
        loop {
            // A test is taken before the desk is read, so that it sees every earlier change to the roster.
            let test = tests.try_recv().ok();

            // An unfinished read is continued, because a new one would block another thread.
            let read = unfinished_read.get_or_insert_with(|| {
                progress.begin_read(self.context.last_position(), Instant::now());
                let open_pages = Some(pager.open_pages());
                Box::pin(self.desk.state_for_sink(config, filter.clone(), open_pages))
            });
            let started = Instant::now();
            let result = timeout(READ_TIMEOUT, read).await;
            if result.is_ok() {
                unfinished_read = None;
            }

            if let Ok(Ok(current)) = result {
                desk = current;
                if read_failure.take().is_some() {
                    turn.restart();
                }
            } else {
                desk.items = self.desk.items_without_store();
                desk.is_partial = true;
                turn.record(Attempt {
                    started,
                    is_success: false,
                });
                read_failure.get_or_insert_with(|| Failure {
                    since: wall(),
                    reason: "this node cannot read its attention list".to_owned(),
                    withdrawal: None,
                });
            }

            desk.items
                .retain(|item| item.kind != AttentionKind::PageFailed || item.title != name);
            if turn.is_displaced() {
                pager.step_down();
            }
            let explain = |items| self.desk.closings(items);
            let is_busy = pager.step(desk.clone(), explain).await;
            if turn.is_displaced() && !pager.has_open_pages() {
                drop((test, tests));
                return std::future::pending().await;
            }

            let mut report = pager.report();
            report.failing = report.failing.or(read_failure.clone());
            if !turn.is_displaced() {
                progress.finish_step(pager.unsent_pages(), report.failing.is_some());
                self.lateness.note_pager(name, generation, &progress);
            }

            let report = report.encode(REPORT_BYTES_MAX);
            if report != saved && !turn.is_displaced() {
                let place = StreamPosition {
                    at: wall(),
                    ..StreamPosition::default()
                };
                self.context
                    .site()
                    .advance(name, generation, place, report.clone())
                    .await;
                saved = report;
            }

            if let Some(test) = test
                && !turn.is_displaced()
            {
                self.run_test(name, generation, test, &mut pager, &desk)
                    .await;
            } else if !is_busy {
                sleep(INTERVAL).await;
            }
        }
    }

    fn pager(&self, sink: Sink, config: &SinkConfig, saved: PagerReport) -> Pager {
        let origin = Origin {
            member: self.context.member,
            node: self.context.key,
        };
        Pager::new(
            sink,
            config.clone(),
            origin,
            self.console_url(config),
            saved,
        )
    }

    /// Returns the address of the console to which the pages of a sink link.
    fn console_url(&self, sink: &SinkConfig) -> String {
        let api = &self.context.config().api;
        let chosen = sink
            .attention
            .as_ref()
            .and_then(|policy| policy.console_url.clone());
        let of_sign_on = api.oidc.as_ref().map(|oidc| oidc.redirect_url.clone());

        chosen.or(of_sign_on).unwrap_or_else(|| match &api.tls {
            Some(tls) if !tls.listen.ip().is_unspecified() => format!("https://{}/", tls.listen),
            _ => format!("http://{}/", api.listen),
        })
    }
}
