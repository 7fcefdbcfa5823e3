//! When a page is opened, escalated and closed, and which items share one. This module does no I/O and reads no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde::{Deserialize, Serialize};
use vatra_api_types::limits::ATTENTION_KIND_ITEMS_MAX;
use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_protocol::{RecordId, Sha256, WallMs};
use vatra_schema::brief::Brief;
use vatra_schema::enums::{AlertStatus, ShiftDuty};

use super::closing::{Closing, Outcome, PagedItem, Told};
use super::recipients::{BACKUP, BOTH, Officer, PRIMARY, Recipient};
use crate::SinkConfig;

/// Number of an origin's items that get a page of their own at a time. The others share one.
const PAGES_PER_ORIGIN_MAX: usize = 3;
/// The same for its [extreme](AttentionItem::is_extreme) items, which are counted separately and share another page.
const EXTREME_PAGES_PER_ORIGIN_MAX: usize = 10;
/// Minimum time between two events about changes to one page, and the period over which closed pages still count.
const UPDATE_INTERVAL_MS: u64 = 30_000;
/// Number of failures after which the delay before a retry, which starts at two seconds, stops doubling.
const BACKOFF_STEPS_MAX: u32 = 5;
/// Smallest difference between the progress of the wall clock and of the monotonic clock that counts as a jump.
const CLOCK_JUMP_MS_MIN: u64 = 10_000;
/// Number of attempts to close a page.
const CLOSE_ATTEMPTS_MAX: u32 = 100;
/// Time for which someone who was paged about an alert may still be acting on it: a shift of 12 hours.
const ACTING_MS: u64 = 12 * 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Opened,
    Escalated,
    Closed,
    Test,
}

impl Action {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Action::Opened => "opened",
            Action::Escalated => "escalated",
            Action::Closed => "closed",
            Action::Test => "test",
        }
    }
}

/// An event that is due.
#[derive(Clone, Debug)]
pub(super) struct Notice {
    /// The ID of the page, which is the same on every node.
    pub(super) page: String,
    pub(super) action: Action,
    /// The most important item of the page. A closing has one only if it corrects the page.
    pub(super) item: Option<AttentionItem>,
    /// The alerts of all its items. For a closing, they are those that it had last.
    pub(super) alerts: Vec<RecordId>,
    /// Whether the page announced an urgent alert.
    pub(super) is_announcement: bool,
    /// Whether the page is closed because its alert is gone.
    pub(super) is_withdrawal: bool,
    /// Whether the page is closed although another urgent item is open about one of its subjects.
    pub(super) is_continued: bool,
    /// For a closing, what has become of the items. The sink may not be cleared for it.
    pub(super) closings: Vec<Closing>,
    /// For a closing, whether the sink may receive the names of this member's people.
    pub(super) may_name_people: bool,
    /// The number of its other items.
    pub(super) others: usize,
    /// The number of escalation intervals that have passed.
    pub(super) level: u64,
    pub(super) version: u16,
    pub(super) opened_at: u64,
    pub(super) duties: &'static [ShiftDuty],
    pub(super) reference: String,
    pub(super) is_exercise: bool,
}

/// An open page. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Page {
    /// The ID of the page that the excess items of the same origin share.
    origin: String,
    /// The same for the latest version of its item, which may have become extreme.
    #[serde(skip)]
    latest_origin: String,
    reference: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_exercise: bool,
    opened_at: u64,
    /// The level and the version of the last delivered event. A version is too short to confirm a guessed text.
    sent: Option<(u64, u16)>,
    /// The [`Told::orders_tag`] of the last event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    orders_tag: Option<u16>,
    /// The alert that this tag describes, and the time of the first event that had it.
    #[serde(skip)]
    told: Option<(RecordId, u64)>,
    /// Whether its closing has been delivered, so that only a correction remains to be sent.
    #[serde(skip)]
    is_closed: bool,
    #[serde(skip)]
    is_urgent: bool,
    #[serde(skip)]
    is_extreme: bool,
    /// Whether an event has been delivered while it was extreme.
    #[serde(skip)]
    has_announced_extreme: bool,
    #[serde(skip)]
    escalates: bool,
    #[serde(skip)]
    attempted_at: u64,
    /// The number of failed attempts since the last delivered event.
    failures: u32,
    /// The versions of the items of a shared page when it was last delivered, and now.
    #[serde(skip)]
    announced: BTreeMap<String, u16>,
    #[serde(skip)]
    items: BTreeMap<String, u16>,
    #[serde(skip)]
    alerts: Vec<RecordId>,
    /// The items that it had last, with their calls.
    #[serde(skip)]
    last_items: Vec<PagedItem>,
    /// The subjects of all its items and their calls.
    #[serde(skip)]
    subjects: BTreeSet<String>,
    #[serde(skip)]
    is_announcement: bool,
    /// The IDs of the events that a retry need not repeat.
    #[serde(skip)]
    pub(super) accepted: Vec<String>,
    /// Everyone who must learn that the page is closed.
    #[serde(skip)]
    pub(super) paged: Vec<Recipient>,
}

/// A snapshot of the open pages of one pager.
#[derive(Clone, Debug, Default)]
pub struct OpenPages {
    /// The IDs of their items.
    items: BTreeSet<String>,
    /// The IDs of the pages whose items are not known, because a sibling or an earlier process opened them.
    inherited: BTreeSet<String>,
}

impl OpenPages {
    /// Returns whether `item` is on an open page, or would share an inherited one.
    #[must_use]
    pub fn contains(&self, item: &AttentionItem) -> bool {
        let is_open = |item: &AttentionItem| {
            let id = item_id(item);
            self.items.contains(&id)
                || self.inherited.contains(&id)
                || self.inherited.contains(&shared_page_id(item))
        };

        is_open(item) || before_cancellation(item).is_some_and(|item| is_open(&item))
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
    /// The pages whose closing has said that their alert has ended. The rate of pages bounds their number.
    ended: BTreeMap<String, Page>,
    /// Who has been paged about each alert, and when. The rate of pages bounds its size.
    pub(super) informed: BTreeMap<RecordId, Informed>,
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
    /// Returns the priority for a place in the report. A flood on a shared page must not displace other alerts.
    pub(super) fn rank(&self) -> (bool, u64) {
        (!self.is_shared, self.at)
    }
}

impl Schedule {
    pub(super) fn new(interval_ms: u64, pages: BTreeMap<String, Page>) -> Schedule {
        Schedule {
            interval_ms,
            may_close: true,
            may_close_inherited: true,
            may_open: true,
            open_at_successor: BTreeSet::new(),
            pages,
            ended: BTreeMap::new(),
            informed: BTreeMap::new(),
            closed: Vec::new(),
            unsent: BTreeSet::new(),
            clocks: None,
        }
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
        self.informed
            .retain(|_, it| now.abs_diff(it.at) < ACTING_MS);
        let by_page = self.assign(items, now);

        // An item can be missing from a full list although it is open.
        let is_full = |items: &[&AttentionItem]| {
            let own_pages = items.first().map_or(0, |item| own_pages_max(item));
            items.len() + own_pages >= ATTENTION_KIND_ITEMS_MAX
        };
        let flooded = BTreeSet::from_iter(
            by_page
                .iter()
                .filter(|(_, items)| is_full(items))
                .map(|(id, _)| id),
        );

        // A failed attempt may have arrived, and after a split the successor does not know of it. The closing also shows
        // when the gateway works again.
        self.pages.retain(|id, page| {
            (self.may_open && by_page.contains_key(id))
                || page.was_attempted()
                || !page.paged.is_empty()
        });

        let waiting = items
            .iter()
            .filter(|item| item.urgent && item.is_due(WallMs(now)));
        let waiting = subjects_of(waiting);

        self.unsent.clear();
        let mut due = Vec::new();
        for (id, page) in &mut self.pages {
            let items = by_page.get(id).map_or(&[][..], Vec::as_slice);
            let may_close = self.may_close && (self.may_close_inherited || !page.is_inherited());
            let is_flooded = flooded.contains(page.current_origin());

            // The successor may have put other items on a shared page.
            let is_in_use = page.origin == *id && self.open_at_successor.contains(id);
            if items.is_empty() && (!may_close || is_flooded || is_in_use) {
                continue;
            }

            page.update(items, is_full(items), now);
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

    /// Keeps `item` urgent if it announces an alert that was cancelled while its page was open. The officer may have
    /// acted on the page without acknowledging it.
    pub(super) fn continue_after_cancellation(&self, item: &mut AttentionItem) {
        let Some(paging) = before_cancellation(item) else {
            return;
        };

        // The successor of a displaced pager delivers the pages that have failed here.
        let is_sent = |page: &Page| page.sent.is_some() || !self.may_open;
        if self.pages.get(&item_id(&paging)).is_some_and(is_sent) {
            *item = paging;
        }
    }

    /// Closes a page once more if it has reported an ending that the open `items` no longer show.
    ///
    /// Either somebody has acknowledged the ending, or it has been retracted. In that case, the desk knows the alert as it
    /// is, and lists nothing, but whoever was paged believes that it is over.
    pub(super) fn review_endings(&mut self, items: &[AttentionItem], WallMs(now): WallMs) {
        for (id, mut page) in std::mem::take(&mut self.ended) {
            let Some((alert, since)) = page.told else {
                continue;
            };

            let mut about_alert = items.iter().filter(|item| item.alert == Some(alert));
            if now.abs_diff(since) >= ACTING_MS || self.pages.contains_key(&id) {
                continue;
            } else if about_alert.any(|item| item.status.is_terminal()) {
                self.ended.insert(id, page);
            } else {
                // A receiver would take an event with the time of the first opening for a duplicate.
                page.opened_at = now;
                page.sent = None;
                self.pages.insert(id, page);
            }
        }
    }

    /// Forgets the page of `notice` if its closing has been delivered before, and returns whether it has.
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
        let mut recipients = Vec::new();
        if notice.action == Action::Closed {
            recipients.clone_from(&self.page(notice).paged);
        }

        let informed = match (&notice.item, notice.alerts.first()) {
            (Some(item), _) if notice.action == Action::Opened => self.acting_on(item),
            (Some(item), _) if notice.action == Action::Closed && item.urgent => {
                item.alert.and_then(|alert| self.informed.get(&alert))
            }
            (None, Some(alert)) if notice.is_withdrawal => self.informed.get(alert),
            _ => None,
        };

        // Whether the sink may know a name is decided only for the people who are on shift now.
        for &officer in informed.iter().flat_map(|it| &it.officers) {
            recipients.push(Recipient::unnamed(config, officer));
        }

        recipients
    }

    /// Returns those who may be following the earlier orders that `item` replaces, if there are any.
    fn acting_on(&self, item: &AttentionItem) -> Option<&Informed> {
        let has_new_orders = match item.kind {
            AttentionKind::Changed => item.fields.iter().any(|field| field == "instruction"),
            AttentionKind::New | AttentionKind::Ended | AttentionKind::Removed => true,
            _ => false,
        };

        let informed = self.informed.get(&item.alert?)?;
        (item.urgent && has_new_orders && !informed.officers.is_empty()).then_some(informed)
    }

    /// Returns the items that the page of `notice` had last.
    pub(super) fn last_items(&mut self, notice: &Notice) -> Vec<PagedItem> {
        let page = self.page(notice);
        let told = |since| {
            let orders_tag = page.orders_tag?;
            Some(Told {
                orders_tag,
                since: WallMs(since),
            })
        };

        if !page.is_inherited() {
            let mut items = page.last_items.clone();
            if let Some((alert, since)) = page.told
                && let Some(item) = items.iter_mut().find(|item| item.alert == Some(alert))
            {
                item.told = told(since);
            }
            return items;
        }
        let told = told(notice.opened_at);

        // A report has no items, but it lists the alerts, and the ID of a page is a hash of its alert and topic.
        for &alert in self.informed.keys() {
            for (kind, topic) in [
                (AttentionKind::New, "new"),
                (AttentionKind::Changed, "changed"),
                (AttentionKind::Ended, "ended"),
            ] {
                if alert_item_id(alert, topic, true) == notice.page {
                    return vec![PagedItem {
                        alert: Some(alert),
                        kind,
                        topic: topic.to_owned(),
                        value: String::new(),
                        member: None,
                        tlp: None,
                        open_at: WallMs(notice.opened_at),
                        told,
                    }];
                }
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
        page.attempted_at = now;
        page.count_failure();

        // A first attempt that has failed may have arrived.
        if notice.action != Action::Closed && (is_delivered || page.sent.is_none()) {
            page.note_orders(notice.item.as_ref(), now);
        }
        if is_delivered {
            page.failures = 0;
            page.sent = Some((notice.level, notice.version));
            page.announced = page.items.clone();
            page.has_announced_extreme |= page.is_extreme;
            page.accepted.clear();
        }

        let paged = Vec::from_iter(page.paged.iter().map(|it| it.officer));
        let is_shared = page.origin == notice.page;
        let is_over = notice.action == Action::Closed
            && (is_delivered || page.failures >= CLOSE_ATTEMPTS_MAX);
        if is_over && let Some(page) = self.pages.remove(&notice.page) {
            self.closed.push((page.origin.clone(), page.opened_at));
            self.keep_if_ended(notice, page, now);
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

    /// Keeps a `page` whose closing `notice` has said that its alert has ended, for [`Schedule::review_endings`].
    fn keep_if_ended(&mut self, notice: &Notice, mut page: Page, now: u64) {
        let is_ending = |closing: &&Closing| matches!(closing.outcome, Outcome::Status(status) if status.is_terminal());
        let ending = notice.closings.iter().find(is_ending);

        if let Some(alert) = ending.and_then(|closing| closing.alert)
            && page.orders_tag.is_some()
        {
            page.orders_tag = Some(0);
            page.told = Some((alert, now));
            page.is_closed = true;
            self.ended.insert(notice.page.clone(), page);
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
        }

        open
    }

    pub(super) fn has_failures(&self) -> bool {
        self.pages.values().any(|page| page.failures > 0)
    }

    /// Returns up to `count_max` pages, preferring urgent ones. Those that have been delivered come first, because
    /// they would otherwise stay open, while a successor opens the others again.
    pub(super) fn saved(&self, count_max: usize) -> BTreeMap<String, Page> {
        let mut pages = Vec::from_iter(self.pages.clone());
        pages.retain(|(_, page)| !page.is_closed);
        pages.sort_by_key(|(_, page)| {
            let importance = (page.is_urgent, page.is_extreme, page.opened_at);
            Reverse((page.sent.is_some(), importance))
        });
        pages.into_iter().take(count_max).collect()
    }

    /// Returns who has been paged about the `count_max` alerts of highest rank.
    pub(super) fn recently_informed(&self, count_max: usize) -> BTreeMap<RecordId, Informed> {
        let mut alerts = Vec::from_iter(&self.informed);
        alerts.sort_by_key(|(_, informed)| Reverse(informed.rank()));

        let recent = alerts.into_iter().take(count_max);
        recent.map(|(alert, it)| (*alert, it.clone())).collect()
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
            if !self.pages.contains_key(&id) {
                if !item.is_due(WallMs(now)) {
                    continue;
                }

                let shared_version = self.pages.get(&origin).and_then(|page| page.items.get(&id));
                let is_excess = shared_version.is_some()
                    || self.recent_pages(&origin, item.urgent, now) >= own_pages_max(item);

                // A shared page shows only its first item. One action can acknowledge a flood, so this has a limit too.
                let replaces_orders = item.kind != AttentionKind::New
                    && self.acting_on(item).is_some()
                    && self.recent_pages(&origin, item.urgent, now) < ATTENTION_KIND_ITEMS_MAX;

                // Those whom the shared page has told of this version are not following earlier orders.
                let stays_shared = shared_version == Some(&version_of(item));
                if stays_shared || (is_excess && !replaces_orders) {
                    id.clone_from(&origin);
                }
            }

            self.pages.entry(id.clone()).or_insert_with(|| Page {
                origin,
                opened_at: now,
                ..Page::default()
            });
            by_page.entry(id).or_default().push(item);
        }

        by_page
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

impl Page {
    pub(super) fn was_attempted(&self) -> bool {
        self.sent.is_some() || self.failures > 0
    }

    pub(super) fn count_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Records what an event about `item` says, if it is urgent.
    fn note_orders(&mut self, item: Option<&AttentionItem>, now: u64) {
        let item = item.filter(|item| item.urgent);
        let alert = item.and_then(|item| item.alert);
        let orders_tag = item.and_then(|item| Some(item.brief.as_ref()?.orders_tag));

        if (orders_tag, alert) != (self.orders_tag, self.told.map(|(alert, _)| alert)) {
            self.orders_tag = orders_tag;
            self.told = alert.map(|alert| (alert, now));
        }
    }

    /// Returns whether the page comes from a saved report, and has had no item since.
    fn is_inherited(&self) -> bool {
        self.subjects.is_empty()
    }

    /// Returns the ID of the shared page whose flood could hide the item of this one.
    fn current_origin(&self) -> &String {
        if self.is_inherited() {
            &self.origin
        } else {
            &self.latest_origin
        }
    }

    fn update(&mut self, items: &[&AttentionItem], is_full: bool, now: u64) {
        // The clock of this node, or of the one that opened the page, may have been ahead.
        self.opened_at = self.opened_at.min(now);
        self.items = items
            .iter()
            .map(|item| (item_id(item), version_of(item)))
            .collect();

        // The keys that version 0.3.0 has stored do not cover a dispute, and an upgrade must not repeat its open pages.
        let is_disputed =
            |item: &&AttentionItem| item.brief.as_ref().is_some_and(Brief::is_disputed);
        if self.is_inherited() && self.orders_tag.is_none() && items.iter().any(is_disputed) {
            self.sent = self.sent.map(|(level, _)| (level, self.version()));
        }

        self.is_urgent = items.iter().any(|item| item.urgent);
        self.is_extreme = items.iter().any(|item| item.is_extreme());
        self.escalates = items.iter().any(|item| item.escalates);

        // A shared page can get its next item before it is closed. Nobody has been asked to react to that one yet.
        let is_answered = !self.announced.is_empty()
            && self.announced.keys().all(|id| !self.items.contains_key(id));
        if is_answered && !items.is_empty() && !is_full {
            self.opened_at = now;
            self.sent = None;
            self.announced.clear();
        }

        if let Some(first) = items.first() {
            self.is_closed = false;
            self.alerts = items.iter().filter_map(|item| item.alert).collect();
            self.is_announcement = first.kind == AttentionKind::New && first.urgent;
            self.reference = reference_of(first);
            self.is_exercise = first.exercise;
            self.subjects = subjects_of(items.iter().copied());
            self.latest_origin = shared_page_id(first);

            // The calls of an isolation stop paging with it, whatever becomes of their alerts.
            self.last_items.clear();
            for &item in items {
                let parts = match item.alert {
                    Some(_) => item.parts(),
                    None => std::slice::from_ref(item),
                };
                let paged = parts.iter().filter(|part| part.urgent == item.urgent);
                let opened_at = WallMs(self.opened_at);
                self.last_items
                    .extend(paged.map(|part| PagedItem::new(part, opened_at)));
            }
        }
    }

    /// Returns whether the page has had one of `subjects`. After a restart, only its first reference is known.
    fn is_about(&self, subjects: &BTreeSet<String>) -> bool {
        subjects.contains(&self.reference) || !subjects.is_disjoint(&self.subjects)
    }

    fn version(&self) -> u16 {
        self.items.values().fold(0, |all, version| all ^ version)
    }

    /// Returns whether the page has something that was not delivered.
    fn has_news(&self) -> bool {
        if self.announced.is_empty() {
            return self.sent.is_none_or(|(_, sent)| sent != self.version());
        }

        // That someone has reacted to one of several items is not news.
        self.items
            .iter()
            .any(|(id, version)| self.announced.get(id) != Some(version))
    }

    fn notice(
        &self,
        id: &str,
        items: &[&AttentionItem],
        interval_ms: u64,
        now: u64,
    ) -> Option<Notice> {
        let waited_ms = now.abs_diff(self.attempted_at);
        if self.failures > 0 && waited_ms < 1000 << self.failures.min(BACKOFF_STEPS_MAX) {
            return None;
        }

        let sent_level = self.sent.map(|(level, _)| level);
        let level = if self.escalates {
            (now - self.opened_at) / interval_ms
        } else {
            sent_level.unwrap_or(0)
        };
        let version = self.version();
        let has_news = self.has_news();

        // An alert that becomes extreme does not wait. This applies once, so that a flapping severity is no flood.
        let may_update = self.failures > 0
            || waited_ms >= UPDATE_INTERVAL_MS.min(interval_ms)
            || (self.is_extreme && !self.has_announced_extreme);

        let paged = if level == 0 { PRIMARY } else { BOTH };
        let (action, duties) = match sent_level {
            _ if items.is_empty() => (Action::Closed, paged),
            None => (Action::Opened, paged),
            Some(0) if level == 1 && !has_news => (Action::Escalated, BACKUP),
            Some(sent) if sent != level => (Action::Escalated, BOTH),
            Some(_) if has_news && may_update => (Action::Opened, paged),
            Some(_) => return None,
        };

        Some(Notice {
            page: id.to_owned(),
            action,
            item: items.first().copied().cloned(),
            alerts: self.alerts.clone(),
            is_announcement: self.is_announcement,
            is_withdrawal: false,
            is_continued: false,
            closings: Vec::new(),
            may_name_people: false,
            others: items.len().saturating_sub(1),
            level,
            version,
            opened_at: self.opened_at,
            duties,
            reference: self.reference.clone(),
            is_exercise: self.is_exercise,
        })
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

fn reference_of(item: &AttentionItem) -> String {
    let realm = if item.exercise { "EXERCISE " } else { "" };
    format!("{realm}{:.20}", item.code)
}

/// Returns what `items` and their calls are about: the reference of an alert, or the topic of an item about the site.
fn subjects_of<'a>(items: impl Iterator<Item = &'a AttentionItem>) -> BTreeSet<String> {
    // All items about the site have the name of the node as their reference.
    let subject_of = |item: &AttentionItem| match item.alert {
        Some(_) => reference_of(item),
        None => item.topic().to_owned(),
    };

    items
        .flat_map(AttentionItem::parts)
        .map(subject_of)
        .collect()
}

/// Returns `item` as it paged before its alert was cancelled, if it announces such an alert.
fn before_cancellation(item: &AttentionItem) -> Option<AttentionItem> {
    let is_cancelled = item.kind == AttentionKind::New && item.status == AlertStatus::Cancelled;
    is_cancelled.then(|| AttentionItem {
        urgent: true,
        escalates: true,
        ..item.clone()
    })
}

/// Returns the ID of the page that `item` shares with others of its origin, if it gets none of its own.
fn shared_page_id(item: &AttentionItem) -> String {
    hash(&format!(
        "{} {} {} {} {} {}",
        item.origin(),
        item.urgent,
        item.is_extreme(),
        item.escalates,
        item.exercise,
        item.alert.is_some()
    ))
}

fn item_id(item: &AttentionItem) -> String {
    match (item.kind, item.alert) {
        // These items are about a member, and move from alert to alert.
        (AttentionKind::Undelivered, _) => {
            hash(&format!("undelivered {:?} {}", item.member, item.urgent))
        }
        (AttentionKind::OverBudget, _) | (_, None) => hash(&format!(
            "{} {} {}",
            item.origin(),
            item.topic(),
            item.urgent
        )),
        (_, Some(alert)) => alert_item_id(alert, item.topic(), item.urgent),
    }
}

fn alert_item_id(alert: RecordId, topic: &str, is_urgent: bool) -> String {
    hash(&format!("{alert} {topic} {is_urgent}"))
}

fn version_of(item: &AttentionItem) -> u16 {
    let key = if item.kind == AttentionKind::OverBudget {
        ""
    } else {
        &item.key
    };
    let digest = Sha256::digest(item_id(item) + key);
    u16::from_be_bytes([digest[0], digest[1]])
}

fn hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vatra_protocol::NodeKey;
    use vatra_schema::enums::{Handling, Severity, Tlp};
    use vatra_stream::Origin;

    use super::*;
    use crate::paging::content::Composer;
    use crate::paging::{Outcome, PagerReport};

    const MINUTE: u64 = 60_000;

    fn item(number: u8, owner: &str, version: &str) -> AttentionItem {
        AttentionItem {
            alert: Some(RecordId([number; 16])),
            code: owner.to_owned(),
            urgent: true,
            escalates: true,
            ..AttentionItem::new(
                AttentionKind::New,
                format!("new={version}"),
                owner.parse().unwrap(),
                WallMs(0),
            )
        }
    }

    fn extreme(number: u8, version: &str) -> AttentionItem {
        AttentionItem {
            severity: Severity::Extreme,
            code: format!("X{number}"),
            ..item(number, "PL", version)
        }
    }

    fn new_instruction(number: u8, version: &str) -> AttentionItem {
        AttentionItem {
            kind: AttentionKind::Changed,
            key: format!("changed={version}"),
            fields: vec!["instruction".to_owned()],
            ..item(number, "PL", version)
        }
    }

    #[test]
    fn jump_of_the_clock_neither_escalates_a_page_nor_delays_that() {
        for jumped in [10 * MINUTE, 1_000 * MINUTE] {
            let mut schedule = Schedule::new(10 * MINUTE, BTreeMap::new());
            let items = [item(1, "PL", "1")];
            let start = Instant::now();
            let mut step = |wall_ms, minutes: u64| {
                let now = WallMs(wall_ms);
                schedule.follow_clock(now, start + std::time::Duration::from_secs(minutes * 60));
                let notice = schedule.next(&items, now)?;
                schedule.finish(&notice, true, now);
                Some(notice.action)
            };

            assert_eq!(step(500 * MINUTE, 0), Some(Action::Opened));
            assert_eq!(step(jumped, 9), None);
            assert_eq!(step(jumped + MINUTE, 10), Some(Action::Escalated));
        }
    }

    /// Returns the settings of a pager, and the only recipient that they list.
    fn pager_of_olena() -> (SinkConfig, Recipient) {
        let contact = RecordId([1; 16]);
        let contacts = BTreeMap::from([(contact, "Olena")]);
        let config = json!({
            "kind": "webhook", "url": "https://gateway.example", "tlp": "red",
            "attention": {"escalate_seconds": 60, "recipients": {"Olena": "+15550101"}, "contacts": contacts},
        });
        let olena = Recipient {
            officer: Officer {
                contact: Some(contact),
                duty: ShiftDuty::Primary,
            },
            person: None,
            address: Some("+15550101".to_owned()),
            is_default: false,
        };

        (serde_json::from_value(config).unwrap(), olena)
    }

    fn composer(config: SinkConfig) -> Composer {
        Composer {
            config,
            origin: Origin {
                member: "UA".parse().unwrap(),
                node: NodeKey([1; 32]),
            },
            console_url: String::new(),
        }
    }

    /// Returns the schedule of a sibling that takes over from `schedule`.
    fn after_failover(schedule: &Schedule) -> Schedule {
        let report = PagerReport {
            failing: None,
            dropped: None,
            is_dropped_by_rejection: true,
            pages: schedule.saved(32),
            informed: schedule.recently_informed(32),
        };
        let json = report.encode(usize::MAX);
        assert!(!json.contains("Olena") && !json.contains("+1555"), "{json}");

        let saved: PagerReport = serde_json::from_str(&json).unwrap();
        let mut sibling = Schedule::new(schedule.interval_ms, saved.pages);
        sibling.informed = saved.informed;
        sibling
    }

    /// Sends all due events at `minute`, and returns the headlines of the closings.
    fn closings(schedule: &mut Schedule, items: &[AttentionItem], minute: u64) -> Vec<String> {
        let (config, olena) = pager_of_olena();
        let composer = composer(config);

        let now = WallMs(minute * MINUTE);
        let mut headlines = Vec::new();
        while let Some(notice) = schedule.next(items, now) {
            schedule.finish(&notice, true, now);
            if notice.action == Action::Closed {
                let event = composer.compose(&notice, &olena, now).event;
                headlines.push(event["data"]["headline"].as_str().unwrap().to_owned());
            }
        }

        headlines
    }

    /// Sends all due events at `minute`, and describes them.
    fn events(
        schedule: &mut Schedule,
        items: &[AttentionItem],
        minute: u64,
        is_delivered: bool,
    ) -> Vec<String> {
        let now = WallMs(minute * MINUTE);
        let mut events = Vec::new();
        while let Some(notice) = schedule.next(items, now) {
            schedule.finish(&notice, is_delivered, now);
            events.push(format!(
                "{:?} {}+{} {:?}",
                notice.action, notice.reference, notice.others, notice.duties
            ));
        }

        events.sort();
        events
    }

    #[test]
    fn page_that_may_have_arrived_is_closed_after_a_restart_with_or_without_the_job() {
        for has_job in [true, false] {
            let mut schedule = Schedule::new(10 * MINUTE, BTreeMap::new());
            events(&mut schedule, &[item(1, "UA", "a")], 1, false);

            let mut schedule = after_failover(&schedule);
            schedule.may_open = has_job;
            let closings = events(&mut schedule, &[], 2, true);
            assert_eq!(closings.len(), 1, "{closings:?}");
            assert!(!schedule.has_pages());
        }
    }

    #[test]
    fn escalation_continues_across_restarts_until_the_item_is_closed() {
        let mut saved = "{}".to_owned();
        for (minute, version, expected) in [
            (1, Some("a"), "Opened UA+0 [Primary]"),
            (2, Some("a"), ""),
            (3, Some("b"), "Opened UA+0 [Primary]"),
            (6, Some("b"), "Escalated UA+0 [Backup]"),
            (11, Some("b"), "Escalated UA+0 [Primary, Backup]"),
            (12, None, "Closed UA+0 [Primary, Backup]"),
            (20, None, ""),
        ] {
            let mut schedule = Schedule::new(5 * MINUTE, serde_json::from_str(&saved).unwrap());
            let items = Vec::from_iter(version.map(|version| item(1, "UA", version)));
            assert_eq!(
                events(&mut schedule, &items, minute, true).concat(),
                expected
            );
            saved = serde_json::to_string(&schedule.saved(32)).unwrap();
        }
    }

    #[test]
    fn open_pages_contain_only_items_that_have_paged() {
        let paged = Vec::from_iter((1..=5).map(|number| item(number, "UA", "a")));
        let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
        events(&mut schedule, &paged, 1, true);

        let open = schedule.open_pages();
        assert!(paged.iter().all(|item| open.contains(item)));
        assert!(
            !open.contains(&item(6, "UA", "a")),
            "not on the shared page"
        );
        assert!(open.contains(&AttentionItem {
            status: AlertStatus::Cancelled,
            urgent: false,
            ..paged[0].clone()
        }));

        let mut inherited = after_failover(&schedule).open_pages();
        assert!(paged.iter().all(|item| inherited.contains(item)));
        assert!(!inherited.contains(&item(6, "PL", "a")));

        inherited.remove_inherited();
        assert!(!paged.iter().any(|item| inherited.contains(item)));
    }

    #[test]
    fn inherited_page_is_not_closed_during_catch_up() {
        let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
        events(&mut schedule, &[item(1, "UA", "a")], 1, true);

        let mut schedule = after_failover(&schedule);
        schedule.may_close_inherited = false;
        events(&mut schedule, &[item(2, "PL", "a")], 2, true);
        assert_eq!(
            events(&mut schedule, &[], 3, true),
            ["Closed PL+0 [Primary]"]
        );

        schedule.may_close_inherited = true;
        assert_eq!(
            events(&mut schedule, &[], 4, true),
            ["Closed UA+0 [Primary]"]
        );
    }

    #[test]
    fn item_that_does_not_escalate_pages_once() {
        let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
        let items = [AttentionItem {
            escalates: false,
            ..item(1, "UA", "a")
        }];

        assert_eq!(
            events(&mut schedule, &items, 1, true),
            ["Opened UA+0 [Primary]"]
        );
        assert_eq!(events(&mut schedule, &items, 60, true), [""; 0]);
    }

    #[test]
    fn displaced_pager_closes_only_the_pages_of_closed_items() {
        let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
        events(
            &mut schedule,
            &[item(1, "UA", "a"), item(2, "LT", "a")],
            1,
            true,
        );

        schedule.may_open = false;
        let items = [item(2, "LT", "b"), item(3, "PL", "a")];
        assert_eq!(
            events(&mut schedule, &items, 60, true),
            ["Closed UA+0 [Primary]"]
        );
        assert_eq!(
            events(&mut schedule, &items[1..], 61, true),
            ["Closed LT+0 [Primary]"]
        );
        assert!(!schedule.has_pages());
    }

    #[test]
    fn displaced_pager_closes_a_page_whose_attempt_may_have_arrived() {
        let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
        let mut item = item(1, "UA", "a");
        events(&mut schedule, &[item.clone()], 1, false);
        schedule.may_open = false;

        // The successor keeps escalating until somebody has seen the cancellation.
        item.status = AlertStatus::Cancelled;
        item.urgent = false;
        schedule.continue_after_cancellation(&mut item);
        assert_eq!(events(&mut schedule, &[item], 30, true), [""; 0]);

        assert_eq!(
            events(&mut schedule, &[], 60, true),
            ["Closed UA+0 [Primary]"]
        );
    }

    #[test]
    fn shared_page_starts_anew_once_its_items_are_closed() {
        let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
        let mut items = Vec::from_iter((0..4).map(|number| item(number, "PL", "a")));
        events(&mut schedule, &items, 1, true);
        events(&mut schedule, &items, 11, true);

        items[3] = item(4, "PL", "a");
        assert_eq!(
            events(&mut schedule, &items, 12, true),
            ["Opened PL+0 [Primary]"]
        );
    }

    #[test]
    fn new_instruction_has_its_own_page_and_reaches_whoever_was_paged() {
        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        let (config, olena) = pager_of_olena();
        let notice = schedule
            .next(&[item(9, "PL", "a")], WallMs(MINUTE))
            .unwrap();
        schedule.page(&notice).paged.push(olena.clone());
        schedule.finish(&notice, true, WallMs(MINUTE));

        let mut items = Vec::from_iter((0..5).map(|number| item(number, "PL", "a")));
        events(&mut schedule, &items, 2, true);
        items.push(new_instruction(9, "b"));

        let notice = schedule.next(&items, WallMs(3 * MINUTE)).unwrap();
        assert_eq!(notice.item.as_ref(), items.last());
        assert_eq!(schedule.earlier_recipients(&notice, &config), [olena]);
    }

    #[test]
    fn new_orders_reach_whoever_a_sibling_has_paged() {
        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        let (config, olena) = pager_of_olena();
        let announcement = [item(9, "PL", "a")];
        let notice = schedule.next(&announcement, WallMs(MINUTE)).unwrap();
        schedule.page(&notice).paged.push(olena.clone());
        schedule.finish(&notice, true, WallMs(MINUTE));
        let paged = [olena];

        // The alert is erased while its page is open.
        let mut sibling = after_failover(&schedule);
        events(&mut sibling, &announcement, 2, true);
        let mut notice = sibling.next(&[], WallMs(3 * MINUTE)).unwrap();
        notice.is_withdrawal = true;
        assert_eq!(sibling.earlier_recipients(&notice, &config), paged);

        // Its instruction changes after the acknowledgement.
        events(&mut schedule, &[], 2, true);
        let mut sibling = after_failover(&schedule);
        let change = new_instruction(9, "b");
        let notice = sibling.next(&[change], WallMs(3 * MINUTE)).unwrap();
        assert_eq!(sibling.earlier_recipients(&notice, &config), paged);
    }

    #[test]
    fn flood_does_not_displace_who_was_paged_about_an_earlier_alert() {
        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        let (config, olena) = pager_of_olena();
        let announcement = [item(99, "PL", "a")];
        let notice = schedule.next(&announcement, WallMs(MINUTE)).unwrap();
        schedule.page(&notice).paged.push(olena.clone());
        schedule.finish(&notice, true, WallMs(MINUTE));
        events(&mut schedule, &[], 2, true);

        let flood = Vec::from_iter((0..40).map(|number| item(number, "PL", "a")));
        events(&mut schedule, &flood, 3, true);
        events(&mut schedule, &[], 4, true);

        let mut sibling = after_failover(&schedule);
        let change = new_instruction(99, "b");
        let notice = sibling.next(&[change], WallMs(5 * MINUTE)).unwrap();
        assert_eq!(sibling.earlier_recipients(&notice, &config), [olena]);
    }

    #[test]
    fn instruction_stays_on_the_shared_page_until_it_changes_again() {
        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        let (_, olena) = pager_of_olena();
        let mut items = Vec::from_iter((0..3).map(|number| item(number, "PL", "a")));
        events(&mut schedule, &items, 1, true);

        // Nobody is known to have been paged about this alert, so it gets no page of its own.
        items.push(new_instruction(9, "b"));
        let shared = schedule.next(&items, WallMs(2 * MINUTE)).unwrap();
        schedule.page(&shared).paged.push(olena);
        schedule.finish(&shared, true, WallMs(2 * MINUTE));
        assert_eq!(events(&mut schedule, &items, 3, true), [""; 0]);

        items[3] = new_instruction(9, "c");
        let own = schedule.next(&items, WallMs(4 * MINUTE)).unwrap();
        assert_eq!(own.item.as_ref(), items.last());
        assert_ne!(own.page, shared.page);
    }

    #[test]
    fn site_item_is_called_closed_while_an_unrelated_one_is_open() {
        let items = ["p2", "p3"].map(|sink| AttentionItem {
            alert: None,
            kind: AttentionKind::PageFailed,
            key: format!("page_failed:{sink}="),
            code: "ua-1".to_owned(),
            ..item(1, "UA", "a")
        });

        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        closings(&mut schedule, &items, 1);
        assert_eq!(
            closings(&mut schedule, &items[1..], 2),
            ["TLP:GREEN CLOSED ua-1 No longer waits for a reaction"]
        );
    }

    #[test]
    fn page_whose_calls_move_to_another_page_is_not_called_closed() {
        let call = AttentionItem {
            kind: AttentionKind::Undelivered,
            key: "undelivered:LT=a".to_owned(),
            code: "108M-SBXH".to_owned(),
            member: Some("LT".parse().unwrap()),
            ..item(1, "UA", "a")
        };
        let isolation = [AttentionItem {
            alert: None,
            kind: AttentionKind::Isolated,
            key: "isolated=".to_owned(),
            code: "ua-1".to_owned(),
            calls: vec![call.clone()],
            ..item(1, "UA", "a")
        }];
        let undelivered = [call];

        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        closings(&mut schedule, &undelivered, 1);
        let mut schedule = after_failover(&schedule);
        assert_eq!(
            closings(&mut schedule, &isolation, 2),
            ["TLP:GREEN STILL OPEN 108M-SBXH Another page waits for a reaction"]
        );
        assert_eq!(
            closings(&mut schedule, &undelivered, 3),
            ["TLP:GREEN STILL OPEN ua-1 Another page waits for a reaction"]
        );
        assert_eq!(
            closings(&mut schedule, &[item(2, "PL", "a")], 4),
            ["TLP:GREEN CLOSED 108M-SBXH No longer waits for a reaction"]
        );
    }

    #[test]
    fn failure_to_page_the_primary_does_not_delay_the_backup() {
        let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
        let items = [item(1, "UA", "a")];
        events(&mut schedule, &items, 1, false);
        assert!(schedule.has_failures());
        assert_eq!(
            events(&mut schedule, &items, 6, true),
            ["Opened UA+0 [Primary, Backup]"]
        );
    }

    #[test]
    fn extreme_alert_has_its_own_page_in_a_storm() {
        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        let storm = Vec::from_iter((0..50).map(|number| item(number, "PL", "a")));
        events(&mut schedule, &storm, 1, true);

        // No time passes. One alert is new, one was on the shared page, and one had its own.
        let mut items = storm.clone();
        items.push(extreme(99, "a"));
        items[20] = extreme(20, "b");
        items[0] = extreme(0, "b");
        assert_eq!(
            events(&mut schedule, &items, 1, true),
            [
                "Opened X0+0 [Primary]",
                "Opened X20+0 [Primary]",
                "Opened X99+0 [Primary]"
            ]
        );

        items[0] = extreme(0, "c");
        assert_eq!(events(&mut schedule, &items, 1, true), [""; 0]);

        // The storm does not keep the page of an extreme alert open.
        items[20] = item(50, "PL", "a");
        assert_eq!(
            events(&mut schedule, &items, 1, true),
            ["Closed X20+0 [Primary]"]
        );
    }

    #[test]
    fn storm_of_extreme_alerts_is_bounded_and_sent_first() {
        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        let mut items = Vec::from_iter((0..50).map(|number| extreme(number, "a")));
        items.push(item(200, "PL", "a"));

        let now = WallMs(MINUTE);
        let mut sent = Vec::new();
        while let Some(notice) = schedule.next(&items, now) {
            schedule.finish(&notice, true, now);
            sent.push(notice.reference);
        }
        assert_eq!(sent.len(), EXTREME_PAGES_PER_ORIGIN_MAX + 2);
        assert_eq!(sent.last().unwrap(), "PL");

        // Newer ones push these out of the list, which neither closes their pages nor opens others.
        items.splice(..50, (50..100).map(|number| extreme(number, "a")));
        assert_eq!(
            events(&mut schedule, &items, 2, true),
            ["Opened X50+49 [Primary]"]
        );
    }

    #[test]
    fn inherited_page_knows_its_alert_when_it_closes() {
        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        events(&mut schedule, &[new_instruction(7, "a")], 1, true);

        let mut sibling = after_failover(&schedule);
        let notice = sibling.next(&[], WallMs(2 * MINUTE)).unwrap();
        let items = sibling.last_items(&notice);
        assert_eq!(items[0].alert, Some(RecordId([7; 16])));
        assert_eq!(items[0].kind, AttentionKind::Changed);
    }

    #[test]
    fn closing_gives_its_reason_within_the_clearance() {
        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        events(&mut schedule, &[item(1, "UA", "a")], 1, true);
        let mut notice = schedule.next(&[], WallMs(2 * MINUTE)).unwrap();

        let named = "TLP:AMBER CLOSED UA Acknowledged\n> by Olena";
        let unnamed = "TLP:AMBER CLOSED UA Acknowledged";
        let withheld = "TLP:GREEN CLOSED UA No longer waits for a reaction";
        for (tlp, is_whole, may_name_people, expected) in [
            (Tlp::Amber, true, true, named),
            (Tlp::Amber, false, true, unnamed),
            (Tlp::Amber, true, false, unnamed),
            (Tlp::Red, true, true, withheld),
        ] {
            notice.may_name_people = may_name_people;
            notice.closings = vec![Closing {
                alert: Some(RecordId([1; 16])),
                outcome: Outcome::Acknowledged {
                    by: "Olena".to_owned(),
                },
                tlp,
                is_sealed: true,
            }];

            let (mut config, olena) = pager_of_olena();
            config.tlp = Tlp::Amber;
            config.whole = is_whole;
            let composer = composer(config);

            let event = composer.compose(&notice, &olena, WallMs(0)).event;
            assert_eq!(event["data"]["message"], expected);
            assert_eq!(event.to_string().contains("Olena"), expected == named);
            assert_eq!(composer.disclosed(&notice).is_some(), expected != withheld);
        }
    }

    #[test]
    fn page_has_the_restrictions_of_the_content_that_it_shows() {
        for (tlp, sealed, whole, start) in [
            (Tlp::Amber, false, false, "TLP:AMBER PAP:RED EXTREME X1"),
            (Tlp::Amber, true, true, "TLP:AMBER PAP:RED EXTREME X1"),
            (Tlp::Amber, true, false, "TLP:AMBER EXTREME X1"),
            (Tlp::Red, false, true, "TLP:RED URGENT X1"),
        ] {
            let items = [AttentionItem {
                tlp,
                sealed,
                handling: vec![Handling::PapRed],
                ..extreme(1, "a")
            }];
            let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
            let notice = schedule.next(&items, WallMs(MINUTE)).unwrap();

            let (mut config, olena) = pager_of_olena();
            config.tlp = Tlp::Amber;
            config.whole = whole;
            let page = composer(config).compose(&notice, &olena, WallMs(0));

            for text in [page.field("headline"), page.field("message")] {
                assert!(text.unwrap().starts_with(start), "{text:?}");
            }
            let event = page.event.to_string().to_uppercase();
            assert_eq!(event.contains("PAP:"), start.contains("PAP:"), "{event}");
        }
    }

    #[test]
    fn flood_shares_a_page_and_does_not_absorb_another_origin() {
        let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
        let mut items = Vec::from_iter((0..50).map(|number| item(number, "PL", "a")));
        let first = events(&mut schedule, &items, 1, true);
        assert_eq!(first[PAGES_PER_ORIGIN_MAX..], ["Opened PL+46 [Primary]"]);

        // Newer items push the first ones out of the list, which does not close their pages.
        items = (50..100)
            .map(|number| item(number, "PL", "a"))
            .chain([item(200, "LT", "a")])
            .collect();
        assert_eq!(
            events(&mut schedule, &items, 2, true),
            ["Opened LT+0 [Primary]", "Opened PL+49 [Primary]"]
        );
        assert_eq!(events(&mut schedule, &items[1..], 3, true), [""; 0]);
        assert_eq!(events(&mut schedule, &[], 4, true).len(), 5);
    }

    #[test]
    fn inherited_page_closes_in_the_realm_of_its_item() {
        for exercise in [false, true] {
            // An item about the site has the name of its node as its code.
            let item = AttentionItem {
                exercise,
                code: "EXERCISE-1".to_owned(),
                ..item(1, "UA", "a")
            };
            let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
            events(&mut schedule, &[item], 1, true);

            let notice = after_failover(&schedule).next(&[], WallMs(2 * MINUTE));
            assert_eq!(notice.unwrap().is_exercise, exercise);
        }
    }
}
