//! The state of one page, and the event that is due for it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::brief::Brief;
use vatra_schema::enums::ShiftDuty;

use super::closing::{Closing, PagedItem};
use super::identity::{item_id, reference_of, shared_page_id, subjects_of, version_of};
use super::recipients::{BACKUP, BOTH, PRIMARY, Recipient};

/// Minimum time between two events about changes to one page, and the period over which closed pages still count.
pub(super) const UPDATE_INTERVAL_MS: u64 = 30_000;
/// Number of failures after which the delay before a retry, which starts at two seconds, stops doubling.
const BACKOFF_STEPS_MAX: u32 = 5;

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
    pub(super) origin: String,
    /// The same for the latest version of its item, which may have become extreme.
    #[serde(skip)]
    latest_origin: String,
    reference: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_exercise: bool,
    pub(super) opened_at: u64,
    /// The level and the version of the last delivered event. A version is too short to confirm a guessed text.
    pub(super) sent: Option<(u64, u16)>,
    /// The [`Told::orders_tag`] of the last event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) orders_tag: Option<u16>,
    /// The alert that this tag describes, and the time of the first event that had it.
    #[serde(skip)]
    pub(super) told: Option<(RecordId, u64)>,
    /// Whether its closing has been delivered, so that only a correction remains to be sent.
    #[serde(skip)]
    pub(super) is_closed: bool,
    #[serde(skip)]
    pub(super) is_urgent: bool,
    #[serde(skip)]
    pub(super) is_extreme: bool,
    /// Whether an event has been delivered while it was extreme.
    #[serde(skip)]
    pub(super) has_announced_extreme: bool,
    #[serde(skip)]
    escalates: bool,
    #[serde(skip)]
    pub(super) attempted_at: u64,
    /// The number of failed attempts since the last delivered event.
    pub(super) failures: u32,
    /// The versions of the items of a shared page when it was last delivered, and now.
    #[serde(skip)]
    pub(super) announced: BTreeMap<String, u16>,
    #[serde(skip)]
    pub(super) items: BTreeMap<String, u16>,
    #[serde(skip)]
    alerts: Vec<RecordId>,
    /// The items that it had last, with their calls.
    #[serde(skip)]
    pub(super) last_items: Vec<PagedItem>,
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

impl Page {
    /// Creates a page whose excess items share the page `origin`.
    pub(super) fn new(origin: String, now: u64) -> Page {
        Page {
            origin,
            opened_at: now,
            ..Page::default()
        }
    }

    pub(super) fn was_attempted(&self) -> bool {
        self.sent.is_some() || self.failures > 0
    }

    pub(super) fn count_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Records what an event about `item` says, if it is urgent.
    pub(super) fn note_orders(&mut self, item: Option<&AttentionItem>, now: u64) {
        let item = item.filter(|item| item.urgent);
        let alert = item.and_then(|item| item.alert);
        let orders_tag = item.and_then(|item| Some(item.brief.as_ref()?.orders_tag));

        if (orders_tag, alert) != (self.orders_tag, self.told.map(|(alert, _)| alert)) {
            self.orders_tag = orders_tag;
            self.told = alert.map(|alert| (alert, now));
        }
    }

    /// Returns whether the page comes from a saved report, and has had no item since.
    pub(super) fn is_inherited(&self) -> bool {
        self.subjects.is_empty()
    }

    /// Returns the ID of the shared page whose flood could hide the item of this one.
    pub(super) fn current_origin(&self) -> &String {
        if self.is_inherited() {
            &self.origin
        } else {
            &self.latest_origin
        }
    }

    pub(super) fn update(&mut self, items: &[&AttentionItem], is_full: bool, now: u64) {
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
    pub(super) fn is_about(&self, subjects: &BTreeSet<String>) -> bool {
        subjects.contains(&self.reference) || !subjects.is_disjoint(&self.subjects)
    }

    fn version(&self) -> u16 {
        self.items.values().fold(0, |all, version| all ^ version)
    }

    /// Returns whether the page has something that was not delivered.
    pub(super) fn has_news(&self) -> bool {
        if self.announced.is_empty() {
            return self.sent.is_none_or(|(_, sent)| sent != self.version());
        }

        // That someone has reacted to one of several items is not news.
        self.items
            .iter()
            .any(|(id, version)| self.announced.get(id) != Some(version))
    }

    pub(super) fn notice(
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
