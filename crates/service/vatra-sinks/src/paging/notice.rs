//! An event that is due, before it is composed for a recipient.

use vatra_api_types::AttentionItem;
use vatra_protocol::RecordId;
use vatra_schema::enums::ShiftDuty;

use super::closing::Closing;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Opened,
    Escalated,
    Closed,
    /// Ends an earlier key of a page, for a receiver that keeps an incident for each.
    Replaced,
    Test,
}

impl Action {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Action::Opened => "opened",
            Action::Escalated => "escalated",
            Action::Closed | Action::Replaced => "closed",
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
    /// The [key](super::notification) of the event.
    pub(super) notification: String,
    /// Whether the page has something that was not delivered.
    pub(super) has_news: bool,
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

impl Notice {
    /// Creates a notice about `page` that has no item, and is for nobody on shift.
    pub(super) fn new(page: &str, action: Action, opened_at: u64) -> Notice {
        Notice {
            page: page.to_owned(),
            action,
            notification: page.to_owned(),
            has_news: false,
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
            opened_at,
            duties: &[],
            reference: String::new(),
            is_exercise: false,
        }
    }

    /// Returns whether the event must wake its recipient.
    pub(super) fn is_urgent(&self) -> bool {
        self.action == Action::Test
            || self.is_withdrawal
            || self.item.as_ref().is_some_and(|item| item.urgent)
    }

    /// Returns the notice that ends the earlier key `notification` of the same page.
    pub(super) fn replacing(&self, notification: String) -> Notice {
        Notice {
            notification,
            alerts: self.alerts.clone(),
            level: self.level,
            version: self.version,
            reference: self.reference.clone(),
            is_exercise: self.is_exercise,
            ..Notice::new(&self.page, Action::Replaced, self.opened_at)
        }
    }
}
