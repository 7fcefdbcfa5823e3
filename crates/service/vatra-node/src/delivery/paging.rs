//! The task of a pager: it follows the attention list, and keeps the state of its pages in the sink's report.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use vatra_api_types::{AttentionKind, Failure};
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;
use vatra_schema::view::Summary;
use vatra_sinks::{
    AlertVersion, Attempt, AuditFuture, DeskState, Evidence, HistoryFuture, MessageHistory, Pager,
    PagerReport, Sink, SinkHost,
};
use vatra_site::{SinkTest, Standby};
use vatra_stream::Filter;

use super::lateness::{Lateness, PagerProgress};
use super::progress::{ProgressWriter, kind};
use super::selected_sink::{RETRY_DELAY, SelectedSink};
use crate::desk::Desk;
use crate::read::RecordReader;
use crate::unshared_pages::UnsharedPages;

/// Interval at which the attention list is evaluated.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a pager continues without the attention list. A read from a hung disk may never return.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a pager must have been the only one before it relies on the site to know its pages. It exceeds the time
/// that a node needs to notice a split.
const SHARING_TIME: Duration = Duration::from_secs(5);

pub(super) struct PagerTask {
    pub(super) sink: SelectedSink,
    pub(super) reader: RecordReader,
    pub(super) desk: Desk,
    pub(super) lateness: Arc<Lateness>,
    pub(super) writer: ProgressWriter<kind::Pager>,
    pub(super) unshared_pages: Arc<UnsharedPages>,
    pub(super) memory: Arc<PagerMemory>,
}

/// What this node remembers of a pager while the job moves between nodes.
pub(super) struct PagerMemory {
    /// The pages that this node has not closed, and its statements. The site's report lacks them if a sibling has replaced
    /// it, or if it is full.
    open_pages: Mutex<PagerReport>,
    messages: MessageHistory,
}

impl PagerMemory {
    /// `open_pages` are those that the previous process has left.
    pub(super) fn new(open_pages: PagerReport) -> PagerMemory {
        PagerMemory {
            open_pages: Mutex::new(open_pages),
            messages: MessageHistory::default(),
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.open_pages.lock().has_work()
    }
}

impl PagerTask {
    /// Pages until the future is dropped.
    ///
    /// Once another node has taken over, it only closes and corrects its own pages. That node may not know them, after a
    /// split or a flood.
    pub(super) async fn run(self) {
        if self.sink.begin().await.is_none() {
            return;
        }

        let task = Arc::new(self);
        loop {
            let error = match task.start() {
                Ok((pager, filter)) => match task.page(pager, filter).await {},
                Err(error) => error,
            };

            tracing::debug!("failed to start; retrying");
            task.sink.turn.record_failure();
            if !task.sink.turn.is_displaced() {
                task.writer.save_failure(&error.to_string());
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Creates a pager that continues the open pages, and the filter for its items.
    fn start(self: &Arc<Self>) -> anyhow::Result<(Pager, Filter)> {
        let config = &self.sink.config;
        let node = &self.sink.context.name;
        let sink = Sink::new(config, node, &self.memory.messages, self.clone())?;

        let mut saved = PagerReport::default();
        if !self.sink.turn.is_displaced() {
            saved = self.writer.saved();
        }
        saved.add_work(&self.memory.open_pages.lock());

        let origin = self.sink.origin();
        let pager = Pager::new(sink, config.clone(), origin, self.console_url(), saved);
        let task = self.clone();
        let pager = pager.before_opening(move |report| task.announce(report));
        Ok((pager, self.sink.filter()?))
    }

    async fn page(&self, mut pager: Pager, filter: Filter) -> ! {
        let SelectedSink {
            context,
            name,
            config,
            turn,
            ..
        } = &self.sink;
        let site = context.site();
        let mut run = Some(site.begin_run(name));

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
                progress.begin_read(context.last_position(), Instant::now());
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
                .retain(|item| item.kind != AttentionKind::PageFailed || item.title != *name);
            if turn.is_displaced() {
                run.take();
                pager.step_down(&self.writer.saved());
            }
            let explain = |items| self.desk.closings(items);
            let is_busy = pager.step(desk.clone(), explain).await;

            let is_idle = |standby| matches!(standby, Standby::Idle { .. });
            if is_busy || turn.is_displaced() || !site.standbys(name).into_values().all(is_idle) {
                shared_at = Instant::now() + SHARING_TIME;
            }
            let are_pages_shared = !site.has_siblings() || Instant::now() >= shared_at;
            let mut report = pager.report();
            self.remember(&report, are_pages_shared);

            if turn.is_displaced() && !pager.has_open_pages() && !report.has_work() {
                drop((test, tests));
                std::future::pending::<!>().await;
            }

            report.failing = report.failing.or(read_failure.clone());
            if !turn.is_displaced() {
                progress.finish_step(pager.unsent_pages(), report.failing.is_some());
                self.lateness
                    .note_pager(name, self.sink.generation, &progress);
                self.writer.save(report).await;
                if pager.note_saved(&self.writer.saved()) {
                    self.remember(&pager.report(), are_pages_shared);
                }
            }

            if let Some(test) = test
                && !turn.is_displaced()
            {
                self.run_test(test, &mut pager, &desk).await;
            } else if !is_busy {
                sleep(INTERVAL).await;
            }
        }
    }

    /// Keeps `report` in memory, and writes to this node's file what the site may lack of it.
    fn remember(&self, report: &PagerReport, are_pages_shared: bool) {
        self.memory.open_pages.lock().clone_from(report);

        let name = &self.sink.name;
        if are_pages_shared {
            self.unshared_pages.set(name, &report.unshared_part());
        } else {
            self.unshared_pages.set(name, report);
        }
    }

    /// Records `report` and sends it to the siblings. A page waits neither for them nor for the disk.
    fn announce(&self, report: PagerReport) {
        if self.sink.context.site().has_siblings() {
            self.unshared_pages.set(&self.sink.name, &report);
        }
        self.writer.announce(report);
    }

    /// Sends the pages of `test` through `pager`, or declines it if its requester does not have the same settings.
    async fn run_test(&self, mut test: SinkTest, pager: &mut Pager, desk: &DeskState) {
        // The result names people, which a sibling without the sealing key must not learn.
        let Some(current) = self.sink.current() else {
            return;
        };
        let inspection = self.sink.connectors.inspect(&self.sink.name, &current);
        if inspection.opened.as_ref().map(|it| it.proof_of_access()) != Some(test.proof) {
            return;
        }

        // Real pages wait meanwhile, so the test ends when nobody waits for its result.
        let pages = tokio::select! {
            biased;
            () = test.result.closed() => return,
            pages = pager.test(desk) => pages,
        };
        let _ = test.result.send(serde_json::json!(pages).to_string());
    }

    /// Returns the address of the console to which the pages link.
    fn console_url(&self) -> String {
        let api = &self.sink.context.config().api;
        let policy = self.sink.config.attention.as_ref();
        let chosen = policy.and_then(|policy| policy.console_url.clone());
        let of_sign_on = api.oidc.as_ref().map(|oidc| oidc.redirect_url.clone());

        chosen.or(of_sign_on).unwrap_or_else(|| match &api.tls {
            Some(tls) if !tls.listen.ip().is_unspecified() => format!("https://{}/", tls.listen),
            _ => format!("http://{}/", api.listen),
        })
    }
}

impl SinkHost for PagerTask {
    /// A pager may send after a handover, because it closes its own pages.
    fn is_permitted(&self) -> bool {
        let current = self.sink.current();
        current.is_some_and(|it| self.sink.is_trusted(&it))
    }

    fn on_sent(&self, record: RecordId, label: Tlp) -> Option<AuditFuture> {
        self.reader.audit_disclosure(record, label)
    }

    fn on_evidence(&self, evidence: &Evidence) {
        self.reader.audit_delivery(evidence);
    }

    fn on_attempt(&self, attempt: Attempt) {
        self.sink.turn.record(attempt);
    }

    /// A pager follows no stream, so it has nothing to repeat.
    fn next_repair(&self) -> Option<vatra_stream::Subscription> {
        None
    }

    fn last_release(&self) -> Option<WallMs> {
        None
    }

    fn alert_versions(&self, _: RecordId) -> HistoryFuture<'_, AlertVersion> {
        Box::pin(std::future::ready(None))
    }

    fn alert_summaries(&self, _: RecordId) -> HistoryFuture<'_, Summary> {
        Box::pin(std::future::ready(None))
    }

    fn has_default_mail_filter(&self) -> bool {
        false
    }
}
