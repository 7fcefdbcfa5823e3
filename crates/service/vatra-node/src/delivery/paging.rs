//! The task of a sink that receives attention events.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use vatra_api_types::{AttentionKind, Failure};
use vatra_runtime::clock::wall;
use vatra_sinks::{Attempt, DeskState, Pager, PagerReport, Sink, SinkConfig};
use vatra_site::{Standby, StreamPosition};
use vatra_stream::{Filter, Origin};

use super::bookmark::{Bookmark, State};
use super::lateness::PagerProgress;
use super::{Subscriptions, Turn};

/// Interval at which the attention list is evaluated.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a pager continues without the attention list. A read from a hung disk may never return.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a pager must have been the only one before it relies on the site to know its pages. It exceeds the time
/// that a node needs to notice a split.
const SHARING_TIME: Duration = Duration::from_secs(5);

impl Subscriptions {
    /// Pages until the future is dropped, and keeps the state of the pages in the sink's report.
    ///
    /// Once another node has taken over, it only closes its own pages. That node may not know them, after a split.
    pub(super) async fn run_pager(
        self: &Arc<Self>,
        name: &str,
        generation: u64,
        sink: Sink,
        config: &SinkConfig,
        filter: Filter,
        turn: &Turn,
    ) -> Infallible {
        // `run_sink` does not start a pager whose report is unreadable.
        let mut saved = PagerReport::default();
        if !turn.is_displaced() {
            saved = self.saved_pages(name);
        }
        saved.add_pages(turn.open_pages.lock().clone());

        let site = self.context.site();
        let mut run = Some(site.begin_run(name));
        let mut pager = self.pager(sink, config, saved).before_opening({
            let subscriptions = self.clone();
            let name = name.to_owned();
            move |report| subscriptions.share_pages(&name, generation, report)
        });

        let mut shared_at = Instant::now() + SHARING_TIME;
        let mut tests = site.sink_tests(name);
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

            if read_failure.is_none() {
                match &result {
                    Ok(Ok(_)) => {}
                    Ok(Err(error)) => {
                        tracing::error!(%error, "pager failed to read the attention list")
                    }
                    Err(_) => tracing::error!("pager timed out reading the attention list"),
                }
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
                run.take();
                pager.step_down(&self.saved_pages(name));
            }
            let explain = |items| self.desk.closings(items);
            let is_busy = pager.step(desk.clone(), explain).await;

            let mut report = pager.report();
            turn.open_pages.lock().clone_from(&report);

            let is_idle = |standby| matches!(standby, Standby::Idle { .. });
            if is_busy || turn.is_displaced() || !site.standbys(name).into_values().all(is_idle) {
                shared_at = Instant::now() + SHARING_TIME;
            }
            if site.has_siblings() && Instant::now() < shared_at {
                self.unshared_pages.set(name, &report);
            } else {
                self.unshared_pages.set(name, &PagerReport::default());
            }

            if turn.is_displaced() && !pager.has_open_pages() {
                drop((test, tests));
                return std::future::pending().await;
            }

            report.failing = report.failing.or(read_failure.clone());
            if !turn.is_displaced() {
                progress.finish_step(pager.unsent_pages(), report.failing.is_some());
                self.lateness.note_pager(name, generation, &progress);

                // The site may have the report of a sibling that has paged during a split.
                let report = State::Pager(report).encode();
                if report != self.saved_report(name) {
                    site.advance(name, generation, place_now(), report).await;
                }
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

    /// Records `report` and sends it to the siblings. A page waits neither for them nor for the disk.
    fn share_pages(&self, name: &str, generation: u64, report: PagerReport) {
        let site = self.context.site();
        if site.has_siblings() {
            self.unshared_pages.set(name, &report);
        }

        site.acknowledge(name, generation, place_now(), State::Pager(report).encode());
        site.share_progress(name);
    }

    fn saved_pages(&self, name: &str) -> PagerReport {
        let known = self.connectors.find(name).unwrap_or_default();
        Bookmark::of(&known).pager_report()
    }

    fn saved_report(&self, name: &str) -> String {
        let known = self.connectors.find(name);
        known.map(|known| known.report).unwrap_or_default()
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

/// Returns the place of a pager, which has no cursor.
fn place_now() -> StreamPosition {
    StreamPosition {
        at: wall(),
        ..StreamPosition::default()
    }
}
