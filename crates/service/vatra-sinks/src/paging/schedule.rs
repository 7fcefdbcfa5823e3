//! When a page is opened, escalated and closed, and which items share one. This module does no I/O and reads no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde::{Deserialize, Serialize};
use vatra_api_types::limits::ATTENTION_KIND_ITEMS_MAX;
use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_protocol::{RecordId, WallMs};

use super::closing::{PagedItem, Told};
use super::identity::{
    as_urgent, item_id, item_of_page, may_have_earlier_version, shared_page_id, subjects_of,
    version_of,
};
use super::notice::{Action, Notice};
use super::page::{Page, UPDATE_INTERVAL_MS};
use super::recipients::{Officer, Recipient};
use super::report::PagerReport;
use super::statement::Statement;
use crate::SinkConfig;

/// Number of an origin's items that get a page of their own at a time. The others share one.
const PAGES_PER_ORIGIN_MAX: usize = 3;
/// The same for its [extreme](AttentionItem::is_extreme) items, which are counted separately and share another page.
const EXTREME_PAGES_PER_ORIGIN_MAX: usize = 10;
/// Smallest difference between the progress of the wall clock and of the monotonic clock that counts as a jump.
const CLOCK_JUMP_MS_MIN: u64 = 10_000;
/// Number of attempts to close a page.
const CLOSE_ATTEMPTS_MAX: u32 = 100;
/// Time for which someone who was paged about an alert may still be acting on it: a shift of 12 hours.
const ACTING_MS: u64 = 12 * 3_600_000;
/// Number of open pages beyond which every item shares the page of its origin. A report has room for that many, and for the
/// shared pages of the other members.
const OWN_PAGES_MAX: usize = 200;

/// A snapshot of the open pages of one pager.
#[derive(Clone, Debug, Default)]
pub struct OpenPages {
    /// The IDs of their items.
    items: BTreeSet<String>,
    /// The IDs of the pages whose items are not known, because a sibling or an earlier process opened them.
    inherited: BTreeSet<String>,
    alerts: BTreeSet<RecordId>,
}

impl OpenPages {
    /// Returns the alerts that pages have shown. The pager needs their items, however many others are open.
    #[must_use]
    pub fn alerts(&self) -> &BTreeSet<RecordId> {
        &self.alerts
    }

    /// Returns whether `item` is on an open page, or would share an inherited one.
    #[must_use]
    pub fn contains(&self, item: &AttentionItem) -> bool {
        let is_open = |item: &AttentionItem| {
            let id = item_id(item);
            self.items.contains(&id)
                || self.inherited.contains(&id)
                || self.inherited.contains(&shared_page_id(item))
        };

        is_open(item) || as_urgent(item).is_some_and(|item| is_open(&item))
    }

    /// Omits the pages that a sibling or an earlier process opened.
    pub fn remove_inherited(&mut self) {
        self.inherited.clear();
    }
}

pub(super) struct Schedule {
    interval_ms: u64,
    /// Whether a page whose items are absent is closed.
    pub(super) may_close: bool,
    /// Whether that also applies to an [inherited](Page::is_inherited) page.
    pub(super) may_close_inherited: bool,
    /// Whether pages are opened and escalated.
    pub(super) may_open: bool,
    /// The IDs of the open pages of the node that has taken over.
    pub(super) open_at_successor: BTreeSet<String>,
    pages: BTreeMap<String, Page>,
    /// The statements that no page holds, by the ID of their item: the closings that have reported an ending, and what a
    /// shared page has shown of items that have left it. The rate of pages bounds their number.
    unreviewed: BTreeMap<String, Statement>,
    /// The IDs of the items whose statements the site's state lacked when it was last saved.
    unshared: BTreeSet<String>,
    /// Who has been paged about each alert, and when. The rate of pages bounds its size.
    informed: BTreeMap<RecordId, Informed>,
    /// The same for all alerts that an inherited report had no room for.
    informed_of_others: Option<Informed>,
    /// The origin and the opening time of recently closed pages.
    closed: Vec<(String, u64)>,
    /// The IDs of the urgent pages whose news has not been delivered.
    pub(super) unsent: BTreeSet<String>,
    /// The last reading of both clocks.
    clocks: Option<(WallMs, Instant)>,
}

/// Who has been paged about an alert.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Informed {
    officers: BTreeSet<Officer>,
    /// The time of the last event, in milliseconds since the Unix epoch.
    pub(super) at: u64,
    /// Whether the alert has never had a page of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_shared: bool,
}

impl Informed {
    /// Adds the officers of `other`, and takes its time if that is later.
    pub(super) fn merge(&mut self, other: Informed) {
        self.officers.extend(other.officers);
        self.at = self.at.max(other.at);
    }

    pub(super) fn has_officers(&self) -> bool {
        !self.officers.is_empty()
    }

    /// Returns the priority for a place in the report. A flood on a shared page must not displace other alerts.
    pub(super) fn rank(&self) -> (bool, u64) {
        (!self.is_shared, self.at)
    }
}

impl Schedule {
    fn new(interval_ms: u64, pages: BTreeMap<String, Page>) -> Schedule {
        Schedule {
            interval_ms,
            may_close: true,
            may_close_inherited: true,
            may_open: true,
            open_at_successor: BTreeSet::new(),
            pages,
            unreviewed: BTreeMap::new(),
            unshared: BTreeSet::new(),
            informed: BTreeMap::new(),
            informed_of_others: None,
            closed: Vec::new(),
            unsent: BTreeSet::new(),
            clocks: None,
        }
    }

    /// Continues the pages of a sibling or an earlier process.
    pub(super) fn continuing(interval_ms: u64, saved: PagerReport) -> Schedule {
        let mut schedule = Schedule::new(interval_ms, saved.pages);
        schedule.informed = saved.informed;
        schedule.informed_of_others = saved.informed_of_others;
        schedule.unreviewed = saved.unreviewed;
        schedule.unshared = saved.unshared;

        // The reports of version 0.4.0 say only who was paged about each alert.
        for (id, page) in &mut schedule.pages {
            let mut alerts = schedule.informed.iter();
            if page.paged.is_empty()
                && let Some((_, informed)) = alerts.find(|(it, _)| item_of_page(id, **it).is_some())
            {
                page.paged.clone_from(&informed.officers);
            }
        }

        schedule
    }

    /// Returns the state that [`Schedule::continuing`] needs, without any failure.
    pub(super) fn report(&self) -> PagerReport {
        let mut unreviewed = self.unreviewed.clone();
        for page in self.pages.values().filter(|page| page.is_closed) {
            unreviewed.extend(page.shown.clone());
        }

        let mut pages = self.pages.clone();
        pages.retain(|_, page| !page.is_closed);
        let mut report = PagerReport {
            pages,
            informed: self.informed.clone(),
            informed_of_others: self.informed_of_others.clone(),
            unreviewed,
            ..PagerReport::default()
        };

        report.unshared = &report.stated_items() & &self.unshared;
        report
    }

    /// Notes which statements the site's report `saved` lacks, and returns whether that has changed.
    pub(super) fn note_saved(&mut self, saved: &PagerReport) -> bool {
        let unshared = &self.report().stated_items() - &saved.stated_items();
        let has_changed = unshared != self.unshared;
        self.unshared = unshared;
        has_changed
    }

    /// Stops opening pages, because another node has taken over and has written `report`.
    pub(super) fn step_down(&mut self, report: &PagerReport) {
        // Once this node has closed its pages, it leaves to the successor whatever that knows.
        if !self.may_open && self.pages.is_empty() {
            self.unreviewed.retain(|id, _| self.unshared.contains(id));
        }

        self.may_open = false;
        self.open_at_successor = report.pages.keys().cloned().collect();
    }

    /// Keeps the age of the open pages if the wall clock has jumped since the last call, so that a jump escalates none.
    pub(super) fn follow_clock(&mut self, now: WallMs, instant: Instant) {
        let Some((before, instant_before)) = self.clocks.replace((now, instant)) else {
            return;
        };

        let elapsed = instant.saturating_duration_since(instant_before);
        let expected = before.plus(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX));
        if now.0.abs_diff(expected.0) < CLOCK_JUMP_MS_MIN {
            return;
        }

        for page in self.pages.values_mut() {
            let age_ms = expected.0.saturating_sub(page.opened_at);
            page.opened_at = now.0.saturating_sub(age_ms);
        }
    }

    /// Updates the pages from the open `items`, which are sorted by importance, and returns the next event.
    pub(super) fn next(&mut self, items: &[AttentionItem], WallMs(now): WallMs) -> Option<Notice> {
        self.informed_of_others
            .take_if(|it| now.abs_diff(it.at) >= ACTING_MS);

        // A successor finds the alert of an open page only through this.
        let has_own_page = |item: &&AttentionItem| self.pages.contains_key(&item_id(item));
        let paging = items.iter().filter(has_own_page).flat_map(|it| it.alert);
        let paging = BTreeSet::from_iter(paging);
        self.informed
            .retain(|alert, it| now.abs_diff(it.at) < ACTING_MS || paging.contains(alert));

        let by_page = self.assign(items, now);

        // A full list can omit items of a shared page, and calls.
        let is_full = |items: &[&AttentionItem]| {
            let own_pages = items.first().map_or(0, |item| own_pages_max(item));
            let parts: usize = items.iter().map(|item| item.parts().len()).sum();
            parts + own_pages >= ATTENTION_KIND_ITEMS_MAX
        };

        self.pages
            .retain(|id, page| (self.may_open && by_page.contains_key(id)) || page.needs_closing());

        let waiting = items
            .iter()
            .filter(|item| item.urgent && item.is_due(WallMs(now)));
        let waiting = subjects_of(waiting);

        let listed = BTreeSet::from_iter(items.iter().map(item_id));

        self.unsent.clear();
        let mut due = Vec::new();
        for (id, page) in &mut self.pages {
            let items = by_page.get(id).map_or(&[][..], Vec::as_slice);
            let may_close = self.may_close && (self.may_close_inherited || !page.is_inherited());

            // The successor may have put other items on a shared page.
            let is_in_use = page.origin == *id && self.open_at_successor.contains(id);
            if items.is_empty() && (!may_close || is_in_use) {
                continue;
            }

            if page.origin == *id && may_close {
                self.unreviewed
                    .extend(page.take_past_statements(items, &listed));
            }

            page.update(id, items, is_full(items), now);
            if self.may_open && page.is_urgent && page.has_news() {
                self.unsent.insert(id.clone());
            }

            if let Some(mut notice) = page.notice(id, items, self.interval_ms, now)
                && (self.may_open || notice.action == Action::Closed)
            {
                // Calls move to another page when an isolation begins or ends. The matter is not over then.
                notice.is_continued = notice.action == Action::Closed && page.is_about(&waiting);
                let importance = Reverse((page.is_urgent, page.is_extreme));
                due.push(((page.failures, importance, page.attempted_at), notice));
            }
        }

        due.into_iter()
            .min_by_key(|(rank, _)| *rank)
            .map(|(_, notice)| notice)
    }

    /// Keeps `item` [urgent](as_urgent) while its page is open. The officer may have acted on the page without
    /// acknowledging it.
    pub(super) fn keep_urgent(&self, item: &mut AttentionItem) {
        let Some(paging) = as_urgent(item) else {
            return;
        };

        // The successor of a displaced pager delivers the pages that have failed here.
        let is_sent =
            |page: &Page| page.sent.is_some() || page.replaces_statement || !self.may_open;
        let id = item_id(&paging);
        let is_shown = |(page_id, page): (&String, &Page)| {
            page.origin == *page_id && page.shown.contains_key(&id)
        };
        if self.pages.get(&id).is_some_and(is_sent) || self.pages.iter().any(is_shown) {
            *item = paging;
        }
    }

    /// Has each statement that no page holds checked, unless the open `items` show that its alert has ended.
    ///
    /// An ending leaves the list when somebody has acknowledged it, or when it is retracted. In that case, the desk knows
    /// the alert as it is, and lists nothing, but whoever was paged believes something else.
    pub(super) fn review_statements(&mut self, items: &[AttentionItem], WallMs(now): WallMs) {
        for (id, statement) in std::mem::take(&mut self.unreviewed) {
            if now.abs_diff(statement.since) >= ACTING_MS || self.pages.contains_key(&id) {
                continue;
            }

            let alert = statement.alert;
            let mut about_alert = items.iter().filter(|item| item.alert == Some(alert));
            if about_alert.any(|item| item.status.is_terminal()) {
                self.unreviewed.insert(id, statement);
                continue;
            }

            let mut page = Page::for_review(&id, statement, now);
            if let Some(informed) = self.informed.get(&alert) {
                page.paged.clone_from(&informed.officers);
            }
            self.pages.insert(id, page);
        }
    }

    /// Keeps the page of the test `notice` open for the `paged` officers, until it is time to resolve their incidents.
    pub(super) fn add_test(&mut self, notice: &Notice, paged: BTreeSet<Officer>) {
        let page = Page::for_test(paged, notice.opened_at);
        self.pages.insert(notice.page.clone(), page);
    }

    /// Forgets the page of `notice` if it was only opened for a review, and returns whether it was.
    pub(super) fn drop_if_closed(&mut self, notice: &Notice) -> bool {
        let is_closed = self.page(notice).is_closed;
        if is_closed {
            self.pages.remove(&notice.page);
        }
        is_closed
    }

    /// Returns those who must get `notice` because of an earlier event, even if their shift has ended.
    pub(super) fn earlier_recipients(
        &mut self,
        notice: &Notice,
        config: &SinkConfig,
    ) -> Vec<Recipient> {
        let mut officers = BTreeSet::new();
        if notice.action == Action::Closed {
            officers.clone_from(&self.page(notice).paged);
        }

        let informed = match (&notice.item, notice.alerts.first()) {
            (Some(item), _) if notice.action != Action::Closed && notice.has_news => {
                self.acting_on(item)
            }
            (Some(item), _) if notice.action == Action::Closed && item.urgent => {
                item.alert.and_then(|alert| self.informed_of(alert))
            }
            (None, Some(alert)) if notice.is_withdrawal => self.informed_of(*alert),
            _ => None,
        };

        officers.extend(informed.iter().flat_map(|it| &it.officers));

        // Whether the sink may know a name is decided only for the people who are on shift now.
        let unnamed = |officer| Recipient::unnamed(config, officer);
        officers.into_iter().map(unnamed).collect()
    }

    /// Returns those who may be following the earlier orders that `item` replaces, if there are any.
    fn acting_on(&self, item: &AttentionItem) -> Option<&Informed> {
        let has_new_orders = match item.kind {
            AttentionKind::Changed => item.fields.iter().any(|field| field == "instruction"),
            AttentionKind::New | AttentionKind::Ended | AttentionKind::Removed => true,
            _ => false,
        };

        // Nobody can be following the orders of an alert that has just arrived.
        let alert = item.alert?;
        let informed = if item.kind == AttentionKind::New && !may_have_earlier_version(item) {
            self.informed.get(&alert)?
        } else {
            self.informed_of(alert)?
        };
        (item.urgent && has_new_orders && informed.has_officers()).then_some(informed)
    }

    /// Returns those who have been paged about `alert`, or may have been.
    fn informed_of(&self, alert: RecordId) -> Option<&Informed> {
        self.informed
            .get(&alert)
            .or(self.informed_of_others.as_ref())
    }

    /// Returns the items that the page of `notice` had last.
    pub(super) fn last_items(&self, notice: &Notice) -> Vec<PagedItem> {
        let Some(page) = self.pages.get(&notice.page) else {
            return Vec::new();
        };

        if !page.is_inherited() {
            let mut items = page.last_items.clone();
            for statement in page.shown.values() {
                if let Some(item) = items
                    .iter_mut()
                    .find(|it| it.alert == Some(statement.alert))
                {
                    item.told = Some(statement.told());
                }
            }
            return items;
        }

        // A report has no items, but it lists the alerts, and the ID of a page is a hash of its alert and topic.
        let since = WallMs(notice.opened_at);
        for &alert in self.informed.keys() {
            if let Some((kind, topic)) = item_of_page(&notice.page, alert) {
                return vec![PagedItem {
                    alert: Some(alert),
                    kind,
                    topic: topic.to_owned(),
                    value: String::new(),
                    member: None,
                    tlp: None,
                    open_at: since,
                    told: page.orders_tag.map(|orders_tag| Told { orders_tag, since }),
                }];
            }
        }

        Vec::new()
    }

    pub(super) fn page(&mut self, notice: &Notice) -> &mut Page {
        self.pages.entry(notice.page.clone()).or_default()
    }

    /// Records the result of sending `notice`.
    pub(super) fn finish(&mut self, notice: &Notice, is_delivered: bool, WallMs(now): WallMs) {
        if is_delivered {
            self.unsent.remove(&notice.page);
        }

        let page = self.page(notice);
        page.finish(notice, is_delivered, now);

        let paged = page.paged.clone();
        let is_shared = page.origin == notice.page;
        let is_over = notice.action == Action::Closed
            && (is_delivered || page.failures >= CLOSE_ATTEMPTS_MAX);
        if is_over {
            self.close(notice, now);
        }

        for alert in &notice.alerts {
            let informed = self.informed.entry(*alert).or_insert_with(|| Informed {
                is_shared,
                ..Informed::default()
            });
            informed.at = now;
            informed.is_shared &= is_shared;
            informed.officers.extend(&paged);
        }
    }

    /// Removes the page of the closing `notice`. Keeps what that has said about the end of an alert, for a review.
    fn close(&mut self, notice: &Notice, now: u64) {
        let last_items = self.last_items(notice);
        let Some(page) = self.pages.remove(&notice.page) else {
            return;
        };
        self.closed.push((page.origin.clone(), page.opened_at));

        let is_inherited = page.is_inherited();
        let mut statements = page.shown;
        if is_inherited && let Some(item) = last_items.first() {
            let statement = Statement::inherited(item, &notice.reference, notice.is_exercise);
            statements.extend(statement.map(|it| (notice.page.clone(), it)));
        }

        let has_ended = |alert| {
            let mut closings = notice.closings.iter();
            closings.any(|closing| closing.alert == Some(alert) && closing.is_ending())
        };
        statements.retain(|_, statement| has_ended(statement.alert));
        self.unreviewed.extend(statements);

        // A shared page has passed its statements on before its closing.
        for statement in self.unreviewed.values_mut() {
            if has_ended(statement.alert) {
                statement.end(now);
            }
        }
    }

    pub(super) fn has_pages(&self) -> bool {
        !self.pages.is_empty()
    }

    pub(super) fn open_pages(&self) -> OpenPages {
        let mut open = OpenPages::default();
        for (id, page) in &self.pages {
            open.items.extend(page.items.keys().cloned());
            if page.is_inherited() {
                open.inherited.insert(id.clone());
            }

            open.alerts.extend(page.shown.values().map(|it| it.alert));
            if page.origin != *id {
                open.alerts.extend(&page.alerts);
            }
        }

        open.alerts
            .extend(self.unreviewed.values().map(|it| it.alert));
        let with_own_page = self.informed.iter().filter(|(_, it)| !it.is_shared);
        open.alerts.extend(with_own_page.map(|(alert, _)| alert));

        open
    }

    pub(super) fn has_failures(&self) -> bool {
        self.pages.values().any(|page| page.failures > 0)
    }

    /// Gives each item a page, and returns the items of each page.
    fn assign<'a>(
        &mut self,
        items: &'a [AttentionItem],
        now: u64,
    ) -> BTreeMap<String, Vec<&'a AttentionItem>> {
        self.closed
            .retain(|(_, opened_at)| now.abs_diff(*opened_at) < UPDATE_INTERVAL_MS);

        let mut by_page = BTreeMap::<String, Vec<_>>::new();
        for item in items {
            let mut id = item_id(item);
            let origin = shared_page_id(item);
            let mut replaces_statement = false;
            if !self.pages.contains_key(&id) {
                if !item.is_due(WallMs(now)) {
                    continue;
                }

                let shared = self.pages.get(&origin);
                let shared_version = shared.and_then(|page| page.items.get(&id));
                let is_excess = shared_version.is_some()
                    || self.was_on_inherited_page(item, &origin)
                    || self.recent_pages(&origin, item.urgent, now) >= own_pages_max(item);

                let shown = shared.and_then(|page| page.shown.get(&id));
                replaces_statement = shown.is_some_and(|shown| shown.is_outdated_by(item));

                // A shared page shows only its first item. One action can acknowledge a flood, so this has a limit too.
                let replaces_orders = (item.kind != AttentionKind::New || replaces_statement)
                    && self.acting_on(item).is_some()
                    && self.recent_pages(&origin, item.urgent, now) < ATTENTION_KIND_ITEMS_MAX;

                // Those whom the shared page has told of this version are not following earlier orders.
                let stays_shared = shared_version == Some(&version_of(item));
                let has_no_room = self.pages.len() >= OWN_PAGES_MAX;
                if stays_shared || has_no_room || (is_excess && !replaces_orders) {
                    id.clone_from(&origin);
                    replaces_statement = false;
                }
            }

            let page = self
                .pages
                .entry(id.clone())
                .or_insert_with(|| Page::new(origin, now));
            page.replaces_statement |= replaces_statement;
            by_page.entry(id).or_default().push(item);
        }

        by_page
    }

    /// Returns whether the announcement `item` is on the shared page `origin`, whose items an earlier process has not saved.
    fn was_on_inherited_page(&self, item: &AttentionItem, origin: &str) -> bool {
        let informed = item.alert.and_then(|alert| self.informed.get(&alert));
        item.kind == AttentionKind::New
            && informed.is_some_and(|it| it.is_shared)
            && self.pages.get(origin).is_some_and(Page::is_inherited)
    }

    /// Counts the pages of `origin` that still cause events, or have just done so.
    fn recent_pages(&self, origin: &str, is_urgent: bool, now: u64) -> usize {
        let is_recent = |page: &&Page| {
            page.origin == origin
                && (is_urgent || now.abs_diff(page.opened_at) < UPDATE_INTERVAL_MS)
        };
        self.pages.values().filter(is_recent).count()
            + self
                .closed
                .iter()
                .filter(|(other, _)| other == origin)
                .count()
    }
}

/// Returns the number of items like `item` that get a page of their own at a time.
fn own_pages_max(item: &AttentionItem) -> usize {
    if item.is_extreme() {
        EXTREME_PAGES_PER_ORIGIN_MAX
    } else {
        PAGES_PER_ORIGIN_MAX
    }
}

#[cfg(test)]
mod tests;
