//! Attention items as opened, escalated and closed events, addressed to the people on shift (docs/design/attention.md).
//!
//! A pager compares the open items with the pages that it has sent. It needs no other node, and after a loss of its
//! state it pages again.

mod closing;
mod content;
mod identity;
mod notice;
mod notification;
mod page;
mod recipients;
mod report;
mod schedule;
mod statement;

use std::collections::BTreeSet;

use vatra_api_types::{AttentionItem, AttentionKind, OnShift, TestPage};
use vatra_protocol::WallMs;
use vatra_stream::Origin;
use vatra_stream::clock::wall;

pub use self::closing::{Closing, Outcome, PagedItem, Told};
use self::content::Composer;
use self::notice::{Action, Notice};
pub(crate) use self::recipients::check_policy;
use self::recipients::{BOTH, Recipient, add_recipients, recipients};
pub use self::report::PagerReport;
pub use self::schedule::OpenPages;
use self::schedule::Schedule;
use crate::evidence::Subject;
use crate::message::Envelope;
use crate::{Report, Sink, SinkConfig};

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
        if saved.failing.is_some() {
            sink.recorder.inherit_failure();
        }

        // A failure lasts until the page is delivered, whichever node tries.
        let has_failures = saved.pages.values().any(|page| page.failures > 0);
        let errors = Report {
            failing: saved.failing.clone().filter(|_| has_failures),
            dropped: saved.dropped.clone(),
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
            schedule: Schedule::continuing(u64::from(seconds) * 1000, saved),
            errors,
            before_opening: Box::new(drop),
        }
    }

    /// Sets a function that receives the state to save before the first attempt under a key. A successor then closes
    /// the page even if this process dies during the attempt.
    #[must_use]
    pub fn before_opening(self, save: impl Fn(PagerReport) + Send + Sync + 'static) -> Pager {
        Pager {
            before_opening: Box::new(save),
            ..self
        }
    }

    /// Makes the pager only close and correct its pages from now on, because another node has taken over and has written
    /// `report`.
    pub fn step_down(&mut self, report: &PagerReport) {
        self.schedule.step_down(report);
    }

    /// Tells the pager what the site has `saved` of its report. Returns whether [`PagerReport::unshared_part`] has changed.
    pub fn note_saved(&mut self, saved: &PagerReport) -> bool {
        self.schedule.note_saved(saved)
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
            self.schedule.keep_urgent(item);
            item.escalates &= !desk.is_observer;
        }
        if !desk.is_partial && !desk.is_catching_up {
            self.schedule.review_statements(&desk.items, wall());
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

        // The schedule has noted the page as unsent, so it becomes late. It is composed afresh after the pause.
        if self.sink.is_paused() {
            return false;
        }

        if notice.action == Action::Closed {
            let closings = explain(self.schedule.last_items(&notice)).await;

            // The officer may have acted on the page without acknowledging it, and then gets no item about the removal.
            let is_removed = closings.iter().any(|it| it.outcome == Outcome::Removed);
            notice.is_withdrawal = notice.is_announcement && notice.alerts.len() == 1 && is_removed;
            notice.item = closings.iter().find_map(Closing::correction).cloned();
            notice.closings = closings;
            notice.may_name_people = desk.may_name_people;

            let is_correction = notice.item.is_some() || notice.is_withdrawal;
            if !is_correction && self.schedule.drop_if_closed(&notice) {
                return true;
            }
        }

        // An earlier failure is over, so a new one must be reported even if that has been cleared.
        if !self.schedule.has_failures() {
            self.end_failure();
        }

        let config = &self.composer.config;
        let mut recipients = recipients(config, &desk, notice.duties);
        let earlier = self.schedule.earlier_recipients(&notice, config);
        add_recipients(&mut recipients, earlier);

        let page = self.schedule.page(&notice);
        let has_new_key = page.assign_key(&mut notice);
        if !page.is_closed && (!page.was_attempted() || has_new_key) {
            self.announce_attempt(&notice, &recipients);
        }

        let is_delivered = self.deliver(&notice, recipients, &desk).await;
        self.sink.report_dropped_mail(&mut self.errors);
        self.schedule.finish(&notice, is_delivered, wall());
        if is_delivered && !self.schedule.has_failures() {
            self.end_failure();
        }

        true
    }

    /// Has the state saved as if `notice` had failed, but may have reached the `recipients`.
    fn announce_attempt(&self, notice: &Notice, recipients: &[Recipient]) {
        let mut report = self.report();
        if let Some(page) = report.pages.get_mut(&notice.page) {
            page.count_failure();
            page.paged.extend(recipients.iter().map(|it| it.officer));
        }
        (self.before_opening)(report);
    }

    /// Sends `notice`, and then ends the keys that it replaces. Returns whether the receiver has accepted everything.
    async fn deliver(
        &mut self,
        notice: &Notice,
        mut recipients: Vec<Recipient>,
        desk: &DeskState,
    ) -> bool {
        let mut failed_addresses = Vec::new();
        for recipient in &recipients {
            if !self.send(notice, recipient, desk).await {
                failed_addresses.push(recipient.address.clone());
            }
        }

        let mut is_delivered = failed_addresses.is_empty();
        if !self.sink.keeps_incidents() {
            return is_delivered;
        }

        let config = &self.composer.config;
        let page = self.schedule.page(notice);
        let replaced = page.keys.all_except(&notice.page, &notice.notification);
        let paged = page.paged.iter().map(|it| Recipient::unnamed(config, *it));
        add_recipients(&mut recipients, paged);

        // An old incident is better than none, so it stays open for whoever lacks the new one.
        recipients.retain(|it| !failed_addresses.contains(&it.address));
        for key in replaced {
            let ending = notice.replacing(key);
            for recipient in &recipients {
                is_delivered &= self.send(&ending, recipient, desk).await;
            }
        }
        is_delivered
    }

    /// Makes one attempt to tell `recipient` of `notice`, unless an earlier one has succeeded. Returns whether any has.
    async fn send(&mut self, notice: &Notice, recipient: &Recipient, desk: &DeskState) -> bool {
        let event = self.event(notice, recipient, desk);
        let id = event.attribute("id").to_owned();
        let page = self.schedule.page(notice);
        if page.accepted.contains(&id) {
            return true;
        }

        let subject = audit_subject(&id, notice, recipient);
        let disclosed = self.composer.disclosed(notice);
        let result = self.sink.send_page(&event, subject, disclosed).await;

        // A request without a reply may have arrived.
        let reply = self.sink.reply();
        if result.is_ok() || reply.status.is_none() {
            page.paged.insert(recipient.officer);
        }

        let Err(reason) = result else {
            page.accepted.push(id);
            return true;
        };
        self.sink.recorder.start_failure(reply);
        if self.errors.record_failure(&reason) {
            tracing::error!(status = reply.status, "failed to deliver a page");
        }
        false
    }

    fn event(&self, notice: &Notice, recipient: &Recipient, desk: &DeskState) -> Envelope {
        let mut event = self.composer.compose(notice, recipient, wall());
        let mailboxes = desk.people.iter().flat_map(|person| &person.emails);
        event.mailboxes_on_call = mailboxes.cloned().collect();
        event
    }

    /// Sends one test page to the primary and one to the backup. A later step resolves the incidents that they open.
    pub async fn test(&mut self, desk: &DeskState) -> Vec<TestPage> {
        let WallMs(at) = wall();
        let notice = Notice::new(&format!("test-{at}"), Action::Test, at);

        let mut paged = BTreeSet::new();
        let mut results = Vec::new();
        for recipient in recipients(&self.composer.config, desk, BOTH) {
            let event = self.event(&notice, &recipient, desk);
            let subject = audit_subject(event.attribute("id"), &notice, &recipient);
            let error = self.sink.send_page(&event, subject, None).await.err();
            if error.is_none() {
                paged.insert(recipient.officer);
            }

            results.push(TestPage {
                duty: recipient.officer.duty,
                person: recipient.person,
                default_address: recipient.is_default,
                error,
            });
        }

        if self.sink.keeps_incidents() && !paged.is_empty() {
            self.schedule.add_test(&notice, paged);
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
            ..self.schedule.report()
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
        Action::Closed | Action::Replaced => "closePage",
        Action::Test => "testPage",
    };

    let mut details = vec![format!("duty={}", recipient.officer.duty.as_str())];
    if let Some(contact) = recipient.officer.contact {
        details.push(format!("contact={contact}"));
    }
    if recipient.is_default {
        details.push("address=default".to_owned());
    }
    if notice.action == Action::Replaced {
        details.push("notification=replaced".to_owned());
    }

    Subject {
        key: id.to_owned(),
        action,
        details,
        records: notice.alerts.clone(),
    }
}
