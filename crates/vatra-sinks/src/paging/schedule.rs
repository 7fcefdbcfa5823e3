//! When a page is opened, escalated and closed, and which items share one. This module does no I/O and reads no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vatra_api_types::limits::ATTENTION_KIND_ITEMS_MAX;
use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_model::schema::enums::ShiftDuty;
use vatra_model::{Sha256, WallMs};

use super::recipients::{BACKUP, BOTH, PRIMARY, Recipient};

/// Number of an origin's items that get a page of their own at a time. The others share one.
const PAGES_PER_ORIGIN_MAX: usize = 3;
/// Minimum time between two events about changes to one page, and the period over which closed pages still count.
const UPDATE_INTERVAL_MS: u64 = 30_000;
/// Number of failures after which the delay before a retry, which starts at two seconds, stops doubling.
const BACKOFF_STEPS_MAX: u32 = 5;
/// Number of attempts to close a page.
const CLOSE_ATTEMPTS_MAX: u32 = 100;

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
pub(super) struct Notice {
    /// The ID of the page, which is the same on every node.
    pub(super) page: String,
    pub(super) action: Action,
    /// The most important item of the page.
    pub(super) item: Option<AttentionItem>,
    /// The number of its other items.
    pub(super) others: usize,
    /// The number of escalation intervals that have passed.
    pub(super) level: u64,
    pub(super) version: u16,
    pub(super) opened_at: u64,
    pub(super) duties: &'static [ShiftDuty],
    pub(super) reference: String,
}

/// An open page. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Page {
    /// The ID of the page that the excess items of the same origin share.
    origin: String,
    reference: String,
    opened_at: u64,
    /// The level and the version of the last delivered event. A version is too short to confirm a guessed text.
    sent: Option<(u64, u16)>,
    #[serde(skip)]
    is_urgent: bool,
    #[serde(skip)]
    attempted_at: u64,
    /// The number of failed attempts since the last delivered event.
    failures: u32,
    /// The versions of the items of a shared page when it was last delivered, and now.
    #[serde(skip)]
    announced: BTreeMap<String, u16>,
    #[serde(skip)]
    items: BTreeMap<String, u16>,
    /// The IDs of the events that a retry need not repeat.
    #[serde(skip)]
    pub(super) accepted: Vec<String>,
    /// Everyone who must learn that the page is closed.
    #[serde(skip)]
    pub(super) paged: Vec<Recipient>,
}

pub(super) struct Schedule {
    interval_ms: u64,
    /// Whether a page whose items are absent is closed.
    pub(super) may_close: bool,
    pages: BTreeMap<String, Page>,
    /// The origin and the opening time of recently closed pages.
    closed: Vec<(String, u64)>,
}

impl Schedule {
    pub(super) fn new(interval_ms: u64, pages: BTreeMap<String, Page>) -> Schedule {
        Schedule {
            interval_ms,
            may_close: true,
            pages,
            closed: Vec::new(),
        }
    }

    /// Updates the pages from the open `items`, which are sorted by importance, and returns the next event.
    pub(super) fn next(&mut self, items: &[AttentionItem], WallMs(now): WallMs) -> Option<Notice> {
        let by_page = self.assign(items, now);

        // An item can be missing from a full list although it is open.
        let is_full =
            |items: &Vec<_>| items.len() + PAGES_PER_ORIGIN_MAX >= ATTENTION_KIND_ITEMS_MAX;
        let flooded = BTreeSet::from_iter(
            by_page
                .iter()
                .filter(|(_, items)| is_full(items))
                .map(|(id, _)| id),
        );
        self.pages.retain(|id, page| {
            by_page.contains_key(id) || page.sent.is_some() || !page.paged.is_empty()
        });

        let mut due = Vec::new();
        for (id, page) in &mut self.pages {
            let items = by_page.get(id).map_or(&[][..], Vec::as_slice);
            if items.is_empty() && (!self.may_close || flooded.contains(&page.origin)) {
                continue;
            }

            page.update(items, now);
            if let Some(notice) = page.notice(id, items, self.interval_ms, now) {
                due.push((
                    (page.failures, Reverse(page.is_urgent), page.attempted_at),
                    notice,
                ));
            }
        }

        due.into_iter()
            .min_by_key(|(rank, _)| *rank)
            .map(|(_, notice)| notice)
    }

    pub(super) fn page(&mut self, notice: &Notice) -> &mut Page {
        self.pages.entry(notice.page.clone()).or_default()
    }

    /// Records the result of sending `notice`.
    pub(super) fn finish(&mut self, notice: &Notice, is_delivered: bool, WallMs(now): WallMs) {
        let page = self.page(notice);
        page.attempted_at = now;
        page.failures = page.failures.saturating_add(1);
        if is_delivered {
            page.failures = 0;
            page.sent = Some((notice.level, notice.version));
            page.announced = page.items.clone();
            page.accepted.clear();
        }

        let is_over = notice.action == Action::Closed
            && (is_delivered || page.failures >= CLOSE_ATTEMPTS_MAX);
        if is_over && let Some(page) = self.pages.remove(&notice.page) {
            self.closed.push((page.origin, page.opened_at));
        }
    }

    pub(super) fn has_failures(&self) -> bool {
        self.pages.values().any(|page| page.failures > 0)
    }

    /// Returns up to `count_max` pages, preferring urgent ones.
    pub(super) fn saved(&self, count_max: usize) -> BTreeMap<String, Page> {
        let mut pages = Vec::from_iter(self.pages.clone());
        pages.sort_by_key(|(_, page)| Reverse((page.is_urgent, page.opened_at)));
        pages.into_iter().take(count_max).collect()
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
            let origin = hash(&format!(
                "{} {} {} {}",
                item.origin(),
                item.urgent,
                item.exercise,
                item.alert.is_some()
            ));
            if !self.pages.contains_key(&id) {
                if !item.is_due(WallMs(now)) {
                    continue;
                }

                let is_shared = self
                    .pages
                    .get(&origin)
                    .is_some_and(|page| page.items.contains_key(&id));
                if is_shared || self.recent_pages(&origin, item.urgent, now) >= PAGES_PER_ORIGIN_MAX
                {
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
    fn update(&mut self, items: &[&AttentionItem], now: u64) {
        // The clock of this node, or of the one that opened the page, may have been ahead.
        self.opened_at = self.opened_at.min(now);
        self.items = items
            .iter()
            .map(|item| (item_id(item), version_of(item)))
            .collect();
        self.is_urgent = items.iter().any(|item| item.urgent);

        if let Some(first) = items.first() {
            let realm = if first.exercise { "EXERCISE " } else { "" };
            self.reference = format!("{realm}{:.20}", first.code);
        }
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
        let level = if self.is_urgent {
            (now - self.opened_at) / interval_ms
        } else {
            sent_level.unwrap_or(0)
        };
        let version = self.items.values().fold(0, |all, version| all ^ version);

        // That someone has reacted to one of several items is not news.
        let has_news = if self.announced.is_empty() {
            self.sent.is_none_or(|(_, sent)| sent != version)
        } else {
            self.items
                .iter()
                .any(|(id, version)| self.announced.get(id) != Some(version))
        };
        let paged = if level == 0 { PRIMARY } else { BOTH };
        let (action, duties) = match sent_level {
            _ if items.is_empty() => (Action::Closed, paged),
            None => (Action::Opened, paged),
            Some(0) if level == 1 && !has_news => (Action::Escalated, BACKUP),
            Some(sent) if sent != level => (Action::Escalated, BOTH),
            Some(_)
                if has_news
                    && (self.failures > 0 || waited_ms >= UPDATE_INTERVAL_MS.min(interval_ms)) =>
            {
                (Action::Opened, paged)
            }
            Some(_) => return None,
        };

        Some(Notice {
            page: id.to_owned(),
            action,
            item: items.first().copied().cloned(),
            others: items.len().saturating_sub(1),
            level,
            version,
            opened_at: self.opened_at,
            duties,
            reference: self.reference.clone(),
        })
    }
}

fn item_id(item: &AttentionItem) -> String {
    match item.alert {
        // A feed that stays over its budget moves the item from alert to alert.
        Some(alert) if item.kind != AttentionKind::OverBudget => {
            hash(&format!("{alert} {} {}", item.topic(), item.urgent))
        }
        _ => hash(&format!("{} {}", item.origin(), item.topic())),
    }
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
    use vatra_model::RecordId;

    use super::*;

    const MINUTE: u64 = 60_000;

    fn item(number: u8, owner: &str, version: &str) -> AttentionItem {
        AttentionItem {
            alert: Some(RecordId([number; 16])),
            code: owner.to_owned(),
            urgent: true,
            ..AttentionItem::new(
                AttentionKind::New,
                format!("new={version}"),
                owner.parse().unwrap(),
                WallMs(0),
            )
        }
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
}
