//! Attention items as opened, escalated and closed events, addressed to the people on shift (ADR 0113).
//!
//! A pager compares the open items with the pages that it has sent. It needs no other node, and after a loss of its
//! state it pages again.

mod closing;
mod content;
mod identity;
mod page;
mod recipients;
mod report;
mod schedule;

use vatra_api_types::{AttentionItem, AttentionKind, OnShift, TestPage};
use vatra_protocol::WallMs;
use vatra_stream::Origin;
use vatra_stream::clock::wall;

pub use self::closing::{Closing, Outcome, PagedItem, Told};
use self::content::Composer;
use self::page::{Action, Notice};
pub(crate) use self::recipients::check_policy;
use self::recipients::{BOTH, Recipient, recipients};
pub use self::report::PagerReport;
pub use self::schedule::OpenPages;
use self::schedule::Schedule;
use crate::evidence::Subject;
use crate::{Report, Sink, SinkConfig};

/// Maximum number of pages in a report, which must fit into the site's state. The others are opened again after a
/// restart.
const SAVED_PAGES_MAX: usize = 32;
/// Maximum number of alerts for which a report says who was paged.
const SAVED_ALERTS_MAX: usize = 32;

/// What a pager needs to know of the desk.
#[derive(Clone, Debug, Default)]
pub struct DeskState {
    /// The open items of every label, most important first, and without telephone numbers.
    pub items: Vec<AttentionItem>,
    /// Whether any open item may be missing, for example because the node's disk has failed. No page is closed meanwhile.
    pub is_partial: bool,
    /// Whether the items that this pager has not had yet may be missing. The pages that it has inherited from a sibling,
    /// or from before a restart, are not closed meanwhile.
    pub is_catching_up: bool,
    /// The people of this member who are on shift.
    pub people: Vec<OnShift>,
    /// Whether the sink may receive their names.
    pub may_name_people: bool,
    /// Whether this member is an observer. Its pages do not escalate, because nobody can close their items.
    pub is_observer: bool,
}

/// The sender of the attention events of one sink.
pub struct Pager {
    sink: Sink,
    composer: Composer,
    schedule: Schedule,
    errors: Report,
    before_opening: Box<dyn Fn(PagerReport) + Send + Sync>,
}

impl Pager {
    /// Creates the pager of a sink that has [`SinkConfig::attention`], and continues the pages of `saved`.
    #[must_use]
    pub fn new(
        mut sink: Sink,
        config: SinkConfig,
        origin: Origin,
        console_url: String,
        saved: PagerReport,
    ) -> Pager {
        let seconds = config
            .attention
            .as_ref()
            .map_or(1, |policy| policy.escalate_seconds);
        let mut schedule = Schedule::new(u64::from(seconds) * 1000, saved.pages);
        schedule.informed = saved.informed;

        if saved.failing.is_some() {
            sink.recorder.inherit_failure();
        }

        // A failure lasts until the page is delivered, whichever node tries.
        let errors = Report {
            failing: saved.failing.filter(|_| schedule.has_failures()),
            dropped: saved.dropped,
            is_dropped_by_rejection: saved.is_dropped_by_rejection,
            ..Report::default()
        };
        Pager {
            sink,
            composer: Composer {
                config,
                origin,
                console_url,
            },
            schedule,
            errors,
            before_opening: Box::new(drop),
        }
    }

    /// Sets a function that receives the state to save before the first attempt to send a page. A successor then closes
    /// the page even if this process dies during the attempt.
    #[must_use]
    pub fn before_opening(self, save: impl Fn(PagerReport) + Send + Sync + 'static) -> Pager {
        Pager {
            before_opening: Box::new(save),
            ..self
        }
    }

    /// Makes the pager only close its pages from now on, because another node has taken over and has written `report`.
    pub fn step_down(&mut self, report: &PagerReport) {
        self.schedule.may_open = false;
        self.schedule.open_at_successor = report.pages.keys().cloned().collect();
    }

    /// Returns whether a page has been sent and not closed.
    #[must_use]
    pub fn has_open_pages(&self) -> bool {
        self.schedule.has_pages()
    }

    /// Returns the IDs of the urgent pages that had something to deliver after the last step.
    pub fn unsent_pages(&self) -> impl Iterator<Item = &String> {
        self.schedule.unsent.iter()
    }

    /// Returns the pages that are open now.
    #[must_use]
    pub fn open_pages(&self) -> OpenPages {
        self.schedule.open_pages()
    }

    /// Sends the most important event that is due, and returns whether there was one. A failed event becomes due again.
    ///
    /// `explain` tells what has become of the items of a page that closes, as far as that is known.
    pub async fn step<F: Future<Output = Vec<Closing>>>(
        &mut self,
        mut desk: DeskState,
        explain: impl FnOnce(Vec<PagedItem>) -> F,
    ) -> bool {
        let config = &self.composer.config;
        let wants_all = config.attention.as_ref().is_some_and(|policy| policy.all);
        for item in &mut desk.items {
            self.schedule.continue_after_cancellation(item);
            item.escalates &= !desk.is_observer;
        }
        if !desk.is_partial {
            self.schedule.review_endings(&desk.items, wall());
        }
        desk.items.retain(|item| {
            item.urgent
                || (wants_all && item.kind != AttentionKind::Corrected && item.tlp <= config.tlp)
        });

        self.schedule
            .follow_clock(wall(), std::time::Instant::now());
        self.schedule.may_close = !desk.is_partial;
        self.schedule.may_close_inherited = !desk.is_catching_up;
        let Some(mut notice) = self.schedule.next(&desk.items, wall()) else {
            return false;
        };

        if notice.action == Action::Closed {
            let closings = explain(self.schedule.last_items(&notice)).await;

            // The officer may have acted on the page without acknowledging it, and then gets no item about the removal.
            let is_removed = closings.iter().any(|it| it.outcome == Outcome::Removed);
            notice.is_withdrawal = notice.is_announcement && notice.alerts.len() == 1 && is_removed;
            notice.item = closings.iter().find_map(Closing::correction).cloned();
            notice.closings = closings;
            notice.may_name_people = desk.may_name_people;

            if notice.item.is_none() && self.schedule.drop_if_closed(&notice) {
                return true;
            }
        }

        // An earlier failure is over, so a new one must be reported even if that has been cleared.
        if !self.schedule.has_failures() {
            self.end_failure();
        }

        let config = &self.composer.config;
        let mut recipients = recipients(config, &desk, notice.duties);
        for earlier in self.schedule.earlier_recipients(&notice, config) {
            if recipients.iter().all(|it| it.address != earlier.address) {
                recipients.push(earlier);
            }
        }

        if !self.schedule.page(&notice).was_attempted() {
            let mut report = self.report();
            if let Some(page) = report.pages.get_mut(&notice.page) {
                page.count_failure();
            }
            (self.before_opening)(report);
        }

        let page = self.schedule.page(&notice);
        let mut is_delivered = true;
        for recipient in recipients {
            let event = self.composer.compose(&notice, &recipient, wall());
            let id = event.attribute("id").to_owned();
            if page.accepted.contains(&id) {
                continue;
            }

            let subject = audit_subject(&id, &notice, &recipient);
            let disclosed = self.composer.disclosed(&notice);
            match self.sink.send_page(&event, subject, disclosed).await {
                Ok(()) => {
                    page.accepted.push(id);
                    if page.paged.iter().all(|it| it.address != recipient.address) {
                        page.paged.push(recipient);
                    }
                }
                Err(reason) => {
                    is_delivered = false;

                    let reply = self.sink.reply();
                    self.sink.recorder.start_failure(reply);
                    if self.errors.record_failure(&reason) {
                        tracing::error!(status = reply.status, "failed to deliver a page");
                    }
                }
            }
        }

        self.sink.report_dropped_mail(&mut self.errors);
        self.schedule.finish(&notice, is_delivered, wall());
        if is_delivered && !self.schedule.has_failures() {
            self.end_failure();
        }

        true
    }

    /// Sends one test page to the primary and one to the backup.
    pub async fn test(&mut self, desk: &DeskState) -> Vec<TestPage> {
        let WallMs(at) = wall();
        let notice = Notice {
            page: format!("test-{at}"),
            action: Action::Test,
            item: None,
            alerts: Vec::new(),
            is_announcement: false,
            is_withdrawal: false,
            is_continued: false,
            closings: Vec::new(),
            may_name_people: false,
            others: 0,
            level: 0,
            version: 0,
            opened_at: at,
            duties: BOTH,
            reference: String::new(),
            is_exercise: false,
        };

        let mut results = Vec::new();
        for recipient in recipients(&self.composer.config, desk, BOTH) {
            let event = self.composer.compose(&notice, &recipient, wall());
            let subject = audit_subject(event.attribute("id"), &notice, &recipient);
            let error = self.sink.send_page(&event, subject, None).await.err();
            results.push(TestPage {
                duty: recipient.officer.duty,
                person: recipient.person,
                default_address: recipient.is_default,
                error,
            });
        }

        self.sink.report_dropped_mail(&mut self.errors);
        if !self.schedule.has_failures() && results.iter().all(|it| it.error.is_none()) {
            self.end_failure();
        }
        results
    }

    /// Returns the state to save.
    #[must_use]
    pub fn report(&self) -> PagerReport {
        PagerReport {
            failing: self.errors.failing.clone(),
            dropped: self.errors.dropped.clone(),
            is_dropped_by_rejection: self.errors.is_dropped_by_rejection,
            pages: self.schedule.saved(SAVED_PAGES_MAX),
            informed: self.schedule.recently_informed(SAVED_ALERTS_MAX),
        }
    }

    fn end_failure(&mut self) {
        self.errors.failing = None;
        self.sink.recorder.end_failure();
    }
}

/// Describes the event `id`, which tells `recipient` of `notice`.
fn audit_subject(id: &str, notice: &Notice, recipient: &Recipient) -> Subject {
    let action = match notice.action {
        Action::Opened => "openPage",
        Action::Escalated => "escalatePage",
        Action::Closed => "closePage",
        Action::Test => "testPage",
    };

    let mut details = vec![format!("duty={}", recipient.officer.duty.as_str())];
    if let Some(contact) = recipient.officer.contact {
        details.push(format!("contact={contact}"));
    }
    if recipient.is_default {
        details.push("address=default".to_owned());
    }

    Subject {
        key: id.to_owned(),
        action,
        details,
        records: notice.alerts.clone(),
    }
}
